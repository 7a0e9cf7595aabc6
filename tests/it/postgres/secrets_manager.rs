//! Database credentials from AWS Secrets Manager, against a loopback mock: rotation, outages and errors.

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::post;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::dev::Dev;
use crate::harness::fronted::{dev, server, table};
use crate::testkit::http::get;
use crate::testkit::postgres::Postgres;
use crate::testkit::process::Start;
use crate::testkit::wait::until;

const ARN: &str = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:rds!shop/reader-AbCdEf";

const SQL: &str = "create table rows (k text primary key, v text); \
    insert into rows select 'key-' || n, 'value-' || n from generate_series(0, 9999) n; \
    create role reader login password 'first-pw'; grant select on rows to reader; \
    create role reader_clone login password 'clone-pw' in role reader";

#[derive(Default)]
struct Secret {
    /// The content of each version, by its stage.
    versions: HashMap<&'static str, String>,
    /// The error code of every response, if set.
    error: Option<&'static str>,
    reads: usize,
}

impl Secret {
    fn put(&mut self, stage: &'static str, user: &str, password: &str) {
        let content = json!({"engine": "postgres", "username": user, "password": password});
        self.versions.insert(stage, content.to_string());
    }

    fn respond(&mut self, request: &str) -> (StatusCode, String) {
        self.reads += 1;
        let request: Value = serde_json::from_str(request).expect("the request is JSON");
        let stage = request["VersionStage"].as_str().unwrap_or("AWSCURRENT");
        match (self.error, self.versions.get(stage)) {
            (None, Some(content)) if request["SecretId"] == ARN => (
                StatusCode::OK,
                json!({"ARN": ARN, "SecretString": content}).to_string(),
            ),
            (error, _) => {
                let code = error.unwrap_or("ResourceNotFoundException");
                let body = json!({"__type": code, "message": format!("about {ARN}")});
                (StatusCode::BAD_REQUEST, body.to_string())
            }
        }
    }
}

/// Starts gcache with no other credentials than `secret`.
async fn start(folder: &TempDir, postgres: &Postgres, secret: &Arc<Mutex<Secret>>) -> Dev {
    let secret = Arc::clone(secret);
    let respond = async move |request: String| secret.lock().respond(&request);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port is free");
    let endpoint = format!(
        "http://{}",
        listener.local_addr().expect("the listener is bound")
    );
    tokio::spawn(axum::serve(listener, Router::new().route("/", post(respond))).into_future());
    // There is no AWS_REGION: the ARN has the region.
    let env = [
        ("AWS_ENDPOINT_URL", &*endpoint),
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("GCACHE__ORIGIN__PASSWORD_FILE", ARN),
    ];
    let url = format!("postgres://127.0.0.1:{}/postgres", postgres.port());
    let groups = table("rows", "rows", "k", "v");
    dev(
        folder,
        &url,
        &groups,
        &["process.log=trace,h2=warn,gcache=debug"],
        &env,
    )
    .await
}

/// Ends gcache's sessions, and waits until it loads a row after `row` through a new one of `user`. No login may be refused.
async fn reconnect(dev: &Dev, postgres: &Postgres, mut row: usize, user: &str) {
    let sessions = "from pg_stat_activity where application_name like 'gcache/%'";
    postgres.sql(&format!(
        "select pg_terminate_backend(pid, 5000) {sessions}"
    ));
    until("a miss is served again", async || {
        row += 1;
        let answer = get(dev.http, &format!("/v1/rows/key-{row}")).await;
        // A statement may fail on a session that was terminated.
        assert!(!answer.text().contains("password"), "{answer:?}");
        if answer.status == 200 {
            Ok(())
        } else {
            Err(answer)
        }
    })
    .await;
    assert_eq!(
        postgres.sql(&format!("select distinct usename {sessions}")),
        user
    );
}

#[tokio::test]
async fn a_rotated_secret_needs_no_restart() {
    let (folder, postgres) = server(SQL, &[], None);
    let secret = Arc::new(Mutex::new(Secret::default()));
    secret.lock().put("AWSCURRENT", "reader", "first-pw");
    let dev = start(&folder, &postgres, &secret).await;
    reconnect(&dev, &postgres, 0, "reader").await;

    // Logins use the cached secret, so they survive an outage of Secrets Manager.
    secret.lock().error = Some("InternalServiceError");
    reconnect(&dev, &postgres, 2000, "reader").await;
    assert_eq!(secret.lock().reads, 1);
    secret.lock().error = None;

    // A completed single-user rotation.
    secret.lock().put("AWSCURRENT", "reader", "second-pw");
    postgres.sql("alter role reader password 'second-pw'");
    reconnect(&dev, &postgres, 4000, "reader").await;

    // A rotation that has changed the password, but not yet the current version.
    secret.lock().put("AWSPENDING", "reader", "third-pw");
    postgres.sql("alter role reader password 'third-pw'");
    reconnect(&dev, &postgres, 6000, "reader").await;

    // Alternating users.
    secret.lock().put("AWSCURRENT", "reader_clone", "clone-pw");
    postgres.sql("alter role reader password 'fourth-pw'");
    reconnect(&dev, &postgres, 8000, "reader_clone").await;

    let log = dev.process.stderr() + &dev.process.stdout();
    let leak = log.lines().find(|line| line.contains("-pw"));
    assert_eq!(leak, None);
}

#[tokio::test]
async fn an_unreadable_secret_is_explained_and_retried() {
    let (folder, postgres) = server(SQL, &[], None);
    let secret = Arc::new(Mutex::new(Secret::default()));
    secret.lock().error = Some("AccessDeniedException");
    let dev = start(&folder, &postgres, &secret).await;
    let answer = get(dev.http, "/v1/rows/key-1").await;
    answer.assert_problem(
        503,
        "origin-unavailable",
        &["GetSecretValue", "kms:Decrypt"],
    );
    assert!(!answer.text().contains("123456789012"), "{answer:?}");

    secret.lock().error = None;
    secret.lock().put("AWSCURRENT", "reader", "first-pw");
    until("the secret is read", async || {
        let answer = get(dev.http, "/v1/rows/key-1").await;
        if answer.status == 200 {
            Ok(())
        } else {
            Err(answer)
        }
    })
    .await;
}

#[tokio::test]
async fn an_arn_with_a_field_suffix_is_refused_at_startup() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(
        folder.path().join("groups.toml"),
        table("rows", "rows", "k", "v"),
    )
    .unwrap();
    let setting = format!("origin.password_file={ARN}:password::");
    let origin = "postgres://127.0.0.1:1/shop";
    let args = [
        "dev",
        "--port",
        "0",
        "--origin",
        origin,
        "--groups",
        "groups.toml",
        "--set",
        &setting,
    ];
    let ended = Start::new("dev", folder.path()).gcache(&args).ended().await;
    assert_ne!(ended.code, Some(0), "{ended:?}");
    assert!(ended.stderr.contains("invalid secret ARN"), "{ended:?}");
}
