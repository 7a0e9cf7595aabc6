//! An origin that fails, hangs or refuses connections, and what is still served.

use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

/// A group that the origin lacks.
pub(super) fn groups() -> String {
    group("lacking", "ttl = '60s'").replace("'rows'", "'nowhere'")
}

const TOM: &str = "/v1/scores/Tom";

#[tokio::test]
async fn a_failing_origin_is_503_and_the_error_is_cached_briefly() {
    let cluster = Builder::new(1)
        .frontends(2)
        .set(&["origin.memory_failure_ratio=1.0"])
        .serve()
        .await;
    let answer = get(cluster.http(0), TOM).await;
    answer.assert_problem(503, "origin-unavailable", &[]);
    assert_eq!(answer.header("retry-after"), Some("1"), "{answer:?}");
    let again = get(cluster.http(1), TOM).await;
    assert_eq!(again.status, 503, "{again:?}");
    assert_eq!(
        cluster.loaded_keys().await,
        1.0,
        "the second request did not reach the origin"
    );
}

#[tokio::test]
async fn an_origin_that_hangs_is_504_after_its_timeout() {
    let set = ["origin.memory_hang_ratio=1", "origin.timeout=200ms"];
    let cluster = Builder::new(1).frontends(1).set(&set).serve().await;
    let answer = get(cluster.http(0), TOM).await;
    answer.assert_problem(504, "origin-timeout", &[]);
    let timeouts = ["outcome=\"timeout\""];
    assert_eq!(
        cluster
            .node_sum("gcache_origin_loaded_keys_total", &timeouts)
            .await,
        1.0
    );
}

pub(super) async fn a_slow_origin_is_not_an_unreachable_owner(cluster: &Processes) {
    let answer = get(cluster.http(0), "/v1/slow/Tom").await;
    answer.assert_value("630");
    assert!(!answer.cache_status().contains("detail="), "{answer:?}");
    assert_eq!(cluster.loaded_in("slow").await, 1.0);
}

pub(super) async fn a_group_that_the_origin_lacks_is_502_and_the_others_are_served(
    cluster: &Processes,
) {
    let answer = get(cluster.http(0), "/v1/lacking/Tom").await;
    answer.assert_problem(502, "bad-statement", &[]);
    assert_eq!(get(cluster.http(0), TOM).await.text(), "630");
    let told = "lacking cannot be loaded: table \"nowhere\" does not exist";
    until(
        "the node reports the problem, and stays ready",
        async || {
            let said = get(cluster.node_admin(0), "/readyz?verbose").await;
            assert_eq!(said.status, 200);
            said.text().contains(told).then_some(()).ok_or(said.text())
        },
    )
    .await;
}

#[tokio::test]
async fn a_value_outlives_failures_of_its_origin() {
    // Half of the loads fail. Once there is a value, each refresh that fails falls back to it.
    let groups = group(
        "scores",
        "ttl = '10ms'\nstale_if_error = '1h'\nerror_ttl = '100ms'",
    );
    let set = ["origin.memory_failure_ratio=0.5"];
    let cluster = Builder::new(1)
        .frontends(1)
        .set(&set)
        .serve_groups(&groups)
        .await;
    let http = cluster.http(0);
    until("the first load succeeds", async || {
        let answer = get(http, TOM).await;
        if answer.status == 200 {
            Ok(())
        } else {
            Err(answer)
        }
    })
    .await;
    until("a refresh fails", async || {
        let answer = get(http, TOM).await;
        answer.assert_value("630");
        if answer.cache_status().ends_with("detail=stale-if-error") {
            Ok(())
        } else {
            Err(answer)
        }
    })
    .await;
}
