//! Tests of option validation and its error messages.

use super::*;

/// The options of a default open-loop run of 10 s.
pub(crate) fn options() -> Options {
    Options {
        urls: vec!["http://127.0.0.1:9999".into()],
        group: "scores".into(),
        keys: 1000,
        key_format: "key-{}".into(),
        distribution: Distribution::Zipf(0.99),
        rate_per_second: None,
        arrivals: None,
        max_connections: None,
        connections: None,
        duration: Duration::from_secs(10),
        warmup: Duration::ZERO,
        timeout: Duration::from_secs(10),
        seed: 1,
        verifies: false,
    }
}

#[test]
fn a_distribution_round_trips_and_invalid_ones_are_rejected() {
    for text in ["zipf:0.99", "zipf:1", "uniform", "hot:10"] {
        assert_eq!(text.parse::<Distribution>().unwrap().to_string(), text);
    }
    for text in [
        "",
        "zipf",
        "zipf:",
        "zipf:0",
        "zipf:-1",
        "zipf:NaN",
        "zipf:11",
        "hot:0",
        "hot",
        "hot:-1",
        "uniform:1",
        "Zipf:1",
    ] {
        let error = text.parse::<Distribution>().unwrap_err();
        assert!(error.contains("zipf:0.99"), "{text}: {error}");
    }
}

#[test]
fn the_default_is_an_even_open_loop_at_1000_per_second() {
    let plan = Plan::new(options()).unwrap();
    let expected = Pacing::Open {
        rate_per_second: 1000.0,
        arrivals: Arrivals::Even,
        max_connections: 1024,
    };
    assert_eq!(plan.pacing, expected);
    assert_eq!(plan.key_parts(), ("key-", ""));
}

#[test]
fn all_errors_are_reported_at_once() {
    let invalid = Options {
        urls: vec!["ftp://h".into(), "nonsense with spaces".into()],
        group: String::new(),
        keys: 10,
        key_format: "user".into(),
        distribution: Distribution::Hot(11),
        rate_per_second: Some(5.0),
        connections: Some(0),
        duration: Duration::ZERO,
        ..options()
    };
    let error = Plan::new(invalid).unwrap_err();
    let reasons = [
        "\"ftp://h\" is not a usable URL",
        "\"nonsense with spaces\" is not",
        "--group is empty",
        "expected {} once",
        "hot:11, and --keys is 10",
        "--duration is 0ms; expected 100ms to 1d",
        "--connections is 0",
        "--connections (closed loop) conflicts with --rate (open loop)",
    ];
    assert_eq!(error.0.len(), reasons.len(), "{error}");
    for part in reasons {
        assert!(error.to_string().contains(part), "{part} in {error}");
    }
}

#[test]
fn rates_and_key_spaces_are_bounded() {
    for rate in [0.0, -1.0, f64::NAN, f64::INFINITY, 1e7] {
        let invalid = Options {
            rate_per_second: Some(rate),
            ..options()
        };
        let error = Plan::new(invalid).unwrap_err().to_string();
        assert!(error.contains("--rate is"), "{rate}: {error}");
    }
    for (keys, verifies, is_valid) in [
        (0, false, false),
        (MAX_KEYS, false, true),
        (MAX_KEYS + 1, false, false),
        (MAX_VERIFIED_KEYS, true, true),
        (MAX_VERIFIED_KEYS + 1, true, false),
    ] {
        let plan = Plan::new(Options {
            keys,
            verifies,
            ..options()
        });
        assert_eq!(plan.is_ok(), is_valid, "{keys} {verifies}");
    }
    let long = Options {
        key_format: format!("{}{{}}", "k".repeat(MAX_KEY_BYTES)),
        ..options()
    };
    assert!(Plan::new(long).is_err());
}

#[test]
fn a_target_may_have_a_port_a_path_and_an_ipv6_address() {
    let target = target("http://[::1]:81/cache/").unwrap();
    let parts = (target.host.as_str(), target.port, target.base.as_str());
    assert_eq!(parts, ("::1", 81, "/cache"));
    assert_eq!(super::target("http://h").unwrap().port, 80);
}

#[test]
fn a_redis_url_has_the_standard_default_port_and_only_database_0() {
    for (url, is_tls, port) in [
        ("redis://h", false, 6379),
        ("REDIS://h:9379/", false, 9379),
        ("rediss://[::1]:9379/0", true, 9379),
    ] {
        let target = target(url).unwrap();
        assert!(target.is_resp(), "{url}");
        assert_eq!((target.is_tls, target.port), (is_tls, port), "{url}");
    }
    assert!(!target("http://redis").unwrap().is_resp());
    assert_eq!(target("redis://h/1"), None);
}

#[test]
fn a_password_in_a_redis_url_is_refused_and_not_shown() {
    for url in [
        "redis://:hunter2@h",
        "rediss://hunter2@h",
        "redis://default:a/hunter2@h",
        "redis://h?password=hunter2",
        "valkey://default:hunter2@h",
    ] {
        let urls = vec![url.into()];
        let error = Plan::new(Options { urls, ..options() }).unwrap_err();
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }
}

#[test]
fn an_invalid_port_is_refused() {
    for url in ["http://host:99999", "http://host:http", "https://[::1]:-1"] {
        assert_eq!(target(url), None, "{url}");
    }
    for (url, port) in [
        ("http://host:", 80),
        ("https://[::1]", 443),
        ("http://9:9", 9),
    ] {
        assert_eq!(target(url).unwrap().port, port, "{url}");
    }
}

#[test]
fn an_empty_key_format_is_refused() {
    let options = Options {
        keys: 1,
        key_format: String::new(),
        ..options()
    };
    assert!(
        Plan::new(options)
            .unwrap_err()
            .to_string()
            .starts_with("--key-format is")
    );
}
