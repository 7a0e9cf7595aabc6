//! Tests for URL parameters, and for keeping credentials out of errors.

use super::*;

fn parse_ok(url: &str) -> Address {
    parse(url).unwrap_or_else(|error| panic!("{url}: {error}"))
}

fn parse_err(url: &str) -> UrlError {
    match parse(url) {
        Ok(address) => panic!("{url} was read as {address:?}"),
        Err(error) => error,
    }
}

/// The hosts and ports of an address.
fn hosts(address: &Address) -> Vec<(String, u16)> {
    let host_and_port = |endpoint: &Endpoint| match &endpoint.host {
        Host::Tcp(name) => (name.clone(), endpoint.port),
        Host::Unix(path) => (path.display().to_string(), endpoint.port),
    };
    address.endpoints.iter().map(host_and_port).collect()
}

fn value(name: &'static str) -> impl Fn(&UrlError) -> bool {
    move |error| matches!(error, UrlError::Value { name: actual, .. } if *actual == name)
}

#[test]
fn every_part_of_a_url_is_decoded() {
    let address = parse_ok(
        "postgresql://us%40er:p%2Fw%3A%25@db.example:6432,[::1],%2Fvar%2Frun:7/my%2Fdb\
         ?application_name=a%20b&options=-c%20work_mem%3D1MB&connect_timeout=3\
         &target_session_attrs=read-only&channel_binding=require&load_balance_hosts=random\
         &keepalives_interval=4&keepalives_count=5&keepalives_idle=6&tcp_user_timeout=1500",
    );
    let expected = [("db.example", 6432), ("::1", 5432), ("/var/run", 7)];
    assert_eq!(
        hosts(&address),
        expected.map(|(host, port)| (host.to_owned(), port))
    );
    assert!(matches!(address.endpoints[2].host, Host::Unix(_)));
    assert_eq!(address.target_role, TargetRole::Standby);
    assert!(address.is_shuffled);
    let config = address.config;
    assert_eq!(config.get_user(), Some("us@er"));
    assert_eq!(config.get_password(), Some(b"p/w:%".as_slice()));
    assert_eq!(config.get_dbname(), Some("my/db"));
    assert_eq!(config.get_application_name(), Some("a b"));
    assert_eq!(config.get_options(), Some("-c work_mem=1MB"));
    assert_eq!(config.get_connect_timeout(), Some(&Duration::from_secs(3)));
    assert_eq!(config.get_channel_binding(), ChannelBinding::Require);
    assert_eq!(
        config.get_keepalives_interval(),
        Some(Duration::from_secs(4))
    );
    assert_eq!(config.get_keepalives_retries(), Some(5));
    assert_eq!(config.get_keepalives_idle(), Duration::from_secs(6));
    assert_eq!(
        config.get_tcp_user_timeout(),
        Some(&Duration::from_millis(1500))
    );
}

#[test]
fn a_url_without_parameters_gets_the_defaults() {
    let address = parse_ok("postgres://h");
    assert_eq!(hosts(&address), [("h".to_owned(), 5432)]);
    assert_eq!(
        (address.target_role, address.is_shuffled),
        (TargetRole::Primary, false)
    );
    let Address { config, tls, .. } = address;
    assert_eq!(config.get_application_name(), Some("gcache"));
    assert_eq!(config.get_keepalives_idle(), Duration::from_secs(30));
    assert_eq!(config.get_tcp_user_timeout(), Some(&Duration::from_secs(3)));
    assert_eq!(config.get_connect_timeout(), None);
    assert_eq!((config.get_user(), config.get_dbname()), (None, None));
    assert_eq!(config.get_ssl_mode(), config::SslMode::Prefer);
    assert_eq!(
        (tls.mode, tls.root, tls.client),
        (SslMode::Prefer, None, None)
    );
    for url in [
        "postgres://h/",
        "postgres://@h/?dbname=",
        "postgres://h?",
        "postgres://:@h:?connect_timeout=0&keepalives_idle=-1&sslrootcert=&",
        "host=h user='' sslcrl=",
    ] {
        assert_eq!(parse_ok(url).config, config, "{url}");
    }
}

