//! A group whose origin hangs under many callers: they are refused promptly, and callers of other groups are
//! unaffected.

use serde_json::json;
use tokio::task::JoinHandle;

use crate::harness::fronted::{Fronted, path, query, table};
use crate::harness::metrics;
use crate::testkit::http::{Answer, Connection, ask_raw, request};
use crate::testkit::wait::until;

/// Keys listed in `hangs` take longer than any caller waits.
const ROWS: &str = "create table rows (k text primary key, v text); \
    insert into rows select 'key-' || n, 'value-' || n from generate_series(0, 999) n; \
    insert into rows select 'slow-' || n, 'late' from generate_series(0, 999) n; \
    create table hangs (k text primary key); \
    insert into hangs select 'slow-' || n from generate_series(0, 999) n;";

/// A call to the origin outlasts every test here.
const HANGS: &str = "origin.timeout=1m";

/// The groups `slow`, which hangs for the listed keys, and `rows`.
fn groups() -> String {
    let nap = "SELECT k, CASE WHEN EXISTS (SELECT FROM hangs h WHERE h.k = r.k) \
        THEN (SELECT pg_sleep(60))::text ELSE '' END || v FROM rows r WHERE k = ANY($1)";
    let stale = "stale = '1h'\nstale_if_error = '1h'\n";
    let slow = query("slow", "text", nap).replace("ttl = '60s'", "ttl = '10ms'");
    slow + stale + &table("rows", "rows", "k", "v")
}

async fn start(set: &[&str]) -> Fronted {
    let fronted = Fronted::start(ROWS, &groups(), &[&[HANGS], set].concat()).await;
    assert_eq!(fronted.get("rows", "key-0").await.text(), "value-0");
    fronted
}

/// Requests many keys that hang, in the background.
fn flood(fronted: &Fronted, keys: std::ops::Range<usize>) -> JoinHandle<Answer> {
    let keys: Vec<_> = keys.map(|number| format!("slow-{number}")).collect();
    let body = json!({ "keys": keys }).to_string();
    let request = request("POST", "/v1/slow", &[], body.as_bytes());
    let http = fronted.dev.http;
    tokio::spawn(async move { ask_raw(http, &request).await })
}

/// Waits until the metric shows that this limit has refused `count` calls of the slow group.
async fn refused(fronted: &Fronted, metric: &str, limit: &str, count: f64) {
    until(&format!("{metric}: {limit} refuses {count}"), async || {
        let labels = ["group=\"slow\"", &format!("limit=\"{limit}\"")];
        let seen = metrics::sum(fronted.dev.admin, metric, &labels).await;
        if seen >= count { Ok(()) } else { Err(seen) }
    })
    .await;
}

/// Requests cached and uncached keys of the other group.
async fn others_notice_nothing(fronted: &Fronted) {
    for row in 1..50 {
        let hit = fronted.get("rows", "key-0").await;
        hit.assert_value("value-0");
        assert!(hit.cache_status().contains("gcache; hit"), "{hit:?}");
        let miss = fronted.get("rows", &format!("key-{row}")).await;
        assert_eq!((miss.status, miss.text()), (200, format!("value-{row}")));
    }
}

fn assert_overloaded(answer: &Answer, why: &str) {
    answer.assert_problem(503, "overloaded", &[why]);
    let wait = answer.header("retry-after").map(str::parse::<u64>);
    assert!(matches!(wait, Some(Ok(1..=30))), "{answer:?}");
}

#[tokio::test]
async fn a_group_that_hangs_does_not_take_the_pipeline_slots_of_others() {
    let fronted = start(&["pipeline.max_in_flight=64", "node.miss_queue_timeout=1m"]).await;
    let flood = flood(&fronted, 0..500);
    let metric = "gcache_frontend_refused_calls_total";
    // Of 64 slots, one group leaves as many free as it takes.
    refused(&fronted, metric, "max_in_flight", 468.0).await;
    others_notice_nothing(&fronted).await;
    flood.abort();
}

