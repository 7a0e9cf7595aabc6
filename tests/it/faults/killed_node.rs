//! Killing a node under load fails no request, and the node is used again after its restart.

use tokio::task::JoinSet;

use crate::harness::layout::Layout;
use crate::harness::load::Load;
use crate::testkit::builder::Builder;
use crate::testkit::http::{Answer, get};
use crate::testkit::processes::Processes;
use crate::testkit::rows::{ROWS, value};
use crate::testkit::wait::{in_time, until};

/// The first row whose key this node owns.
async fn row_of(cluster: &Processes, node: usize) -> usize {
    let layout = Layout::current(cluster).await;
    let owned = |row: &usize| layout.owner("scores", &format!("key-{row}")) == node;
    (0..ROWS)
        .find(owned)
        .expect("every node owns some of a thousand keys")
}

async fn ask_for(cluster: &Processes, row: usize) -> Answer {
    get(cluster.http(0), &format!("/v1/scores/key-{row}")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_node_fails_no_request_and_is_used_again_after_its_restart() {
    const VICTIM: usize = 1;
    let mut cluster = Builder::new(3).frontends(2).serve().await;
    let load = Load::start(&cluster.all_http());
    load.go_on_for(2_000).await;
    assert!(cluster.calls(VICTIM).await > 0.0, "the victim is in use");
    cluster.kill(&[VICTIM]);
    // No request fails while it stays dead either.
    load.go_on_for(4_000).await;
    cluster.restart_node(VICTIM).await;
    cluster.reached(3).await;
    // After three seconds of downtime it has been failed over, and gets no request until it owns partitions again.
    cluster.until_at_rest().await;
    load.go_on_for(2_000).await;
    let report = load.stop().await;
    report.assert_none_failed();
    assert!(
        report.detailed("standby") > 0,
        "standbys served its keys: {report:#?}"
    );

    let calls = cluster.calls(VICTIM).await;
    assert!(calls > 0.0, "it was used again under load");
    cluster.until_at_rest().await;
    let row = row_of(&cluster, VICTIM).await;
    let before = cluster.calls(VICTIM).await;
    let answer = ask_for(&cluster, row).await;
    assert!(!answer.cache_status().contains("detail="), "{answer:?}");
    assert_eq!(cluster.calls(VICTIM).await, before + 1.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn none_of_the_many_requests_that_wait_for_a_killed_owner_fails() {
    const WAITING: usize = 500;
    // The owner's load must outlast the arrival of all requests, also on a busy machine.
    let set = [
        "origin.memory_latency=10s",
        "origin.timeout=25s",
        "frontend.deadline=1m",
    ];
    let mut cluster = Builder::new(3).frontends(1).set(&set).serve().await;
    let (http, row) = (cluster.http(0), row_of(&cluster, 0).await);
    let mut asking = JoinSet::new();
    for _ in 0..WAITING {
        asking.spawn(async move { get(http, &format!("/v1/scores/key-{row}")).await });
    }
    until("all of them wait for the owner", async || {
        let calls = cluster.calls(0).await;
        if calls == WAITING as f64 {
            Ok(())
        } else {
            Err(calls)
        }
    })
    .await;
    cluster.kill(&[0]);
    let answers = in_time("all of them complete", asking.join_all()).await;
    let failed: Vec<_> = answers
        .iter()
        .filter(|answer| answer.status != 200)
        .collect();
    assert!(
        failed.is_empty(),
        "{} of {WAITING} failed, such as {:?}",
        failed.len(),
        failed[0]
    );
    assert_eq!(
        cluster.loaded_keys().await,
        1.0,
        "the standby's load serves all of them"
    );
}

#[tokio::test]
async fn an_owner_known_to_be_dead_causes_no_second_attempt() {
    let set = [
        "frontend.retry_ratio=0.0",
        "frontend.retry_floor_per_second=0",
    ];
    let mut cluster = Builder::new(3).frontends(2).set(&set).serve().await;
    let row = row_of(&cluster, 0).await;
    cluster.kill(&[0]);
    cluster.reached(2).await;
    for _ in 0..100 {
        let answer = ask_for(&cluster, row).await;
        answer.assert_value(&value(row));
    }
}

#[tokio::test]
async fn the_standby_of_a_dead_owner_coalesces_loads_and_caches_them_briefly() {
    let mut cluster = Builder::new(3)
        .frontends(2)
        .set(&["origin.memory_latency=300ms"])
        .serve()
        .await;
    let row = row_of(&cluster, 0).await;
    cluster.kill(&[0]);
    cluster.reached(2).await;
    let (one, other) = tokio::join!(ask_for(&cluster, row), ask_for(&cluster, row));
    for answer in [&one, &other] {
        assert_eq!(answer.status, 200, "{answer:?}");
        assert!(
            answer.cache_status().ends_with("detail=standby"),
            "{answer:?}"
        );
    }
    let kept = ask_for(&cluster, row).await;
    assert!(kept.cache_status().contains("hit"), "{kept:?}");
    assert_eq!(cluster.loaded_keys().await, 1.0);
    // Two seconds after its load began, the entry is too old to substitute for the owner's.
    until("the standby's copy is loaded again", async || {
        let answer = ask_for(&cluster, row).await;
        if answer.cache_status().contains("fwd=") {
            Ok(())
        } else {
            Err(answer)
        }
    })
    .await;
    assert_eq!(cluster.loaded_keys().await, 2.0);
}
