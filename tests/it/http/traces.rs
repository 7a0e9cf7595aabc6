//! Request traces, and the log lines that refer to them.

use serde_json::Value;
use tokio::task::JoinSet;

use crate::harness::collector::{Collector, Got, hex, trees};
use crate::harness::dev::Dev;
use crate::testkit::http::{ask_raw, request};
use crate::testkit::wait::{in_time, until};

const CALLERS: usize = 8;

/// The trace of the first caller, which requests sampling.
const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const SPAN: &str = "00f067aa0ba902b7";

#[tokio::test]
async fn a_stampede_is_one_load_in_one_trace_to_which_all_others_link() {
    let collector = Collector::start().await;
    let dev = Dev::start(&[
        "--set",
        &collector.setting(),
        "--set",
        "trace.sample_ratio=1.0",
        "--set",
        "origin.memory_latency=500ms",
    ])
    .await;
    let mut asking = JoinSet::new();
    for caller in 0..CALLERS {
        let traceparent = format!("00-{TRACE}-{SPAN}-01");
        let headers = [("traceparent", traceparent.as_str())];
        let headers = if caller == 0 { &headers[..] } else { &[] };
        let request = request("GET", "/v1/scores/Tom", headers, b"");
        let http = dev.http;
        asking.spawn(async move { ask_raw(http, &request).await });
    }
    let answers = in_time("all callers get a response", asking.join_all()).await;
    assert!(answers.iter().all(|answer| answer.text() == "630"));
    let named = |spans: &[Got], name: &str| -> Vec<Got> {
        let spans = spans.iter().filter(|got| got.span.name == name);
        spans.cloned().collect()
    };
    let spans = until("all spans have arrived", async || {
        let spans = collector.spans();
        let roots = named(&spans, "GET /v1/{group}/{key}").len();
        let at_nodes = named(&spans, "look up").len();
        let all = (roots, at_nodes) == (CALLERS, CALLERS) && !named(&spans, "load").is_empty();
        all.then_some(spans).ok_or(roots)
    })
    .await;
    println!("{}", trees(&spans));

    let [load] = &named(&spans, "load")[..] else {
        panic!("one load: {spans:?}")
    };
    let [query] = &named(&spans, "SELECT")[..] else {
        panic!("one query: {spans:?}")
    };
    assert_eq!(query.span.parent_span_id, load.span.span_id);
    let parent = |of: &Got| -> Got {
        let parent = &of.span.parent_span_id;
        let found = spans.iter().find(|got| got.span.span_id == *parent);
        found.expect("its parent was sent, too").clone()
    };
    let look_up = parent(load);
    let ask = parent(&look_up);
    let root = parent(&ask);
    assert_eq!(
        [&*look_up.service, &*ask.service],
        ["gcache-node", "gcache-frontend"]
    );
    assert_eq!(root.span.name, "GET /v1/{group}/{key}");
    assert_eq!(root.span.trace_id, query.span.trace_id);
    let waiting = named(&spans, "look up");
    let waiting: Vec<_> = waiting
        .iter()
        .filter(|got| got.span.span_id != look_up.span.span_id)
        .collect();
    assert_eq!(waiting.len(), CALLERS - 1);
    for got in waiting {
        let [link] = &got.span.links[..] else {
            panic!("it waited for the load: {got:?}")
        };
        assert_eq!(link.span_id, load.span.span_id);
    }
    let roots = named(&spans, "GET /v1/{group}/{key}");
    let mut own = roots.iter().filter(|got| hex(&got.span.trace_id) == TRACE);
    let own = own.next().expect("the caller's trace is continued");
    assert_eq!(hex(&own.span.parent_span_id), SPAN);
}

#[tokio::test]
async fn a_traced_request_that_fails_is_in_the_log_whose_lines_are_json() {
    let collector = Collector::start().await;
    let dev = Dev::start(&[
        "--nodes",
        "1",
        "--set",
        &collector.setting(),
        "--set",
        "process.log_format=json",
        "--set",
        "origin.memory_failure_ratio=1.0",
    ])
    .await;
    let traceparent = format!("00-{TRACE}-{SPAN}-01");
    let headers = [("traceparent", traceparent.as_str())];
    let answer = ask_raw(dev.http, &request("GET", "/v1/scores/Tom", &headers, b"")).await;
    assert!(answer.status >= 500, "{answer:?}");
    let lines: Vec<Value> = until("the log names the trace", async || {
        let log = dev.process.stderr();
        let lines: Result<Vec<Value>, _> = log.lines().map(serde_json::from_str).collect();
        let lines = lines.map_err(|error| format!("{error}: {log}"))?;
        let traced = lines.iter().filter(|line| line["trace_id"] == TRACE);
        (traced.count() == 2).then_some(lines).ok_or(log)
    })
    .await;
    for line in &lines {
        for field in ["timestamp", "level", "message"] {
            assert!(line[field].is_string(), "{field} of {line}");
        }
    }
    let has = |message: &str| lines.iter().any(|line| line["message"] == message);
    assert!(has("request failed") && has("load failed"), "{lines:?}");
}
