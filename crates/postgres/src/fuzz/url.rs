//! Properties of the database URL: it is parsed as libpq parses it, and its password is never shown.

use std::collections::BTreeMap;
use std::net::IpAddr;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tokio_postgres::config::Host;

use crate::url::{Address, SOCKET_DIRECTORY, SslMode, parse};
use gcache_runtime::config::OriginUrl;
use gcache_runtime::config::connection::{Dialect, strip_scheme};
use gcache_types::property::{Property, assert_hides_secret, password, texts};

/// Fuzz properties of connection URL parsing and password redaction.
pub const URL: &[Property] = &[AGREEMENT, REDACTION];

const AGREEMENT: Property = Property {
    name: "url",
    check: agrees_with_libpq,
    seeds: || {
        texts(&[
            "postgres://db",
            "postgresql://app:p%40ss@db:5433/shop",
            "postgres://app@a:1,[::1]:2,b/shop?target_session_attrs=any&load_balance_hosts=random",
            "postgres://%2Frun%2Fpostgresql/shop?port=5433&options=-c%20a%3Db&application_name=x",
            "postgres:///?host=a,b&port=1,&hostaddr=127.0.0.1,::1&user=app&password=p&dbname=shop",
            "postgres://db/shop?sslmode=verify-full&sslrootcert=/ca.pem&channel_binding=require",
            "postgres://db?connect_timeout=5&keepalives=1&keepalives_idle=9&tcp_user_timeout=0",
            "postgres://app@db:1/a?host=/run&port=2&dbname=b&user=me@corp&sslmode=allow&",
            "host=a,b port = 1 user=app password='p \\'q' dbname=s\\ p sslmode=require",
            "jdbc:postgresql://db/shop?user=app&ssl=true&currentSchema=a,b",
            "postgresql+psycopg://app@/shop?host=a:1&host=b:2&schema=a&pgbouncer=true",
        ])
    },
    tokens: ": @ / ? & = , [ ] # + ' \\ % %20 %2C %2F %3A %00 host= port= user= password= dbname= sslmode= require disable",
};

const REDACTION: Property = Property {
    name: "password",
    check: hides_password,
    seeds: || texts(&["", "@$", "/$", "?host=$&", ":1/$", " $", "%", "#$"]),
    tokens: "$ @ : / ? & = # % , [ ] ' \t \n :// password= host=",
};

/// Connection parameters by name, as libpq's `PQconninfoParse` returns them.
type Parameters = BTreeMap<String, Vec<u8>>;

/// The parameters that all supported versions of libpq have, and that gcache reads in the same way.
const COMPARABLE: &str = "application_name channel_binding connect_timeout dbname host hostaddr keepalives \
    keepalives_idle options password port sslmode sslrootcert target_session_attrs tcp_user_timeout user";

/// An accepted URL in libpq's dialect has libpq's meaning, and any string's description names the same servers.
fn agrees_with_libpq(input: &[u8]) {
    let url = String::from_utf8_lossy(input);
    let Ok(address) = parse(&url) else {
        return;
    };
    if matches!(strip_scheme(&url), Some((Dialect::Libpq, _))) {
        let parameters = reference_parse(&url).expect("libpq accepts the URL");
        // A port in `host` is SQLAlchemy's syntax.
        let mut pairs = url
            .split(['?', '&'])
            .skip(1)
            .map(|pair| percent_decode_str(pair).decode_utf8_lossy());
        let has_host_port = pairs.any(|pair| pair.starts_with("host=") && pair.contains(':'));
        let mut names = parameters.keys();
        if !has_host_port && names.all(|name| name == "load_balance_hosts" || is_comparable(name)) {
            assert_matches(&address, &parameters);
        }
    }
    let described = parse(&address.describe()).expect("the description is a URL");
    assert_eq!(described.describe(), address.describe());
}

