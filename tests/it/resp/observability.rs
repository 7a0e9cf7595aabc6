//! Metrics, the access log and traces of RESP commands.

use serde_json::{Value, json};

use super::fixture::{Fixture, RESP};
use crate::harness::collector::{Collector, Got, trees};
use crate::testkit::http::get;
use crate::testkit::metrics::sum;
use crate::testkit::resp::{Client, encode};
use crate::testkit::wait::until;

#[tokio::test]
async fn commands_are_counted_logged_and_traced() {
    let collector = Collector::start().await;
    let mut f = Fixture::memory(&[&collector.setting(), "process.log_format=json"]).await;
    f.add_frontend(&[]).await;
    commands_are_counted_apart_from_http_requests(&f).await;
    f.add_frontend(&["frontend.access_log=all"]).await;
    the_access_log_has_no_keys_or_values(&f).await;
    f.add_frontend(&[
        "frontend.access_log=errors",
        "frontend.access_log_keys=true",
    ])
    .await;
    logged_keys_are_escaped(&f).await;

    f.cluster.set_frontends.clear();
    f.cluster.front();
    f.cluster.ready(3).await;
    assert!(Client::open(f.cluster.resp(3)).await.is_err());
    let metrics = get(f.admin(), "/metrics").await.text();
    assert!(!metrics.contains(RESP), "{metrics}");

    f.add_frontend(&["trace.sample_ratio=1.0"]).await;
    a_trace_leads_from_the_command_to_the_load(&f, &collector).await;
}

async fn commands_are_counted_apart_from_http_requests(f: &Fixture) {
    let mut client = f.connect().await;
    for (command, op, outcome, class) in [
        ("GET scores:Tom", "get", "miss", "2xx"),
        ("GET scores:Tom", "get", "hit", "2xx"),
        ("GCACHE.GET scores:Tom", "get", "hit", "2xx"),
        ("TTL scores:Tom", "get", "hit", "2xx"),
        ("GET scores:none", "get", "miss", "4xx"),
        ("GET typo:Tom", "get", "refused", "4xx"),
        ("GET broken:Tom", "get", "failed", "5xx"),
        ("MGET scores:Tom scores:none", "get_many", "ok", "2xx"),
        ("EXISTS scores:Tom", "get_many", "ok", "2xx"),
        ("DEL scores:Tom", "delete", "ok", "2xx"),
        ("GCACHE.EXPIRE scores:Tom", "expire", "ok", "2xx"),
        ("UNLINK scores:Tom others:Tom", "delete_many", "ok", "2xx"),
        ("PING", "other", "ok", "2xx"),
        ("SET scores:Tom 1", "other", "refused", "4xx"),
    ] {
        let (op, outcome) = (format!("op=\"{op}\""), format!("outcome=\"{outcome}\""));
        let class = format!("class=\"{class}\"");
        let counts = async || {
            let histogram = "gcache_frontend_request_seconds_count";
            let timed = f.metric(histogram, &[RESP, &op, &outcome]).await;
            let name = "gcache_frontend_requests_total";
            (timed, f.metric(name, &[RESP, &class]).await)
        };
        let (timed, requests) = counts().await;
        client.call(command).await;
        assert_eq!(counts().await, (timed + 1.0, requests + 1.0), "{command}");
    }
    let sent = async || f.metric("gcache_frontend_sent_bytes_total", &[RESP]).await;
    let before = sent().await;
    client.call("GET others:medium").await;
    let bytes = sent().await - before;
    assert!((400.0..=408.0).contains(&bytes), "{bytes}");
    let name = "gcache_frontend_group_request_seconds_count";
    assert_eq!(f.metric(name, &[RESP, "group=\"others\""]).await, 1.0);

    // HTTP series have no `protocol` label, as in earlier releases.
    get(f.http(), "/v1/scores/Tom").await.assert_value("630");
    let metrics = get(f.admin(), "/metrics").await.text();
    let series = metrics
        .lines()
        .filter(|line| line.starts_with("gcache_frontend_requests_total{"));
    let http: Vec<_> = series.filter(|line| !line.contains("protocol=")).collect();
    let name = "gcache_frontend_requests_total";
    assert_eq!(sum(&http.join("\n"), name, &[]), 1.0, "{http:#?}");
    f.until_metric("gcache_frontend_connections", &[RESP], 1.0)
        .await;
    drop(client);
    f.until_metric("gcache_frontend_connections", &[], 0.0)
        .await;
}