#[test]
fn parameters_can_supply_any_part() {
    let parsed = parse_ok("postgres:///?host=a,%2Frun&port=1,&user=u&password=%FFp&dbname=d");
    let mut expected = parse_ok("postgres://u@a:1,%2Frun:5432/d");
    expected.config.password(b"\xFFp");
    assert_eq!(
        (parsed.config, parsed.endpoints),
        (expected.config, expected.endpoints)
    );
    let ports: Vec<_> = hosts(&parse_ok("postgres://a,b?port=7"));
    assert_eq!(ports, [("a".to_owned(), 7), ("b".to_owned(), 7)]);
    let parsed = parse_ok("postgres://a,b?hostaddr=10.0.0.1,::1").endpoints;
    let addresses: Vec<_> = parsed.iter().map(|endpoint| endpoint.address).collect();
    assert_eq!(
        addresses,
        [
            Some(IpAddr::from([10, 0, 0, 1])),
            Some(IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1]))
        ]
    );
}

#[test]
fn sslmode_and_sslrootcert_match_libpq() {
    use config::SslMode as Driver;
    let file = || Some(Root::File("/ca.pem".into()));
    for (query, driver, mode, root) in [
        ("sslmode=disable", Driver::Disable, SslMode::Disable, None),
        ("sslmode=prefer", Driver::Prefer, SslMode::Prefer, None),
        ("sslmode=require", Driver::Require, SslMode::Require, None),
        (
            "sslmode=require&sslrootcert=%2Fca.pem",
            Driver::Require,
            SslMode::Require,
            file(),
        ),
        (
            "sslrootcert=/ca.pem&sslmode=verify-ca",
            Driver::Require,
            SslMode::VerifyCa,
            file(),
        ),
        (
            "sslmode=verify-full&sslrootcert=/ca.pem",
            Driver::Require,
            SslMode::VerifyFull,
            file(),
        ),
        (
            "sslmode=verify-full",
            Driver::Require,
            SslMode::VerifyFull,
            Some(Root::System),
        ),
        (
            "sslmode=verify-full&sslrootcert=system",
            Driver::Require,
            SslMode::VerifyFull,
            Some(Root::System),
        ),
        (
            "sslrootcert=system",
            Driver::Require,
            SslMode::VerifyFull,
            Some(Root::System),
        ),
    ] {
        let Address { config, tls, .. } = parse_ok(&format!("postgres://h/d?{query}"));
        assert_eq!(config.get_ssl_mode(), driver, "{query}");
        assert_eq!((tls.mode, tls.root), (mode, root), "{query}");
    }
}

#[test]
fn target_session_attrs_uses_libpqs_values() {
    for (name, target_role) in [
        ("read-write", TargetRole::Primary),
        ("primary", TargetRole::Primary),
        ("read-only", TargetRole::Standby),
        ("standby", TargetRole::Standby),
        ("prefer-standby", TargetRole::PreferStandby),
        ("any", TargetRole::Any),
    ] {
        let address = parse_ok(&format!("postgres://h/d?target_session_attrs={name}"));
        assert_eq!(address.target_role, target_role, "{name}");
    }
}

