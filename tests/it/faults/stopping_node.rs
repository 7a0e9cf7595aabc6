//! A stopping node completes its in-flight requests, waits for no other client, and may still fail during shutdown.

use nix::sys::signal::Signal;
use tokio::task::JoinSet;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use gcache_rpc::proto::GetRequest;
use gcache_rpc::proto::cache_client::CacheClient;

use crate::harness::grpc::connect;
use crate::harness::layout::Layout;
use crate::testkit::builder::Builder;
use crate::testkit::http::try_ask;
use crate::testkit::processes::Processes;
use crate::testkit::wait::{in_time, until};

const CALLERS: usize = 30;

async fn slow_cluster(frontends: usize) -> Processes {
    // These tests cover the shutdown itself, not the partition handover that precedes it.
    let set = ["origin.memory_latency=2s", "node.leave_timeout=0ms"];
    Builder::new(3).frontends(frontends).set(&set).serve().await
}

/// Waits until this many calls have reached their nodes.
async fn calls_have_begun(cluster: &Processes, calls: usize) {
    until("the loads have begun", async || {
        let begun = cluster.node_sum("gcache_node_calls_total", &[]).await;
        if begun >= calls as f64 {
            Ok(())
        } else {
            Err(begun)
        }
    })
    .await;
}

#[tokio::test]
async fn a_unary_lookup_that_waits_for_its_load_completes() {
    let mut cluster = slow_cluster(0).await;
    let owner = Layout::current(&cluster).await.owner("scores", "Tom");
    let mut client = CacheClient::new(connect(&cluster, owner).await);
    let request = GetRequest {
        group: "scores".into(),
        key: "Tom".into(),
    };
    let asked = tokio::spawn(async move { client.get(request).await });
    calls_have_begun(&cluster, 1).await;
    let node = cluster.nodes[owner].take().expect("the process is running");
    node.signal(Signal::SIGTERM);
    let reply = in_time("the lookup completes", asked).await.unwrap();
    assert_eq!(
        reply
            .expect("the request gets a response")
            .into_inner()
            .value,
        "630"
    );
    let ended = node.ended().await;
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
}

#[tokio::test]
async fn a_health_watcher_is_notified_of_the_shutdown_and_does_not_delay_it() {
    let mut cluster = slow_cluster(0).await;
    let mut health = HealthClient::new(connect(&cluster, 0).await);
    let request = HealthCheckRequest {
        service: "gcache.v1.Cache".into(),
    };
    let mut watching = health.watch(request).await.unwrap().into_inner();
    let mut next = async || {
        let told = in_time("the health service sends an update", watching.message()).await;
        told.unwrap().map(|told| told.status())
    };
    assert_eq!(next().await, Some(ServingStatus::Serving));
    // An unknown service is not an error, because it may be registered later (grpc.health.v1).
    let service = "gcache.v1.Nothing".into();
    let unknown = health.watch(HealthCheckRequest { service }).await;
    let mut unknown = unknown.unwrap().into_inner();
    let told = in_time("the health service sends an update", unknown.message()).await;
    let told = told.unwrap().map(|told| told.status());
    assert_eq!(told, Some(ServingStatus::ServiceUnknown));
    let node = cluster.nodes[0].take().expect("the process is running");
    node.signal(Signal::SIGTERM);
    assert_eq!(next().await, Some(ServingStatus::NotServing));
    let ended = node.ended().await;
    assert!(
        ended.stderr.contains("stopped") && !ended.stderr.contains("work in progress"),
        "{}",
        ended.stderr
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_freezes_during_shutdown_is_replaced_by_the_standbys() {
    let cluster = slow_cluster(1).await;
    let http = cluster.http(0);
    let mut asking = JoinSet::new();
    for row in 0..CALLERS {
        asking.spawn(async move { try_ask(http, "GET", &format!("/v1/scores/key-{row}")).await });
    }
    calls_have_begun(&cluster, CALLERS).await;
    let node = cluster.process(0);
    node.signal(Signal::SIGTERM);
    until("the frontend knows of the stop", async || {
        let log = cluster.frontends[0].stderr();
        if log.contains("node is stopping") {
            Ok(())
        } else {
            Err(log)
        }
    })
    .await;
    node.signal(Signal::SIGSTOP);
    let answers = in_time("all requests complete", asking.join_all()).await;
    let mut from_standby = 0;
    for answer in answers {
        let answer = answer.expect("the request gets a response");
        assert_eq!(answer.status, 200, "{answer:?}");
        from_standby += usize::from(answer.cache_status().contains("detail=standby"));
    }
    assert!(from_standby > 0, "the frozen node owned some of the keys");
}
