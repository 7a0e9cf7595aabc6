//! SIGTERM: a process completes its in-flight requests, and promptly exits with status 0.

use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::Instant;

use crate::harness::load::Load;
use crate::testkit::address::is_free;
use crate::testkit::builder::Builder;
use crate::testkit::http::{Connection, get, try_ask};
use crate::testkit::wait::{in_time, until};

/// Less than the grace period of 10 s, even on an overloaded machine.
const ENDS_WITHIN: Duration = Duration::from_secs(8);

const TOM: &str = "/v1/scores/Tom";

#[tokio::test]
async fn a_frontend_that_is_stopped_completes_in_flight_requests_and_exits_0() {
    let set = ["origin.memory_latency=1s"];
    let mut cluster = Builder::new(3).frontends(1).set(&set).serve().await;
    let http = cluster.http(0);
    let mut idle = Connection::open(http).await.unwrap();
    assert_eq!(idle.ask("GET", "/livez").await.unwrap().status, 200);
    let asked = tokio::spawn(async move { try_ask(http, "GET", TOM).await });
    until("the load has begun", async || {
        let calls = cluster.node_sum("gcache_node_calls_total", &[]).await;
        if calls == 1.0 { Ok(()) } else { Err(calls) }
    })
    .await;
    let frontend = cluster.frontends.pop().unwrap();
    frontend.signal(Signal::SIGTERM);
    let answer = in_time("the in-flight request completes", asked)
        .await
        .unwrap();
    let answer = answer.expect("the in-flight request completes");
    answer.assert_value("630");
    let ended = frontend.ended().await;
    assert_eq!(
        (ended.code, ended.stdout.as_str()),
        (Some(0), ""),
        "{}",
        ended.stderr
    );
    assert!(is_free(http), "{http} is released");
    assert_eq!(
        idle.rest().await.unwrap(),
        b"",
        "the idle connection is closed"
    );
}

#[tokio::test]
async fn an_idle_process_exits_immediately() {
    let mut cluster = Builder::new(3).frontends(1).serve().await;
    get(cluster.http(0), TOM).await;
    for process in [
        cluster.nodes[0].take().expect("the process is running"),
        cluster.frontends.remove(0),
    ] {
        let told = Instant::now();
        process.signal(Signal::SIGTERM);
        let ended = process.ended().await;
        assert_eq!(ended.code, Some(0), "{}", ended.stderr);
        assert!(
            told.elapsed() < ENDS_WITHIN,
            "{:?}: {}",
            told.elapsed(),
            ended.stderr
        );
        assert!(ended.stderr.contains("stopped"), "{}", ended.stderr);
    }
}

#[tokio::test]
async fn unfinished_work_is_aborted_after_the_grace_period() {
    let set = [
        "origin.memory_hang_ratio=1",
        "origin.timeout=5m",
        "process.shutdown_grace=300ms",
    ];
    let mut cluster = Builder::new(1).frontends(1).set(&set).serve().await;
    let mut waiting = Connection::open(cluster.http(0)).await.unwrap();
    waiting
        .send(b"GET /v1/scores/Tom HTTP/1.1\r\nhost: localhost\r\n\r\n")
        .await
        .unwrap();
    until("the load has begun", async || {
        let calls = cluster.calls(0).await;
        if calls == 1.0 { Ok(()) } else { Err(calls) }
    })
    .await;
    for process in [
        cluster.frontends.remove(0),
        cluster.nodes[0].take().expect("the process is running"),
    ] {
        let told = Instant::now();
        process.signal(Signal::SIGTERM);
        let ended = process.ended().await;
        assert_eq!(ended.code, Some(0), "{}", ended.stderr);
        assert!(
            told.elapsed() < ENDS_WITHIN,
            "{:?}: {}",
            told.elapsed(),
            ended.stderr
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_a_node_under_load_fails_no_request() {
    let mut cluster = Builder::new(3).frontends(2).serve().await;
    let load = Load::start(&cluster.all_http());
    load.go_on_for(2_000).await;
    let node = cluster.nodes[0].take().expect("the process is running");
    node.signal(Signal::SIGTERM);
    let ended = node.ended().await;
    load.go_on_for(2_000).await;
    let report = load.stop().await;
    report.assert_none_failed();
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
}