fn is_comparable(name: &str) -> bool {
    COMPARABLE.split(' ').any(|comparable| comparable == name)
}

/// Parses a connection URI as libpq does. A test compares it with libpq itself.
fn reference_parse(url: &str) -> Option<Parameters> {
    let mut rest = url
        .strip_prefix("postgres://")
        .or(url.strip_prefix("postgresql://"))?;
    let (mut user, mut password) = ("", "");
    if let Some((credentials, tail)) = rest.split_once('@').filter(|(head, _)| !head.contains('/'))
    {
        (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        rest = tail;
    }
    let mut take_until = |ends: &[char]| {
        let (head, tail) = rest.split_at(rest.find(ends).unwrap_or(rest.len()));
        rest = tail;
        head
    };
    let (mut hosts, mut ports) = (Vec::new(), Vec::new());
    for entry in take_until(&['/', '?']).split(',') {
        let (host, port) = match entry.strip_prefix('[') {
            Some(entry) => entry.split_once(']')?,
            None => entry.split_at(entry.find(':').unwrap_or(entry.len())),
        };
        hosts.push(host);
        ports.push(if port.is_empty() {
            port
        } else {
            port.strip_prefix(':')?
        });
    }
    let database = take_until(&['?']).strip_prefix('/').unwrap_or_default();
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    let mut pairs = vec![
        ("user", user),
        ("password", password),
        ("host", hosts.as_str()),
        ("port", ports.as_str()),
        ("dbname", database),
    ];
    pairs.retain(|(_, value)| !value.is_empty());
    for pair in rest
        .strip_prefix('?')
        .unwrap_or_default()
        .split_terminator('&')
    {
        // An unescaped = in a value, which libpq refuses, has only one possible meaning.
        pairs.push(pair.split_once('=')?);
    }
    let decode = |(name, value): (&str, &str)| {
        (
            percent_decode_str(name).decode_utf8_lossy().into_owned(),
            percent_decode_str(value).collect(),
        )
    };
    Some(pairs.into_iter().map(decode).collect())
}

/// Panics unless `address` names the servers, the account and the TLS mode that `parameters` name.
fn assert_matches(address: &Address, parameters: &Parameters) {
    let bytes = |name: &str| parameters.get(name).map_or(&[][..], Vec::as_slice);
    let text = |name: &str| str::from_utf8(bytes(name)).expect("text");
    let config = &address.config;
    assert_eq!(config.get_user().unwrap_or_default(), text("user"));
    assert_eq!(config.get_password().unwrap_or_default(), bytes("password"));
    assert_eq!(config.get_dbname().unwrap_or_default(), text("dbname"));
    assert_eq!(config.get_options().unwrap_or_default(), text("options"));

    let list = |name| text(name).split(',').collect::<Vec<_>>();
    let (names, addresses, ports) = (list("host"), list("hostaddr"), list("port"));
    assert_eq!(address.endpoints.len(), names.len().max(addresses.len()));
    for (index, endpoint) in address.endpoints.iter().enumerate() {
        let [name, ip, port] = [&names, &addresses, &ports].map(|list| list[index % list.len()]);
        let host = match &endpoint.host {
            Host::Tcp(name) => name.clone(),
            Host::Unix(path) => path.display().to_string(),
        };
        let expected = [name, ip, SOCKET_DIRECTORY]
            .into_iter()
            .find(|it| !it.is_empty());
        assert_eq!(Some(host.as_str()), expected);
        assert_eq!(endpoint.address, ip.parse::<IpAddr>().ok());
        assert_eq!(endpoint.port, port.trim().parse::<u16>().unwrap_or(5432));
    }
    let has_tcp = address
        .endpoints
        .iter()
        .any(|it| matches!(it.host, Host::Tcp(_)));
    let expected = match (
        text("sslmode").to_ascii_lowercase().as_str(),
        text("sslrootcert"),
    ) {
        _ if !has_tcp => SslMode::Disable,
        ("", "system") | ("verify-full", _) => SslMode::VerifyFull,
        ("" | "allow" | "prefer", _) => SslMode::Prefer,
        ("disable", _) => SslMode::Disable,
        ("require" | "no-verify", _) => SslMode::Require,
        ("verify-ca", _) => SslMode::VerifyCa,
        (other, _) => panic!("sslmode={other} was accepted"),
    };
    assert_eq!(address.tls.mode, expected);
}

/// No part of a password is shown, whether or not it is escaped, and an escaped one arrives unchanged.
fn hides_password(input: &[u8]) {
    let password = password(input);
    let escaped = utf8_percent_encode(&password, NON_ALPHANUMERIC);
    // After an unescaped & in a query, the rest of a password is indistinguishable from a parameter.
    let in_query = password.replace('&', "%26");
    let quoted = password.replace('\\', "\\\\").replace('\'', "\\'");
    let valid = [
        format!("host=db password='{quoted}' user=app"),
        format!("jdbc:postgresql:shop?password={escaped}"),
        format!("postgresql+psycopg://app:{escaped}@db/shop"),
        format!("postgres://app:{escaped}@db/shop"),
        format!("postgres://db/shop?password={escaped}&user=app"),
        format!("postgres://db/shop?p%61ssword={escaped}"),
    ];
    let mistyped = [
        format!("postgres://app:{password}@db:5432/shop"),
        format!("postgres://app@db/shop?password={in_query}"),
        format!("postgres://db/shop?password={in_query}"),
        format!("jdbc:postgresql://db/shop?password={in_query}"),
        format!("host=db pasword='{quoted}'"),
    ];
    for url in valid.iter().chain(&mistyped) {
        assert_hides_secret(&match parse(url) {
            Ok(address) => format!("{address:?}"),
            Err(error) => format!("{error} {error:?}"),
        });
        if let Some(OriginUrl::Postgres(url)) = OriginUrl::parse(url) {
            assert_hides_secret(&format!("{url} {url:?}"));
        }
    }
    for url in valid {
        let parsed_password = parse(&url)
            .ok()
            .and_then(|address| address.config.get_password().map(<[u8]>::to_vec));
        assert_eq!(
            parsed_password.as_deref(),
            (!password.contains('\0')).then_some(password.as_bytes())
        );
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use gcache_runtime::config::connection::{is_keywords, keywords};
    use seeded::inputs;

    #[test]
    fn libpq_parses_accepted_urls_as_the_grammar_does() {
        let inputs = inputs(&AGREEMENT, 10_000);
        let urls = inputs.iter().filter_map(|input| str::from_utf8(input).ok());
        // libpq refuses an unescaped = in a value, and from version 18 an unescaped space.
        let is_escaped = |url: &&str| {
            let query = url.split_once('?').unwrap_or_default().1;
            !url.contains(' ') && query.split('&').all(|pair| pair.matches('=').count() < 2)
        };
        let is_supported = |url: &&str| match reference_parse(url) {
            Some(parameters) => {
                is_escaped(url) && parameters.keys().all(|name| is_comparable(name))
            }
            None => is_keywords(url) && keywords(url).iter().all(|it| is_comparable(it.name)),
        };
        let urls: Vec<&str> = urls
            .filter(|url| parse(url).is_ok())
            .filter(is_supported)
            .collect();
        assert!(urls.len() > 300, "only {} URLs are accepted", urls.len());

        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fuzz/libpq.py");
        let output = Command::new("python3")
            .arg(script)
            .args(&urls)
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        let parsed: Vec<Option<Parameters>> = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(parsed.len(), urls.len());
        for (url, parameters) in urls.into_iter().zip(parsed) {
            if is_keywords(url) {
                assert_matches(&parse(url).unwrap(), &parameters.expect(url));
            } else {
                assert_eq!(reference_parse(url), parameters, "{url}");
            }
        }
    }
}
