//! Tokens and other request preliminaries: hosts, query strings, `Cache-Control`, request ids and the access log.

use std::time::Duration;

use nix::sys::signal::Signal::SIGTERM;
use tokio::time::Instant;

use crate::harness::control::logs;
use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::http::{Answer, Connection, ask_raw, get, request};
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

const APP: &str = "app-0123456789abcdef";
const OPS: &str = "ops-0123456789abcdef";

/// One node, and a frontend with more settings.
async fn fronted(groups: &str, set: &[&str]) -> Processes {
    let mut grown = Builder::new(1).build();
    grown.write("groups.toml", groups);
    grown.write("ops.txt", OPS);
    grown.set_frontends = set.iter().map(|set| (*set).to_owned()).collect();
    grown.run(0);
    grown.front();
    grown.complete(1).await;
    grown.json(&["group", "apply", "groups.toml"]).await;
    grown.ready(0).await;
    until("the frontend has the groups", async || {
        let answer = get(grown.http(0), "/v1/scores").await;
        (answer.status == 405).then_some(()).ok_or(answer)
    })
    .await;
    grown
}

async fn ask(grown: &Processes, method: &str, path: &str, headers: &[(&str, &str)]) -> Answer {
    let body = match method {
        "POST" => &br#"{"keys": ["key-1", "key-2"]}"#[..],
        _ => b"",
    };
    ask_raw(grown.http(0), &request(method, path, headers, body)).await
}

#[tokio::test]
async fn a_request_is_authorized_by_the_token_that_it_needs() {
    let tokens = "frontend.tokens=name=app;env=APP;scopes=read;groups=scores name=ops;file=ops.txt";
    let both = group("scores", "ttl = '60s'") + &group("others", "ttl = '60s'");
    let mut grown = Builder::new(1).build();
    grown.write("ops.txt", OPS);
    grown.write("groups.toml", &both);
    grown.set_frontends = vec![tokens.into(), "frontend.access=all".into()];
    grown.env_frontends = vec![("APP", APP)];
    grown.run(0);
    grown.front();
    grown.complete(1).await;
    grown.json(&["group", "apply", "groups.toml"]).await;
    grown.ready(0).await;
    let bearer = |token: &str| format!("Bearer {token}");
    let (app, ops) = (bearer(APP), bearer(OPS));
    until("the frontend has the groups", async || {
        let answer = ask(
            &grown,
            "GET",
            "/v1/others/key-1",
            &[("Authorization", &ops)],
        )
        .await;
        (answer.status == 200).then_some(()).ok_or(answer)
    })
    .await;
    for (method, path, token, status, problem) in [
        ("GET", "/v1/scores/key-1", Some(app.as_str()), 200, ""),
        ("POST", "/v1/scores", Some(&app), 200, ""),
        ("GET", "/v1/others/key-1", Some(&app), 403, "not-allowed"),
        ("DELETE", "/v1/scores/key-1", Some(&app), 403, "not-allowed"),
        ("POST", "/v1/scores/delete", Some(&app), 403, "not-allowed"),
        ("DELETE", "/v1/scores/key-1", Some(&ops), 204, ""),
        ("GET", "/v1/scores/key-1", None, 401, "no-token"),
        (
            "GET",
            "/v1/scores/key-1",
            Some("Basic dTpw"),
            401,
            "no-token",
        ),
        (
            "GET",
            "/v1/scores/key-1",
            Some("Bearer nobody-knows-this-one"),
            401,
            "bad-token",
        ),
        // A client without a token cannot discover which groups exist.
        ("GET", "/v1/nowhere/key-1", None, 401, "no-token"),
        ("GET", "/health", None, 200, ""),
        ("GET", "/openapi.json", None, 200, ""),
    ] {
        let headers: Vec<_> = token
            .iter()
            .map(|token| ("Authorization", *token))
            .collect();
        let answer = ask(&grown, method, path, &headers).await;
        assert_eq!(
            answer.status,
            status,
            "{method} {path} {token:?}: {}",
            answer.text()
        );
        if !problem.is_empty() {
            assert!(answer.problem().ends_with(problem), "{}", answer.text());
            let challenge = answer
                .header("www-authenticate")
                .expect("the response has a challenge");
            assert!(challenge.starts_with("Bearer "), "{challenge}");
        }
    }
    let admin = grown.frontend_admin(0);
    let name = "gcache_frontend_refused_token_requests_total";
    for (reason, count) in [
        ("missing", 2.0),
        ("scheme", 1.0),
        ("unknown", 1.0),
        ("scope", 2.0),
        ("group", 1.0),
    ] {
        let counted = metrics::sum(admin, name, &[&format!("reason=\"{reason}\"")]).await;
        assert!(
            (counted - count).abs() < f64::EPSILON,
            "{reason}: {counted}"
        );
    }
    // A new token in the file replaces the old one, which is revoked.
    let next = "next-0123456789abcdef";
    grown.write("ops.txt", next);
    logs(&grown.frontends[0], "tokens reloaded").await;
    let old = ask(
        &grown,
        "GET",
        "/v1/scores/key-1",
        &[("Authorization", &ops)],
    )
    .await;
    assert_eq!(old.status, 401);
    let new = ask(
        &grown,
        "GET",
        "/v1/scores/key-1",
        &[("Authorization", &bearer(next))],
    )
    .await;
    assert_eq!(new.status, 200);
}