#[tokio::test]
async fn a_frontend_refuses_requests_beyond_its_slots_for_a_group() {
    let fronted = start(&["frontend.max_waiting_per_group=2"]).await;
    let requests = ["slow-0", "slow-1", "slow-2"].map(|key| fronted.spawn_get("slow", key));
    let metric = "gcache_frontend_refused_calls_total";
    refused(&fronted, metric, "max_waiting_per_group", 1.0).await;
    let answer = fronted.get("slow", "slow-3").await;
    assert_overloaded(&answer, "frontend.max_waiting_per_group reached");
    others_notice_nothing(&fronted).await;
    for request in requests {
        request.abort();
    }
}

#[tokio::test]
async fn abandoned_calls_take_only_the_slots_of_their_own_group() {
    let set = [
        "pipeline.max_in_flight_per_group=6",
        "node.miss_queue_timeout=1m",
    ];
    let fronted = start(&set).await;
    let metric = "gcache_node_refused_calls_total";
    let mut number = 0;
    // The frontend forgets a disconnected caller, but the node keeps waiting for its load.
    until("the node has no slot left for the group", async || {
        number += 1;
        let mut connection = Connection::open(fronted.dev.http).await.unwrap();
        let path = path("slow", &format!("slow-{number}"));
        connection
            .send(&request("GET", &path, &[], b""))
            .await
            .unwrap();
        let seen = metrics::sum(
            fronted.dev.admin,
            metric,
            &["limit=\"max_in_flight_per_group\""],
        )
        .await;
        if seen > 0.0 { Ok(()) } else { Err(seen) }
    })
    .await;
    others_notice_nothing(&fronted).await;
}

#[tokio::test]
async fn a_miss_that_queues_for_too_long_fails_before_its_deadline() {
    let set = [
        "origin.max_concurrent_loads=1",
        "node.miss_queue_timeout=200ms",
    ];
    let fronted = start(&set).await;
    let first = fronted.spawn_get("slow", "slow-0");
    until("the first waits for the origin", async || {
        let flights = fronted.dev.sum("gcache_cache_flights").await;
        if flights >= 1.0 { Ok(()) } else { Err(flights) }
    })
    .await;
    let second = fronted.get("slow", "slow-1").await;
    assert_overloaded(&second, "timed out in the group's load queue");
    let metric = "gcache_origin_refused_keys_total";
    refused(&fronted, metric, "miss_queue_timeout", 1.0).await;
    assert_eq!(fronted.dev.sum("gcache_origin_queued_keys").await, 0.0);
    first.abort();
}

#[tokio::test]
async fn hanging_refreshes_leave_slots_for_misses_and_are_dropped_first() {
    let set = [
        "origin.max_concurrent_loads=1",
        "origin.max_concurrent_refreshes=1",
        "node.refresh_queue=1",
        "node.miss_queue_timeout=1m",
    ];
    let fronted = start(&set).await;
    let stale = ["key-0", "key-1", "key-2", "key-3"];
    for key in stale {
        assert_eq!(fronted.get("slow", key).await.status, 200);
    }
    fronted
        .postgres
        .sql("insert into hangs select unnest(array['key-0', 'key-1', 'key-2', 'key-3'])");
    let metric = "gcache_origin_refused_keys_total";
    until(
        "a refresh hangs, one queues and others are dropped",
        async || {
            for key in stale {
                let answer = fronted.get("slow", key).await;
                assert_eq!(
                    answer.status, 200,
                    "readers of stale values wait for nothing"
                );
            }
            let labels = ["group=\"slow\"", "limit=\"refresh_queue\""];
            let seen = metrics::sum(fronted.dev.admin, metric, &labels).await;
            if seen > 2.0 { Ok(()) } else { Err(seen) }
        },
    )
    .await;
    for row in 10..30 {
        let miss = fronted.get("slow", &format!("key-{row}")).await;
        assert_eq!((miss.status, miss.text()), (200, format!("value-{row}")));
        assert!(miss.cache_status().contains("fwd=miss"), "{miss:?}");
    }
}