/// Waits for exactly `count` lines in the access log.
async fn access_log(f: &Fixture, count: usize) -> Vec<Value> {
    until(&format!("the access log has {count} lines"), async || {
        let log = f.frontend().stderr();
        let lines = log
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let lines: Vec<_> = lines.filter(|line| line["protocol"] == "resp").collect();
        (lines.len() == count).then_some(lines).ok_or(log)
    })
    .await
}

async fn the_access_log_has_no_keys_or_values(f: &Fixture) {
    let mut client = f.connect().await;
    let commands = [
        ("GET scores:key-17", json!(["GET", 200])),
        ("get scores:key-none", json!(["GET", 404])),
        ("MGET scores:key-17 others:key-17", json!(["MGET", 200])),
        ("DEL key-17", json!(["DEL", 400])),
    ];
    for (command, _) in &commands {
        client.call(command).await;
    }
    let lines = access_log(f, commands.len()).await;
    for (line, (_, expected)) in lines.iter().zip(&commands) {
        assert_eq!(json!([line["method"], line["status"]]), *expected, "{line}");
        assert!(
            line["client"].as_str().unwrap().starts_with("127."),
            "{line}"
        );
        assert!(
            line["ms"].is_number() && line["bytes"].is_number(),
            "{line}"
        );
    }
    let first = lines[0].to_string();
    assert!(
        first.contains("scores") && first.contains("fwd=miss"),
        "{first}"
    );
    client.call("key-17 value-17").await;
    access_log(f, commands.len() + 1).await;
    let log = f.frontend().stderr();
    assert!(!log.contains("key-") && !log.contains("value-"), "{log}");
}

async fn logged_keys_are_escaped(f: &Fixture) {
    let mut client = f.connect().await;
    client
        .pipeline(&["GET scores:Tom", "GET scores:none", "PING"])
        .await;
    client
        .send(&encode(&["GET", "broken:first\n\x1b[2Jlast"]))
        .await;
    client
        .reply()
        .await
        .assert_error("BADSTATEMENT bad-statement:", "");
    let line = access_log(f, 1).await.remove(0);
    assert_eq!(line["status"], 502, "{line}");
    let mut fields = line.as_object().unwrap().values().filter_map(Value::as_str);
    let key = fields.find(|text| text.contains("first") && text.contains("last"));
    assert!(
        key.is_some_and(|key| !key.contains(char::is_control)),
        "{line}"
    );
}

async fn a_trace_leads_from_the_command_to_the_load(f: &Fixture, collector: &Collector) {
    f.connect().await.call("GET lazy:key-900").await;
    let spans = until("a load has the command as its root span", async || {
        let spans = collector.spans();
        let parent = |child: &&Got| {
            spans
                .iter()
                .find(|it| it.span.span_id == child.span.parent_span_id)
        };
        let is_traced = spans
            .iter()
            .filter(|it| it.span.name == "load")
            .any(|load| {
                let root = std::iter::successors(Some(load), parent).last().unwrap();
                let is_command = root.span.name.contains("GET") && !root.span.name.contains("/v1/");
                is_command && root.service == "gcache-frontend"
            });
        let trees = trees(&spans);
        if is_traced { Ok(trees) } else { Err(trees) }
    })
    .await;
    assert!(!spans.contains("key-900"), "{spans}");
}