#[tokio::test]
async fn uncacheable_responses_are_marked_and_clients_may_send_cache_directives() {
    let groups = group("scores", "ttl = '60s'") + &group("slow", "ttl = '60s'\nmax_age = '10s'");
    let grown = fronted(&groups, &[]).await;
    let cached = |answer: &Answer| answer.header("cache-control").map(str::to_owned);
    let only = [("Cache-Control", "only-if-cached")];
    let absent = ask(&grown, "GET", "/v1/scores/key-1", &only).await;
    absent.assert_problem(504, "not-cached", &[]);
    let first = grown.get(0, "/v1/scores/key-1").await;
    assert_eq!(cached(&first).as_deref(), Some("no-cache"));
    let there = ask(&grown, "GET", "/v1/scores/key-1", &only).await;
    assert!(there.cache_status().contains("hit"), "{there:?}");
    let anew = ask(
        &grown,
        "GET",
        "/v1/scores/key-1",
        &[("Cache-Control", "no-cache")],
    )
    .await;
    assert!(anew.cache_status().contains("fwd=miss"), "{anew:?}");
    let slow = grown.get(0, "/v1/slow/key-1").await;
    assert_eq!(cached(&slow).as_deref(), Some("public, max-age=10"));
    for path in ["/v1/scores/nobody", "/v1/nowhere/x", "/health", "/nowhere"] {
        let answer = grown.get(0, path).await;
        assert_eq!(cached(&answer).as_deref(), Some("no-store"), "{path}");
    }
    for (method, path) in [
        ("GET", "/v1/scores/http://x/?q=1"),
        ("GET", "/v1/scores/key-1?"),
        ("DELETE", "/v1/scores/key-1?q"),
        ("POST", "/v1/scores?q"),
    ] {
        let answer = ask(&grown, method, path, &[]).await;
        answer.assert_problem(400, "bad-query", &["%3F"]);
    }
    for path in ["/v1/scores/key-1?expire=", "/v1/scores/key-1?expire"] {
        assert_eq!(ask(&grown, "DELETE", path, &[]).await.status, 204, "{path}");
    }
    let verbose = grown.get(0, "/health?verbose=1").await;
    assert!(verbose.text().contains("[+]"), "{}", verbose.text());
    for hosts in ["", "Host: a\r\nHost: b\r\n", "Host: a/b\r\n"] {
        let head = format!("GET /v1/scores/key-1 HTTP/1.1\r\n{hosts}Connection: close\r\n\r\n");
        let answer = ask_raw(grown.http(0), head.as_bytes()).await;
        answer.assert_problem(400, "bad-host", &[]);
    }
    // Requests that the HTTP library rejects are counted too.
    let admin = grown.frontend_admin(0);
    let refused =
        async || metrics::sum(admin, "gcache_frontend_requests_total", &["class=\"4xx\""]).await;
    let before = refused().await;
    let answer = ask_raw(grown.http(0), b"GET / HTTP/1.1\r\nno colon\r\n\r\n").await;
    assert_eq!(answer.status, 400);
    until("the rejection is counted", async || {
        let now = refused().await;
        (now > before).then_some(()).ok_or(now)
    })
    .await;
}

