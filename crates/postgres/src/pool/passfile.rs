//! Looks up a password in libpq's password file, whose lines are `host:port:database:user:password`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tokio_postgres::Config;
use tokio_postgres::config::Host;

use crate::url::{Endpoint, SOCKET_DIRECTORY};
use gcache_runtime::file;
use gcache_runtime::task::spawn_blocking;

/// The lines that apply to a user.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UserMatch {
    /// Those with its name or `*`, as in libpq.
    Any,
    /// Only those with its name.
    Named,
}

/// Whether other users have access to the file. libpq ignores it then. Performs blocking file I/O.
pub(super) fn is_exposed(path: &Path) -> bool {
    let metadata = path.metadata();
    metadata.is_ok_and(|metadata| metadata.permissions().mode() & 0o077 != 0)
}

/// Returns the password for a login to `endpoint`. The file is read on each call, and an unusable one has no passwords.
pub(crate) async fn password(
    path: &Path,
    config: &Config,
    endpoint: &Endpoint,
    users: UserMatch,
) -> Option<Vec<u8>> {
    let host = match &endpoint.host {
        Host::Tcp(name) => name.clone(),
        Host::Unix(directory) if directory == Path::new(SOCKET_DIRECTORY) => "localhost".to_owned(),
        Host::Unix(directory) => directory.display().to_string(),
    };
    let (path, config, port) = (path.to_owned(), config.clone(), endpoint.port.to_string());
    let read = move || {
        if !path.is_file() || is_exposed(&path) {
            return None;
        }
        let user = config.get_user().map(str::to_owned);
        let user = user.or_else(|| whoami::username().ok())?;
        let database = config.get_dbname().unwrap_or(&user);
        let text = file::read_bytes(&path, file::SECRET_MAX_BYTES).ok()?;
        find(&text, [&host, &port, database, &user], users)
    };
    spawn_blocking(read).await.ok()?
}

/// The password in the first line that matches `login`.
fn find(text: &[u8], login: [&str; 4], users: UserMatch) -> Option<Vec<u8>> {
    let mut lines = text.split(|byte| *byte == b'\n');
    let password = lines.find_map(|line| {
        let mut rest = line;
        while let Some(shorter) = rest.strip_suffix(b"\r") {
            rest = shorter;
        }
        let wildcards = [true, true, true, users == UserMatch::Any];
        for (wanted, allows_wildcard) in login.into_iter().zip(wildcards) {
            let (value, tail) = field(rest);
            let is_wildcard = allows_wildcard && rest.starts_with(b"*:");
            if !is_wildcard && value != wanted.as_bytes() {
                return None;
            }
            rest = tail?;
        }
        Some(field(rest).0)
    });
    password.filter(|password| !password.is_empty())
}

/// Returns the first field without its backslash escapes, and the text after its colon.
fn field(line: &[u8]) -> (Vec<u8>, Option<&[u8]>) {
    let (mut bytes, mut value) = (line.iter(), Vec::new());
    while let Some(byte) = bytes.next() {
        match byte {
            b':' => return (value, Some(bytes.as_slice())),
            b'\\' => value.push(*bytes.next().unwrap_or(byte)),
            _ => value.push(*byte),
        }
    }
    (value, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_line_has_the_password() {
        let text =
            b"#db:*:*:*:comment\ndb:1:shop:ann\n\\*:*:*:*:star\n\\:\\:1:*:*:ann:a\\:b\\\\:rest\r\n\
            db:1:*:bob:\ndb:*:shop:*:any\n";
        for (login, expected) in [
            (["::1", "1", "shop", "ann"], Some("a:b\\")),
            (["db", "1", "shop", "ann"], Some("any")),
            (["db", "1", "shop", "bob"], None),
            (["db", "1", "other", "ann"], None),
            (["db2", "1", "shop", "ann"], None),
        ] {
            assert_eq!(
                find(text, login, UserMatch::Any),
                expected.map(Vec::from),
                "{login:?}"
            );
        }
    }
}
