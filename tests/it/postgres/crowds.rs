//! Many long rows at once: memory stays within its limits, and other groups are unaffected.

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::fronted::{query, server};
use crate::harness::metrics::sum;
use crate::testkit::builder::Builder;
use crate::testkit::http::{ask_raw, request};

/// A row of this length for any key.
const ROW_BYTES: usize = 900_000;

/// The maximum resident memory of a process with a 64 MiB cache.
const RESIDENT_MAX: f64 = (200 << 20) as f64;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_requests_for_a_thousand_long_rows_leave_memory_and_other_groups_alone() {
    let (_folder, postgres) = server("", &[], None);
    let builder = Builder::new(3)
        .frontends(1)
        .origin(postgres.url())
        .set_nodes(&["node.memory=64MiB"])
        // On a busy machine, PostgreSQL needs more than the default timeouts to generate the rows.
        .set_nodes(&["origin.timeout=50s", "node.miss_queue_timeout=50s"])
        .set_frontends(&["frontend.deadline=1m"]);
    let grown = builder.start().await;
    let long = format!("SELECT k, repeat('v', {ROW_BYTES}) FROM unnest($1) k");
    let groups =
        query("long", "text", &long) + &query("short", "text", "SELECT k, k FROM unnest($1) k");
    grown.apply(&groups).await;

    let ask = async |request: usize| {
        let keys: Vec<_> = (0..1000).map(|key| format!("{request}-{key}")).collect();
        let body = json!({ "keys": keys }).to_string();
        let headers = [("content-type", "application/json")];
        let request = self::request("POST", "/v1/long", &headers, body.as_bytes());
        let answer = ask_raw(grown.http(0), &request).await;
        assert_eq!(answer.status, 200, "{}", answer.text());
        let mut answer = answer.json();
        let Value::Array(results) = answer["results"].take() else {
            panic!("there is a result for each key");
        };
        let count = |status: u64| results.iter().filter(|one| one["status"] == status).count();
        (count(200), count(413))
    };
    let both = async { tokio::join!(ask(0), ask(1)) };
    let others = async {
        let mut hits = 0;
        let began = Instant::now();
        loop {
            let answer = grown.get(0, &format!("/v1/short/{}", hits % 100)).await;
            assert_eq!(
                answer.status,
                200,
                "after {:?}: {answer:?}",
                began.elapsed()
            );
            hits += 1;
        }
    };
    let answered = tokio::select! {
        answered = both => answered,
        never = others => never,
    };
    // Each response has 16 MiB of values. The rest were not requested, or were discarded.
    assert_eq!(answered, ((18, 982), (18, 982)));
    let mut resident = Vec::new();
    let frontend = grown.frontend_admin(0);
    for admin in (0..3).map(|node| grown.node_admin(node)).chain([frontend]) {
        resident.push(sum(admin, "process_resident_memory_bytes", &[]).await);
    }
    let is_bounded = |bytes: &f64| *bytes > 0.0 && *bytes <= RESIDENT_MAX;
    assert!(resident.iter().all(is_bounded), "{resident:?}");
    let unreachable = [r#"reason="silent""#];
    let failed = sum(frontend, "gcache_pipeline_failed_calls_total", &unreachable).await;
    assert_eq!(failed, 0.0);
}

#[tokio::test]
async fn concurrent_values_whose_total_exceeds_max_unsent_are_served() {
    let (_folder, postgres) = server("", &[], None);
    let builder = Builder::new(1)
        .frontends(1)
        .origin(postgres.url())
        .set_nodes(&["node.memory=64MiB", "node.max_unsent=8MiB"])
        // On a busy machine, PostgreSQL needs more than the default five seconds to generate 96 MB.
        .set_nodes(&["origin.timeout=50s"])
        .set_frontends(&["frontend.deadline=1m"]);
    let grown = builder.start().await;
    let long = "SELECT k, repeat('v', 3000000) FROM unnest($1) k";
    let groups = query("long", "text", long) + "max_value_bytes = '4MiB'\n";
    grown.apply(&groups).await;
    let ask = async |key: usize| {
        let answer = grown.get(0, &format!("/v1/long/{key}")).await;
        (answer.status, answer.body.len())
    };
    let answers = futures_util::future::join_all((0..32).map(ask)).await;
    assert_eq!(answers, [(200, 3_000_000); 32]);
}
