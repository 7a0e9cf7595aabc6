//! Completes a connection string as libpq does: from a service file, then `PG*` variables, then default files.

use std::env;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use super::parts::{self, Parts};
use super::tls::DefaultFiles;
use super::{Address, interpret};
use gcache_runtime::config::redact_path;
use gcache_runtime::file;

/// Each variable, and the parameter that it is the default for.
///
/// `PGTARGETSESSIONATTRS` is omitted: a value meant for another program must not make gcache read from a standby.
const VARIABLES: [(&str, &str); 26] = [
    ("PGHOST", "host"),
    ("PGHOSTADDR", "hostaddr"),
    ("PGPORT", "port"),
    ("PGDATABASE", "dbname"),
    ("PGUSER", "user"),
    ("PGPASSWORD", "password"),
    ("PGPASSFILE", "passfile"),
    ("PGOPTIONS", "options"),
    ("PGCONNECT_TIMEOUT", "connect_timeout"),
    ("PGLOADBALANCEHOSTS", "load_balance_hosts"),
    ("PGCHANNELBINDING", "channel_binding"),
    ("PGSSLMODE", "sslmode"),
    ("PGSSLNEGOTIATION", "sslnegotiation"),
    ("PGSSLROOTCERT", "sslrootcert"),
    ("PGSSLCERT", "sslcert"),
    ("PGSSLKEY", "sslkey"),
    ("PGSSLCERTMODE", "sslcertmode"),
    ("PGSSLSNI", "sslsni"),
    ("PGSSLMINPROTOCOLVERSION", "ssl_min_protocol_version"),
    ("PGSSLMAXPROTOCOLVERSION", "ssl_max_protocol_version"),
    ("PGSSLCRL", "sslcrl"),
    ("PGSSLCRLDIR", "sslcrldir"),
    ("PGREQUIREPEER", "requirepeer"),
    ("PGREQUIREAUTH", "require_auth"),
    ("PGGSSENCMODE", "gssencmode"),
    ("PGMINPROTOCOLVERSION", "min_protocol_version"),
];

/// The default of `PGSYSCONFDIR` in Debian's build of libpq.
const SYSTEM_DIRECTORY: &str = "/etc/postgresql-common";

/// Parses a connection string with the defaults of this process's environment. Performs blocking file I/O.
///
/// # Errors
/// The cause, which never contains credentials.
pub(crate) fn resolve(text: &str) -> Result<Address, String> {
    let mut parts = parts::split(text).map_err(|error| error.to_string())?;
    let (mut inherited, has_password) = (Vec::new(), parts.has("password"));
    let result = complete(&mut parts, &mut inherited)
        .and_then(|()| interpret(parts, &default_files()).map_err(|error| error.to_string()));
    match result {
        Ok(address) => Ok(Address {
            has_default_password: inherited.contains(&"PGPASSWORD")
                || (!has_password && inherited.contains(&"PGSERVICE")),
            inherited,
            ..address
        }),
        Err(reason) if inherited.is_empty() => Err(reason),
        Err(reason) => Err(format!(
            "{reason} (the environment supplies {})",
            inherited.join(", ")
        )),
    }
}

fn variable(name: &str) -> Option<std::ffi::OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

/// Adds the missing parameters, and records the variables that supplied any.
pub(super) fn complete(parts: &mut Parts, used: &mut Vec<&'static str>) -> Result<(), String> {
    let mut inherit = |parts: &mut Parts, source, name, value: Option<Vec<u8>>| {
        let Some(value) = value.filter(|_| !parts.has(name)) else {
            return Ok(());
        };
        used.push(source);
        parts.put(name, value).map_err(|error| error.to_string())
    };
    let bytes = |name| variable(name).map(OsStringExt::into_vec);
    inherit(parts, "PGSERVICE", "service", bytes("PGSERVICE"))?;
    if let Some(service) = parts
        .take_set("service")
        .map_err(|error| error.to_string())?
    {
        add_service(parts, &service)?;
    }
    for (source, name) in VARIABLES {
        inherit(parts, source, name, bytes(source))?;
    }
    let legacy = bytes("PGREQUIRESSL").filter(|value| value.starts_with(b"1"));
    inherit(
        parts,
        "PGREQUIRESSL",
        "sslmode",
        legacy.map(|_| "require".into()),
    )
}

fn in_home(name: &str) -> Option<PathBuf> {
    Some(env::home_dir()?.join(name)).filter(|path| path.exists())
}

fn default_files() -> DefaultFiles {
    DefaultFiles {
        root: in_home(".postgresql/root.crt"),
        revocations: in_home(".postgresql/root.crl"),
        certificate: in_home(".postgresql/postgresql.crt"),
        key: in_home(".postgresql/postgresql.key"),
        passwords: in_home(".pgpass"),
    }
}

/// Adds the missing parameters from the first service file that defines `service`.
fn add_service(parts: &mut Parts, service: &str) -> Result<(), String> {
    let own = variable("PGSERVICEFILE").map(PathBuf::from);
    let own = own.or_else(|| in_home(".pg_service.conf"));
    let directory = variable("PGSYSCONFDIR").unwrap_or_else(|| SYSTEM_DIRECTORY.into());
    let system = PathBuf::from(directory).join("pg_service.conf");
    let header = format!("[{service}]");
    for path in own.iter().chain([&system]) {
        let place = format!("service file {}", redact_path(path));
        let text = match file::read_text(path, file::SECRET_MAX_BYTES) {
            Err(error) if error.kind() == ErrorKind::NotFound && *path == system => continue,
            result => result.map_err(|error| format!("cannot read {place}: {error}"))?,
        };
        let mut lines = (1..).zip(text.lines().map(str::trim));
        if !lines.any(|(_, line)| line.starts_with(&header)) {
            continue;
        }
        for (number, line) in lines.take_while(|(_, line)| !line.starts_with('[')) {
            if !line.is_empty() && !line.starts_with('#') {
                let result = add_line(parts, line, number);
                result.map_err(|reason| format!("{place}, line {number}: {reason}"))?;
            }
        }
        return Ok(());
    }
    Err("the service is not defined: add it to ~/.pg_service.conf, or name its file in PGSERVICEFILE".to_owned())
}

fn add_line(parts: &mut Parts, line: &str, number: usize) -> Result<(), String> {
    let (name, value) = line.split_once('=').ok_or("expected name=value")?;
    let name = parts
        .parameter(name, number)
        .map_err(|error| error.to_string())?;
    if !parts.has(name) {
        parts
            .put(name, value.into())
            .map_err(|error| error.to_string())?;
    }
    Ok(())
}
