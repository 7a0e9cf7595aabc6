//! Interprets the connection string of the proxy's server. Pure.
//!
//! It has no credentials, and takes nothing from the environment, where `PG*` variables are meant for the application.

use std::net::IpAddr;

use percent_encoding::utf8_percent_encode;
use tokio_postgres::config::Host;

use super::login::ESCAPED;
use super::tls::DefaultFiles;
use super::{Address, Root, SslMode, interpret, parts};

/// Parameters that the proxy cannot honor, with the reason.
const REFUSED: [(&str, &str); 4] = [
    (
        "password passfile",
        "each client logs in with its own password; remove it",
    ),
    (
        "sslcert sslkey",
        "every client could log in with the proxy's certificate; use password authentication",
    ),
    (
        "channel_binding",
        "a client cannot bind its login to the proxy's TLS connection; remove it",
    ),
    (
        "options target_session_attrs",
        "it applies to a login; move it to the application's connection string",
    ),
];

/// Whether this host name or address is the machine's own.
fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
}

/// # Errors
/// The cause, which never contains credentials.
pub(crate) fn parse(text: &str) -> Result<Address, String> {
    let mut parts = parts::split(text).map_err(|error| error.to_string())?;
    for (names, reason) in REFUSED {
        if let Some(name) = names
            .split(' ')
            .find(|it| parts.take_bytes(it).is_some_and(|it| !it.is_empty()))
        {
            return Err(format!("{name} is not allowed, because {reason}"));
        }
    }
    let hosts = ["host", "hostaddr"].map(|name| (name, parts.take_bytes(name)));
    let target = hosts.iter().rev().find_map(|(_, it)| it.as_deref());
    let is_local = target.is_some_and(|it| is_loopback(&String::from_utf8_lossy(it)));
    let defaults = [
        ("sslmode", (!is_local).then(|| b"verify-full".to_vec())),
        // A server that is running a long statement does not read the rest of its client's pipeline.
        ("tcp_user_timeout", Some(b"0".to_vec())),
        // A silent server ends a connection without outstanding data after 45 s.
        ("keepalives_idle", Some(b"15".to_vec())),
        ("keepalives_count", Some(b"6".to_vec())),
        ("connect_timeout", Some(b"10".to_vec())),
    ];
    for (name, value) in hosts.into_iter().chain(defaults) {
        if let Some(value) = value.filter(|_| !parts.has(name)) {
            parts.put(name, value).map_err(|error| error.to_string())?;
        }
    }
    let address = interpret(parts, &DefaultFiles::default()).map_err(|error| error.to_string())?;
    match &address.endpoints[..] {
        [only] if matches!(only.host, Host::Tcp(_)) => Ok(address),
        [_] => Err("it needs a TCP host, because on a Unix socket every client could log in as the proxy's user".into()),
        _ => Err("it has several hosts; run a proxy for each, and list those in the application's URL".into()),
    }
}

/// The proxy's URL for the first server of another connection string, with the TLS options that this has chosen.
pub(crate) fn for_server(address: &Address) -> String {
    let (mut server, tls) = (address.clone(), &address.tls);
    server.config = tokio_postgres::Config::new();
    server.endpoints.truncate(1);
    if let Host::Unix(_) = server.endpoints[0].host {
        server.endpoints[0].host = Host::Tcp("localhost".to_owned());
        return server.describe();
    }
    let root = match &tls.root {
        Some(Root::File(path)) => format!(
            "&sslrootcert={}",
            utf8_percent_encode(&path.to_string_lossy(), ESCAPED)
        ),
        _ => String::new(),
    };
    match tls.mode {
        SslMode::Prefer => server.describe(),
        mode => format!("{}?sslmode={}{root}", server.describe(), mode.name()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_url_has_only_the_server_and_its_tls_options() {
        for (url, expected) in [
            ("postgres://admin:secret@a,b/app", "postgres://a:5432"),
            ("postgres:///app?port=5433", "postgres://localhost:5433"),
            (
                "host=db sslmode=verify-ca sslrootcert=/ca sslcert=a sslkey=b",
                "postgres://db:5432?sslmode=verify-ca&sslrootcert=%2Fca",
            ),
        ] {
            assert_eq!(for_server(&super::super::parse(url).unwrap()), expected);
            parse(expected).unwrap();
        }
    }

    #[test]
    fn a_remote_server_is_verified_by_default() {
        for (url, mode) in [
            ("postgres://db", SslMode::VerifyFull),
            (
                "postgres://localhost?hostaddr=192.0.2.1",
                SslMode::VerifyFull,
            ),
            ("postgres://app@db/app?sslmode=require", SslMode::Require),
            ("postgres://[::1]:5432", SslMode::Prefer),
        ] {
            assert_eq!(parse(url).unwrap().tls.mode, mode, "{url}");
        }
    }

    #[test]
    fn the_proxy_has_no_identity_to_lend() {
        for (url, cause) in [
            ("postgres://app:secret@db", "password is not allowed"),
            ("postgres://db?sslcert=a&sslkey=b", "sslcert is not allowed"),
            ("postgres:///app", "TCP host"),
            ("postgres://a,b", "several hosts"),
        ] {
            assert!(parse(url).unwrap_err().contains(cause), "{url}");
        }
    }
}
