//! Tests that credentials are redacted even in malformed input, and that other text is preserved.

use proptest::prelude::*;

use super::*;
use crate::config::{Layers, load_layers};

#[test]
fn credentials_are_hidden() {
    for (raw, output) in [
        ("postgres://u:S@h:5432/db", "postgres://u:***@h:5432/db"),
        ("postgres://u:S@a:1,b:2/db", "postgres://u:***@a:1,b:2/db"),
        ("postgres://u:S/S@S?S@h/db", "postgres://u:***"),
        ("postgres://u:S/S@S@h/db", "postgres://u:***@h/db"),
        ("postgres://u@server:S@h", "postgres://u@server:***@h"),
        ("postgres://u%3AS@h", "postgres://u%3A***@h"),
        ("postgres://u:S/S", "postgres://u:***"),
        ("postgres://u:S%40h/db", "postgres://u:***"),
        ("postgres:/u:S@h", "postgres:***@h"),
        ("u:S://S@h", "u:***@h"),
        ("postgres://u@h:1/d?password=S@S", "postgres://u@h:***"),
        (
            "postgres://h?password=S&S=S&user=u",
            "postgres://h?password=***&user=u",
        ),
        ("postgres://h?sslPassword=S", "postgres://h?sslPassword=***"),
        ("postgres://h?p%61ssword=S", "postgres://h?p%61ssword=***"),
        (
            "postgres://h?user=u&pasword=S",
            "postgres://h?user=u&pasword=***",
        ),
        ("postgres://h?password:S=S", "postgres://h?***"),
        ("postgres://h/d&password=S", "postgres://h/d&password=***"),
        (
            "postgres://h?options=x.token%3DS",
            "postgres://h?options=x.token%3D***",
        ),
        ("jdbc:postgresql://h?pw=S", "jdbc:postgresql://h?pw=***"),
        ("host=h password = 'S S&user=S'", "host=h password =***"),
        ("host=h password='S://S&user=S'", "host=h password=***"),
        (
            "options=a://b password=S&user=S",
            "options=a://b password=***",
        ),
        ("host=h pasword=S S user=S", "host=h pasword=***"),
        ("host=h scram_client_key=S", "host=h scram_client_key=***"),
        ("host=h user=u S", "host=h user=u ***"),
        ("jdbc:postgresql:d?pw=S://S", "jdbc:postgresql:d?pw=***"),
        ("postgresql+a://u:S@h/d", "postgresql+a://u:***@h/d"),
        ("{\"password\": \"S\"}", "{\"password\":***"),
        ("https://S@h/?api-key=S", "https://***@h/?api-key=***"),
        ("x\n-----BEGIN PRIVATE KEY-----\nS", "***"),
    ] {
        assert_eq!(redact(raw), output, "{raw}");
    }
}

#[test]
fn text_without_credentials_is_unchanged() {
    for text in [
        "postgres://u@h:5432/db",
        "postgres://u@a:5432,b:5433/db?sslmode=verify-full&sslrootcert=/ca.pem",
        "postgres://a:5432,[::1]:5433,[::2],%2Frun:1/db?",
        "postgres://us%40er@vault-secret:5432/db",
        "http://127.0.0.1:4317",
        "postgres://h/db?schema=app&pgbouncer=true&connection_limit=1",
        "host=h options='-c work_mem=1MB' sslkey=/a.key",
        "memory:rows.csv",
        "info,gcache=debug",
        "a:1,b:2",
        "",
    ] {
        assert_eq!(redact(text), text);
    }
}

#[test]
fn a_secret_in_place_of_a_path_or_a_variable_name_is_hidden() {
    for path in [
        "/run/secrets/Shop2",
        "certs/node.pem",
        "Key 2.pem",
        "./X",
        "token",
        "/p",
    ] {
        assert_eq!(redact_path(Path::new(path)), path);
    }
    for name in ["SHOP_TOKEN", "shop_token", "GCACHE_SHOP_TOKEN_2026"] {
        assert_eq!(redact_variable(name), name);
    }
    for secret in [
        "0123456789abcdef0123456789abcdef",
        "0123456789ABCDEF0123456789ABCDEF",
        "/k9Lm2/pQ7xZ4w0123456+abcdefghi=",
        "correct-horse-battery-staple",
        "eyJhbGciOiJIUzI1NiJ9.e30.ZRrHA1JJJW8opsbCGfG_HACG",
        "/run/key\nMIGHAgEAMBMGByqGSM49",
    ] {
        assert_eq!(redact_path(Path::new(secret)), HIDDEN, "{secret}");
        assert_eq!(redact_variable(secret), HIDDEN, "{secret}");
    }
    assert_eq!(redact_path(Path::new("hunter2")), HIDDEN);
    assert_eq!(redact_rejected("0123456789abcdef"), HIDDEN);
    assert_eq!(redact_rejected("64 parsecs"), "64 parsecs");
}

#[test]
fn debug_output_hides_secrets_in_every_setting_that_can_hold_one() {
    const SECRET: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
    for sets in [
        "origin.password=@",
        "origin.password_file=@",
        "origin.password_command=echo @",
        "origin.replicas=postgres://h/d?password=@",
        "tls.bundle=@",
        "tls.bundle=env:@",
        "tls.certificate=@|tls.key=@|tls.ca=@",
        "frontend.tls_certificate=@|frontend.tls_key=@",
        "frontend.tokens=name=a;env=@ name=b;file=@ name=c;sha256=@",
    ] {
        let layers = Layers {
            sets: sets
                .split('|')
                .map(|set| set.replace('@', SECRET))
                .collect(),
            ..Layers::default()
        };
        let loaded = load_layers(&layers).unwrap();
        let (tokens, bundle) = (&loaded.config.frontend.tokens, &loaded.config.tls.bundle);
        let output = format!("{loaded:?} {tokens:?} {bundle:?}");
        assert!(!output.contains(&SECRET[..16]), "{sets}: {output}");
    }
}

proptest! {
    #[test]
    fn no_part_of_a_password_survives(
        template in prop::sample::select(vec![
            "postgres://u:{}@h/d",
            "postgres://u:{}@a:1,b:2/d?sslmode=require",
            "postgres://u@h:1/d?password={}",
            "postgres://h/d?sslpassword={}&user=u",
            "postgres://u:{}@a/d postgres://u:{}@b/d",
            "host=h password={} user=u",
            "host=h pasword='{}' user=u",
            "jdbc:postgresql:d?password={}",
        ]),
        password in "[Q/@:?&=#%, \\[\\]é]{1,12}",
    ) {
        let output = redact(&template.replace("{}", &password));
        prop_assert!(!output.contains('Q'), "{}", output);
    }

    #[test]
    fn no_text_panics(text in "\\PC{0,40}|(://|[:/@?&=,é\\[\\] ]|password|user|%3a|http|jdbc){0,20}") {
        redact_rejected(&text);
        redact_path(Path::new(&text));
    }
}

#[test]
fn a_quotation_is_one_bounded_line_without_credentials() {
    assert_eq!(quote("a\nb"), r#""a\nb""#);
    assert!(quote(&"x".repeat(10_000)).chars().count() <= MAX_QUOTED_CHARS + 3);
    assert!(!quote("mysql://u:secret@h").contains("secret"));
}
