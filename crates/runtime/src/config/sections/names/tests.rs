//! Tests for parsing names, addresses and URLs.

use super::*;

#[test]
fn a_name_must_be_a_plain_directory_name() {
    for name in ["a", "node-1", "ip-10-0-0-1.ec2.internal", "eu-west-1a", "0"] {
        assert!(is_name(name), "{name}");
    }
    for text in [
        "",
        ".",
        "..",
        "a/b",
        "-a",
        "a-",
        "a.",
        "A",
        "a_b",
        "é",
        &"a".repeat(64),
    ] {
        assert!(!is_name(text), "{text}");
    }
}

#[test]
fn a_mistyped_source_of_the_id_is_not_taken_for_a_name() {
    assert_eq!(
        (PROCESS_ID.read)("from-hostname"),
        Some(ProcessId::FromHostname)
    );
    assert_eq!((PROCESS_ID.read)("from-hostnam"), None);
    assert_eq!(
        (PROCESS_ID.read)("from-task-metadata"),
        Some(ProcessId::FromTaskMetadata)
    );
    assert_eq!(
        (HOST.read)("from-task-metadata"),
        Some(Host::FromTaskMetadata)
    );
    assert_eq!((HOST.read)("from-hostname"), None);
    assert_eq!(
        (PROCESS_ZONE.read)("from-task-metadata"),
        Some(ProcessZone::FromTaskMetadata)
    );
    assert_eq!((PROCESS_ZONE.read)("from-task"), None);
    assert_eq!((PROCESS_ZONE.read)(""), Some(ProcessZone::Unset));
    assert_eq!(
        (PROCESS_ID.read)("n1"),
        Some(ProcessId::Literal("n1".to_owned()))
    );
}

#[test]
fn an_origin_is_a_file_or_a_postgres_url() {
    let read = OPTIONAL_ORIGIN.read;
    assert_eq!(read(""), Some(None));
    assert_eq!(
        read("memory:a:b.csv"),
        Some(Some(OriginUrl::Memory("a:b.csv".into())))
    );
    for text in [
        "postgres://h/db",
        "postgresql://u:p@h/db",
        "postgres://",
        "postgresql+psycopg2://h/db",
        "jdbc:postgresql:db",
        "hots=h dbname = db",
    ] {
        assert!(
            matches!(read(text), Some(Some(OriginUrl::Postgres(_)))),
            "{text}"
        );
    }
    for text in [
        "memory:",
        "mysql://h/db",
        "postgres:h",
        "jdbc:mysql://h/db",
        "a=b",
        "host",
        "rows.csv",
        "memory:a\0",
    ] {
        assert_eq!(read(text), None, "{text}");
    }
}

#[test]
fn a_collector_is_an_endpoint_without_tls() {
    let read = OPTIONAL_COLLECTOR.read;
    assert_eq!(read(""), Some(None));
    for url in ["http://127.0.0.1:4317", "http://collector:4317/"] {
        assert_eq!(read(url), Some(Some(url.to_owned())));
    }
    for url in [
        "127.0.0.1:4317",
        "https://c:4317",
        "http://",
        "http://c",
        "http://c:1/v1",
    ] {
        assert_eq!(read(url), None, "{url}");
    }
}

#[test]
fn only_the_driver_sees_the_password() {
    let Some(Some(OriginUrl::Postgres(url))) = (OPTIONAL_ORIGIN.read)("postgres://u:secret@h/d")
    else {
        panic!("a valid URL was rejected");
    };
    assert_eq!(url.expose(), "postgres://u:secret@h/d");
    assert!(!format!("{url} {url:?}").contains("secret"));
}
