//! No secret leaks from a cluster with every secret configured, into logs, metrics, health checks, arguments, errors or
//! printed settings.

use std::fs;

use crate::harness::fronted::server;
use crate::testkit::builder::Builder;
use crate::testkit::http::{ask_raw, get, request};
use crate::testkit::processes::Processes;
use crate::testkit::wait::until;

const PASSWORD: &str = "sesame-of-postgres";
const TOKEN: &str = "token-0123456789abcdef";
const KEY: &str = "ann-who-has-a-key";
const VALUE: &str = "a-value-for-ann-alone";

const ROWS: &str = "
    CREATE TABLE accounts (k text PRIMARY KEY, v text);
    INSERT INTO accounts VALUES ('ann-who-has-a-key', 'a-value-for-ann-alone');
    CREATE ROLE reader LOGIN PASSWORD 'sesame-of-postgres';
    GRANT SELECT ON accounts TO reader;";

/// The second group's query fails on its values, and the database's errors quote them.
const GROUPS: &str = "
[groups.accounts]
query = 'SELECT k, v FROM accounts WHERE k = ANY($1)'
ttl = '60s'

[groups.broken]
query = 'SELECT k, (v::int)::text FROM accounts WHERE k = ANY($1)'
ttl = '60s'
";

/// All output of the processes, each with its source.
async fn left_behind(grown: &Processes) -> Vec<(String, String)> {
    let mut left = Vec::new();
    let processes = grown.nodes.iter().flatten().chain(&grown.frontends);
    for process in processes {
        let arguments =
            fs::read(format!("/proc/{}/cmdline", process.id())).expect("the process is running");
        let arguments = String::from_utf8_lossy(&arguments).into_owned();
        left.push((format!("arguments of {}", process.name()), arguments));
        left.push((format!("log of {}", process.name()), process.stderr()));
        left.push((format!("output of {}", process.name()), process.stdout()));
    }
    for admin in [grown.node_admin(0), grown.frontend_admin(0)] {
        for path in ["/metrics", "/readyz?verbose", "/", "/targets"] {
            left.push((format!("{admin}{path}"), get(admin, path).await.text()));
        }
    }
    for args in [
        &["cluster", "status", "--json"][..],
        &["cluster", "audit", "--json"],
        &["cluster", "members", "--json"],
        &["group", "show", "accounts", "--json"],
        &["settings", "show", "--json"],
    ] {
        let ended = grown.operate(args).await;
        left.push((args.join(" "), ended.stdout + &ended.stderr));
    }
    left
}

#[tokio::test]
async fn no_secret_key_or_value_is_leaked() {
    let (_folder, postgres) = server(ROWS, &[], None);
    let mut grown = Builder::new(1).build();
    let made = grown.operate(&["certs", "new", "certs"]).await;
    assert_eq!(made.code, Some(0), "{}", made.stderr);
    let bundle = |role: &str| {
        let path = grown.folder().join(format!("certs/{role}.pem"));
        fs::read_to_string(path).expect("the file was created")
    };
    let (node, frontend): (&'static str, &'static str) =
        (bundle("node").leak(), bundle("frontend").leak());
    grown.origin = format!("postgres://reader@127.0.0.1:{}/postgres", postgres.port());
    grown.env = vec![
        ("GCACHE__ORIGIN__PASSWORD", PASSWORD),
        ("GCACHE__TLS__BUNDLE", "env:BUNDLE"),
        ("BUNDLE", node),
    ];
    grown.env_frontends = vec![
        ("GCACHE__FRONTEND__TOKENS", "name=ops;env=OPS"),
        ("OPS", TOKEN),
        ("GCACHE__TLS__BUNDLE", "env:BUNDLE"),
        ("BUNDLE", frontend),
    ];
    grown.set = vec!["process.log=debug".into()];
    grown.set_frontends = vec![
        "frontend.access=all".into(),
        "frontend.access_log=all".into(),
    ];
    grown.bundle = Some("certs/operator.pem");
    grown.run(0);
    grown.front();
    grown.complete(1).await;
    grown.ready(0).await;
    grown.write("groups.toml", GROUPS);
    grown
        .json(&["group", "apply", "groups.toml", "--unchecked"])
        .await;
    let authorization = format!("Bearer {TOKEN}");
    let ask = async |method: &str, group: &str, token: &str| {
        let path = format!("/v1/{group}/{KEY}");
        let headers = [("Authorization", token)];
        ask_raw(grown.http(0), &request(method, &path, &headers, b"")).await
    };
    until("the value is served", async || {
        let answer = ask("GET", "accounts", &authorization).await;
        (answer.text() == VALUE).then_some(()).ok_or(answer)
    })
    .await;
    let broken = ask("GET", "broken", &authorization).await;
    assert!(broken.status >= 500, "{broken:?}");
    assert!(!broken.text().contains(VALUE), "{broken:?}");
    assert_eq!(ask("DELETE", "accounts", &authorization).await.status, 204);
    assert_eq!(
        ask("GET", "accounts", "Bearer nobody-knows-this-one")
            .await
            .status,
        401
    );

    let mut left = left_behind(&grown).await;
    for args in [
        &[
            "node",
            "--print-config",
            "--set",
            "origin.password=sesame-of-postgres",
        ][..],
        &[
            "frontend",
            "--print-config",
            "--set",
            "origin.url=postgres://u:sesame-of-postgres@h/d",
        ],
        &[
            "node",
            "--set",
            "origin.url=postgres://u:sesame-of-postgres@h:x/d",
        ],
    ] {
        let ended = grown.operate(args).await;
        left.push((args[..2].join(" "), ended.stdout + &ended.stderr));
    }
    let secrets = [PASSWORD, TOKEN, KEY, VALUE, "nobody-knows-this-one"];
    // The lines of private keys.
    let keys = [node, frontend]
        .into_iter()
        .flat_map(|text| text.split("-----BEGIN PRIVATE KEY-----").skip(1));
    let keys = keys.filter_map(|text| text.lines().nth(1));
    let secrets: Vec<&str> = secrets.into_iter().chain(keys).collect();
    assert_eq!(secrets.len(), 7);
    for (place, text) in &left {
        assert!(
            !text.is_empty() || place.starts_with("output"),
            "{place} shows nothing"
        );
        for secret in &secrets {
            if let Some(at) = text.find(secret) {
                let start = text.floor_char_boundary(at.saturating_sub(200));
                panic!(
                    "{place} has {secret:?}: {}",
                    &text[start..at + secret.len()]
                );
            }
        }
    }
}
