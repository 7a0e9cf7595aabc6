//! What tells clients and their errors apart: per-token counts and limits, `INFO`, and error prefixes.

use super::fixture::{Fixture, assert_usable, ok};
use crate::harness::claims::claims;
use crate::testkit::http::{Answer, Connection, request};
use crate::testkit::wait::until;

const APP: &str = "app-0123456789abcdef";
const JOB: &str = "job-0123456789abcdef";
const JOB_LABEL: &str = "token=\"job\"";

#[tokio::test]
async fn clients_and_errors_can_be_told_apart() {
    let mut f = Fixture::memory(&[]).await;
    f.cluster.write("app", APP);
    f.cluster.write("job", JOB);
    f.add_frontend(&[
        "frontend.tokens=name=app;file=app name=job;file=job;max_connections=2 name=alias;file=job;groups=others",
        "frontend.access=all",
        "frontend.multi_get_max_keys=3",
    ])
    .await;
    claims!(&f;
        info_counts_keys_commands_and_connections,
        a_token_is_limited_and_counted_over_both_protocols,
        errors_of_key_commands_have_their_own_prefix,
    );
    f.add_frontend(&["resp.distinct_errors=false"]).await;
    let reply = f.connect().await.call("GET typo:Tom").await;
    reply.assert_error("ERR no-such-group:", "");
}

async fn send(
    connection: &mut Connection,
    token: &str,
    method: &str,
    path: &str,
    body: &str,
) -> Answer {
    let bearer = format!("Bearer {token}");
    let headers = [("authorization", bearer.as_str())];
    connection
        .send(&request(method, path, &headers, body.as_bytes()))
        .await
        .unwrap();
    connection.answer().await.unwrap()
}

async fn info_counts_keys_commands_and_connections(f: &Fixture) {
    let mut client = f.log_in(APP).await;
    for command in [
        "GET scores:key-1",
        "MGET scores:key-1 scores:key-2",
        "MGET scores:key-1 scores:key-2",
    ] {
        client.call(command).await;
    }
    let info = client.call("INFO").await.text();
    for field in [
        "keyspace_hits:3",
        "keyspace_misses:2",
        "connected_clients:1",
        "total_connections_received:1",
        "total_commands_processed:4",
        "loading:0",
    ] {
        assert!(info.lines().any(|line| line == field), "{field}: {info}");
    }
    assert!(!info.contains("used_memory:0"), "{info}");
}

async fn a_token_is_limited_and_counted_over_both_protocols(f: &Fixture) {
    let (mut resp, mut http) = (
        f.log_in(JOB).await,
        Connection::open(f.http()).await.unwrap(),
    );
    resp.call("MGET scores:key-10 scores:key-11").await;
    assert_eq!(
        send(&mut http, JOB, "GET", "/v1/scores/key-12", "")
            .await
            .status,
        200
    );
    let keys = r#"{"keys": ["key-12", "key-13"]}"#;
    assert_eq!(
        send(&mut http, JOB, "POST", "/v1/scores", keys)
            .await
            .status,
        200
    );
    assert_eq!(
        f.metric("gcache_frontend_token_misses_total", &[JOB_LABEL])
            .await,
        4.0
    );
    assert_eq!(
        resp.call(&format!("AUTH {JOB}")).await,
        ok(),
        "a second login is no new connection"
    );

    for login in ["AUTH", "HELLO 3 AUTH alias"] {
        let mut refused = f.connect().await;
        let reply = refused.call(&format!("{login} {JOB}")).await;
        reply.assert_error("TOOMANYCONNECTIONS too-many-connections:", "token \"job\"");
        refused.assert_closed().await;
    }
    let mut refused = Connection::open(f.http()).await.unwrap();
    assert_eq!(
        send(&mut refused, JOB, "GET", "/health", "").await.status,
        200
    );
    let response = send(&mut refused, JOB, "GET", "/v1/scores/key-12", "").await;
    response.assert_problem(429, "too-many-connections", &["job", "max_connections"]);
    assert_eq!(response.header("connection"), Some("close"));
    assert_usable(&mut f.log_in(APP).await).await;
    let refusals = f.metric(
        "gcache_frontend_token_refused_connections_total",
        &[JOB_LABEL],
    );
    assert_eq!(refusals.await, 3.0);

    until("top shows the token's connections", async || {
        let text = f.cluster.must(&["top", "--once", "--every", "1s"]).await;
        let is_row = |line: &str| line.split_whitespace().take(2).eq(["job", "2"]);
        text.lines().any(is_row).then_some(()).ok_or(text)
    })
    .await;
    drop((resp, http));
    f.until_metric("gcache_frontend_token_connections", &[JOB_LABEL], 0.0)
        .await;
    f.log_in(JOB).await;
}

async fn errors_of_key_commands_have_their_own_prefix(f: &Fixture) {
    let mut client = f.log_in(APP).await;
    for (command, prefix) in [
        ("GET typo:Tom", "NOSUCHGROUP no-such-group:"),
        ("GET broken:Tom", "BADSTATEMENT bad-statement:"),
        (
            "MGET scores:Tom small:big",
            "VALUETOOLARGE value-too-large:",
        ),
        ("EXISTS Tom", "BADKEY bad-key:"),
        ("DEL scores:Tom scores:", "BADKEY bad-key:"),
        (
            "DEL scores:1 scores:2 scores:3 scores:4",
            "BADBODY bad-body:",
        ),
        // Clients recognize these by their text.
        ("NOSUCH", "ERR unknown command"),
    ] {
        client.call(command).await.assert_error(prefix, "");
    }
}