#[test]
fn contradictory_tls_options_are_rejected() {
    for (query, error) in [
        ("sslmode=verify-ca", UrlError::RootMissing),
        ("sslcert=/a", UrlError::KeyMissing),
        ("sslkey=/a", UrlError::CertificateMissing),
        (
            "sslmode=disable&sslrootcert=system",
            UrlError::SystemNeedsName,
        ),
        (
            "sslmode=require&sslrootcert=system",
            UrlError::SystemNeedsName,
        ),
        (
            "sslmode=verify-ca&sslrootcert=system",
            UrlError::SystemNeedsName,
        ),
    ] {
        assert_eq!(
            parse_err(&format!("postgres://h/d?{query}")),
            error,
            "{query}"
        );
    }
    for query in ["sslmode=", "sslmode=verify_full"] {
        let error = parse_err(&format!("postgres://h/d?{query}"));
        assert!(value("sslmode")(&error), "{query}: {error}");
        assert!(error.to_string().contains("verify-full"), "{error}");
    }
    for query in [
        "ssl_max_protocol_version=TLSv1.1",
        "ssl_min_protocol_version=TLSv1.3&ssl_max_protocol_version=TLSv1.2",
    ] {
        let error = parse_err(&format!("postgres://h/d?{query}"));
        assert!(
            value("ssl_max_protocol_version")(&error),
            "{query}: {error}"
        );
    }
}

#[test]
fn each_dialect_gets_at_least_the_verification_that_it_asks_for() {
    let jdbc = |query| format!("jdbc:postgresql://h/d?{query}");
    let plain = |query| format!("postgres://h/d?{query}");
    let unverified = "ssl=true&sslfactory=org.postgresql.ssl.NonValidatingFactory";
    for (url, mode) in [
        (plain("sslmode=allow"), SslMode::Prefer),
        (plain("ssl=true"), SslMode::Require),
        (plain("ssl=1"), SslMode::VerifyFull),
        (plain("ssl=false&sslmode=require"), SslMode::Require),
        (plain("ssl=true&sslmode=disable"), SslMode::Require),
        (plain("sslmode=verify-full&ssl=true"), SslMode::VerifyFull),
        (
            plain("sslmode=require&sslaccept=strict"),
            SslMode::VerifyFull,
        ),
        (
            plain("sslmode=verify-full&sslaccept=accept_invalid_certs"),
            SslMode::VerifyFull,
        ),
        (jdbc("ssl"), SslMode::VerifyFull),
        (jdbc("ssl=TRUE"), SslMode::VerifyFull),
        (jdbc("ssl=true&sslmode=REQUIRE"), SslMode::Require),
        (jdbc(unverified), SslMode::Require),
        (
            "postgresql+asyncpg://h/d?ssl=true".to_owned(),
            SslMode::VerifyFull,
        ),
    ] {
        assert_eq!(parse_ok(&url).tls.mode, mode, "{url}");
    }
}

#[test]
fn other_forms_name_the_same_servers() {
    for (text, expected) in [
        (
            "postgres:///d",
            "postgres://%2Fvar%2Frun%2Fpostgresql:5432/d",
        ),
        (
            "hostaddr=::1,10.0.0.1 port=7",
            "postgres://[::1]:7,10.0.0.1:7",
        ),
        (
            "postgres://h:1/a?host=/run&port=2&dbname=b",
            "postgres://%2Frun:2/b",
        ),
        ("postgres://?host=a:1&host=b", "postgres://a:1,b:5432"),
        (
            "postgresql+psycopg://?host=a&host=b",
            "postgres://a:5432,b:5432",
        ),
        (
            "postgresql+psycopg://?host=/sql/a:1",
            "postgres://%2Fsql%2Fa%3A1:5432",
        ),
        ("jdbc:postgresql:d", "postgres://localhost:5432/d"),
        ("jdbc:postgresql://a:1,b/", "postgres://a:1,b:5432"),
    ] {
        assert_eq!(parse_ok(text).describe(), expected, "{text}");
    }
}