#[tokio::test]
async fn many_keys_are_deleted_at_once_each_with_its_result() {
    let grown = fronted(&group("scores", "ttl = '60s'"), &[]).await;
    let post = async |path: &str, body: &str| {
        ask_raw(grown.http(0), &request("POST", path, &[], body.as_bytes())).await
    };
    let body = r#"{"keys": ["key-1", 7, ""], "keys_base64": ["a2V5LTI="]}"#;
    let values = post("/v1/scores", body).await.json();
    let statuses = |answer: &serde_json::Value| {
        let results = answer["results"].as_array().expect("results").iter();
        results
            .map(|one| one["status"].as_u64().expect("a status"))
            .collect::<Vec<_>>()
    };
    assert_eq!(statuses(&values), [200, 404, 400, 200], "{values}");
    assert_eq!(values["results"][1]["key"], 7);
    assert_eq!(values["results"][3]["key_base64"], "a2V5LTI=");
    let deleted = post("/v1/scores/delete", body).await.json();
    assert_eq!(statuses(&deleted), [204, 204, 400, 204], "{deleted}");
    let again = grown.get(0, "/v1/scores/key-1").await;
    assert!(again.cache_status().contains("fwd=miss"), "{again:?}");
    let expired = post("/v1/scores/delete?expire", body).await;
    assert_eq!(expired.status, 200);
}

#[tokio::test]
async fn the_access_log_omits_values_and_keys_and_responses_carry_a_request_id() {
    let set = ["frontend.access_log=all", "process.log_format=json"];
    let grown = fronted(&group("scores", "ttl = '60s'"), &set).await;
    let headers = [
        ("X-Request-Id", "mine"),
        ("X-Amzn-Trace-Id", "Root=1-2-3"),
        ("X-Forwarded-For", "10.9.8.7"),
    ];
    let answer = ask(&grown, "GET", "/v1/scores/key-17", &headers).await;
    assert_eq!(answer.header("x-request-id"), Some("mine"));
    let log = &grown.frontends[0];
    logs(log, "Root=1-2-3").await;
    let line = log.stderr();
    let line = line
        .lines()
        .find(|line| line.contains("Root=1-2-3"))
        .expect("it is there");
    for part in [
        "\"mine\"",
        "10.9.8.7",
        "/v1/scores/{key}",
        "\"status\":200",
        "fwd=miss",
        "127.",
    ] {
        assert!(line.contains(part), "{part} in {line}");
    }
    assert!(
        !line.contains("key-17") && !line.contains(&answer.text()),
        "{line}"
    );
    let made = grown.get(0, "/v1/scores/key-17").await;
    assert_eq!(made.header("x-request-id").map(str::len), Some(32));
}

#[tokio::test]
async fn a_stopped_frontend_keeps_serving_until_load_balancers_notice() {
    let mut grown = fronted(
        &group("scores", "ttl = '60s'"),
        &["frontend.drain_delay=2s"],
    )
    .await;
    let http = grown.http(0);
    let mut kept = Connection::open(http).await.unwrap();
    assert_eq!(
        kept.ask("GET", "/v1/scores/key-1").await.unwrap().status,
        200
    );
    let began = Instant::now();
    grown.frontends[0].signal(SIGTERM);
    until("it is unready", async || {
        let answer = get(http, "/health").await;
        (answer.status == 503).then_some(()).ok_or(answer)
    })
    .await;
    // A load balancer's keep-alive connection still gets a response, which tells it to close.
    let last = kept.ask("GET", "/v1/scores/key-1").await.unwrap();
    assert_eq!(
        (last.status, last.header("connection")),
        (200, Some("close"))
    );
    assert_eq!(get(http, "/v1/scores/key-2").await.status, 200);
    until("the process has exited", async || {
        grown.frontends[0]
            .status()
            .map(|_| ())
            .ok_or("the process is running")
    })
    .await;
    assert!(began.elapsed() >= Duration::from_secs(2));
}

#[tokio::test]
async fn health_checks_succeed_while_all_connections_are_taken() {
    let grown = fronted(
        &group("scores", "ttl = '60s'"),
        &["frontend.max_connections=4"],
    )
    .await;
    let http = grown.http(0);
    let mut taken = Vec::new();
    for _ in 0..4 {
        let mut connection = Connection::open(http).await.unwrap();
        assert_eq!(
            connection
                .ask("GET", "/v1/scores/key-1")
                .await
                .unwrap()
                .status,
            200
        );
        taken.push(connection);
    }
    assert_eq!(get(http, "/health").await.status, 200);
    // Other requests wait for a connection slot.
    let waiting = tokio::spawn(async move { get(http, "/v1/scores/key-1").await });
    assert_eq!(get(http, "/health").await.status, 200);
    assert!(!waiting.is_finished());
    drop(taken);
    assert_eq!(waiting.await.unwrap().status, 200);
}