#[test]
fn schemas_are_always_quoted() {
    for (query, expected) in [
        ("schema=A,b\";c", r#""A,b"";c""#),
        (
            "currentSchema=$user, A,\"B,\"\"c\"",
            r#""$user","a","B,""c""#,
        ),
    ] {
        let address = parse_ok(&format!("postgres://h?{query}"));
        assert_eq!(address.search_path.as_deref(), Some(expected));
    }
    for list in ["a,", "a\";b", "\"\""] {
        parse_err(&format!("postgres://h?currentSchema={list}"));
    }
}

#[test]
fn an_invalid_url_is_explained() {
    let twice = |name| UrlError::Twice { name };
    for (url, error) in [
        ("mysql://h/d", UrlError::Scheme),
        ("host=h user", UrlError::BadKeyword { number: 2 }),
        ("host=u:p@h", UrlError::BadHost { number: 1 }),
        ("postgres://h?user=a@b", UrlError::StrayAt),
        ("postgres://u:1/?user=a@h/d", UrlError::StrayAt),
        ("postgres://[::1/d", UrlError::BadHost { number: 1 }),
        ("postgres://a,[::1]x/d", UrlError::BadHost { number: 2 }),
        ("postgres://h:0/d", UrlError::BadPort { number: 1 }),
        ("postgres://a,h:65536/d", UrlError::BadPort { number: 2 }),
        ("postgres://a,b?port=1,x", UrlError::BadPort { number: 2 }),
        ("postgres://h/d?sslmode", UrlError::NotPair),
        ("postgres://h/d?user=u&&", UrlError::NotPair),
        ("host=h sslmode=require sslmode=disable", twice("sslmode")),
        (
            "postgres://h?channel_binding=require&channelBinding=disable",
            twice("channel_binding"),
        ),
        ("postgres://%zz/d", UrlError::Encoding { part: "host" }),
        ("postgres://h/%ff", UrlError::Encoding { part: "dbname" }),
        ("postgres://h/d%00", UrlError::Encoding { part: "dbname" }),
        ("postgres://h/d%2", UrlError::Encoding { part: "dbname" }),
        (
            "postgres://a,b?port=1,2,3",
            UrlError::Count {
                name: "port",
                given: 3,
                hosts: 2,
            },
        ),
        (
            "postgres://a,b?hostaddr=::1",
            UrlError::Count {
                name: "hostaddr",
                given: 1,
                hosts: 2,
            },
        ),
    ] {
        assert_eq!(parse_err(url), error, "{url}");
    }
    for (query, name) in [
        ("hostaddr=localhost", "hostaddr"),
        ("connect_timeout=5s", "connect_timeout"),
        ("keepalives=yes", "keepalives"),
        ("keepalives_idle=x", "keepalives_idle"),
        ("keepalives_count=x", "keepalives_count"),
        ("tcp_user_timeout=1.5", "tcp_user_timeout"),
        ("target_session_attrs=master", "target_session_attrs"),
        ("channel_binding=1", "channel_binding"),
        ("load_balance_hosts=on", "load_balance_hosts"),
        ("ssl=yes", "ssl"),
        ("sslaccept=lax", "sslaccept"),
        ("pgbouncer=1", "pgbouncer"),
    ] {
        let error = parse_err(&format!("postgres://h/d?{query}"));
        assert!(value(name)(&error), "{query}: {error}");
    }
}

#[test]
fn an_unknown_parameter_is_named_unless_it_follows_a_secret() {
    let error = parse_err("postgres://u:secret@h/d?sslmod=require").to_string();
    assert!(error.contains("\"sslmod\""), "{error}");
    let error = parse_err("host=h sslpassword=a b=c").to_string();
    assert!(error.contains("at position 3"), "{error}");
}

/// The parameters of libpq 18, except `service`, which needs the environment.
#[test]
fn every_parameter_of_libpq_is_honored_refused_or_harmless() {
    let honored = "application_name=a channel_binding=require connect_timeout=1 dbname=a host=a hostaddr=::1 \
        keepalives=0 keepalives_count=1 keepalives_idle=1 keepalives_interval=1 load_balance_hosts=random options=a \
        passfile=a password=a port=1 ssl_max_protocol_version=TLSv1.2 ssl_min_protocol_version=TLSv1.3 sslcert=b \
        sslcertmode=disable sslkey=b sslmode=require sslrootcert=a sslsni=0 target_session_attrs=any \
        tcp_user_timeout=1 user=a";
    let meaning = |extra: &str| {
        let base = ["host=h", "sslcert=a", "sslkey=a"].into_iter();
        let base = base.filter(|pair| pair.split('=').next() != extra.split('=').next());
        let it = parse_ok(&format!("{} {extra}", base.collect::<Vec<_>>().join(" ")));
        (
            it.config,
            it.endpoints,
            it.is_shuffled,
            it.target_role,
            it.tls,
            it.passfile,
        )
    };
    for pair in honored.split(' ') {
        assert!(meaning(pair) != meaning(""), "{pair}");
    }
    let refused = "gssencmode min_protocol_version oauth_client_id oauth_client_secret oauth_issuer oauth_scope \
        replication require_auth requirepeer scram_client_key scram_server_key sslcrl sslcrldir sslpassword";
    for name in refused.split(' ') {
        let error = parse_err(&format!("host=h {name}=require"));
        assert!(
            matches!(error, UrlError::Unsupported { name: it, .. } if it == name),
            "{error}"
        );
    }
    let harmless = "client_encoding fallback_application_name gssdelegation gsslib krbsrvname max_protocol_version \
        sslcompression sslkeylogfile sslnegotiation";
    for name in harmless.split(' ') {
        let notices = parse_ok(&format!("host=h sslmode=require {name}=direct")).notices;
        assert!(notices.concat().contains(name), "{name}");
    }
}

#[test]
fn no_error_shows_credentials_however_the_url_is_mistyped() {
    for url in [
        "postgres://user9:secret@h:x/d",
        "postgres://user9:sec@ret@h/d",
        "postgres://user9:sec/ret@h/d",
        "postgres://user9:sec?ret=secret@h/d",
        "postgres://user9:sec?sslmode=secret@h/d",
        "postgres://user9@x:sec?secret=1@h/d",
        "postgres://user9:12/secret@h/d",
        "postgres://user9:12?user=secret@h/d",
        "postgres://user9:secret/d",
        "postgres://user9:[secret/d",
        "postgres://user9:%secret@h/d",
        "postgres://user9:secret%ff@h/d?sslmode=x",
        "postgres://user9:secret%00@h/d",
        "postgres://%user9:secret@h/d",
        "postgres://user9:secret@h/d?sslmode=on",
        "postgres://user9:secret@h/d?nonsense=1",
        "postgres://h/d?user=user9&password=x&secret=1",
        "postgres://h/d?user=user9&p%61ssword=x&secret=1",
        "postgres://h/d?user=user9&password=x&secret",
        "postgres://h/d?user=%user9&password=%secret",
        "host=h password=a secret",
        "host=h password=a secret=b",
        "host=h password='secret",
        "host=h;password=secret",
        "jdbc:postgresql://h/d?password=a&secret=b",
        "user9:secret@h/d",
        "postgres://h/d&password=secret",
        "postgres://h&password=secret",
        "postgres://h/d?user=user9;password=secret",
        "postgres://h/d?password:secret=1",
    ] {
        let error = parse_err(url);
        for message in [error.to_string(), format!("{error:?}")] {
            assert!(
                !message.contains("secret") && !message.contains("user9"),
                "{url}: {message}"
            );
        }
    }
}

#[test]
fn a_description_has_hosts_and_database_only() {
    for (url, expected) in [
        (
            "postgres://u:secret@h/d?options=secret",
            "postgres://h:5432/d",
        ),
        (
            "postgresql://u@a:1,[::1],%2Frun:2?sslmode=prefer",
            "postgres://a:1,[::1]:5432,%2Frun:2",
        ),
        (
            "postgres://u:secret@h/d%0Ab%2Fc",
            "postgres://h:5432/d%0Ab%2Fc",
        ),
    ] {
        let address = parse_ok(url);
        assert_eq!(address.describe(), expected);
        let debug = format!("{address:?}");
        assert!(
            debug.contains(expected) && !debug.contains("secret"),
            "{debug}"
        );
    }
}
