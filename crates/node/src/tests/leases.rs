//! Reads and deletes on a node that has no lease, or whose tenure is not settled.

use super::{GROUP, ME, TestNode, call, cluster_view, status, test_node};
use crate::control_state::ControlState;
use crate::maintenance::view_watcher::watch_views;
use gcache_core::cache::{Feed, FeedEndReason};
use gcache_rpc::proto::{Call, Detail, Op, Role, Status, Via};
use gcache_rpc::wire::ResponseItem;
use gcache_runtime::net::Gate;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, GroupId, Millis, NodeId};

/// Group IDs are assigned in name order.
const REFUSING: GroupId = GroupId(3);
const STRICT: GroupId = GroupId(4);

fn group_call(group: GroupId, op: Op) -> Call {
    Call {
        group: group.0,
        ..call(op, Role::Owner)
    }
}

fn summary(item: &ResponseItem) -> (Status, Via, Detail, bool) {
    let response = &item.answer;
    (
        status(item),
        response.via(),
        response.detail(),
        response.stored,
    )
}

/// Expires the lease.
fn isolate(node: &TestNode) {
    node.node_lease.set(node.clock.now(), Epoch(u64::MAX));
}

/// Gives the node a lease while its ownership is not settled.
fn unsettle(node: &TestNode) {
    node.node_lease.set(Millis(u64::MAX), Epoch(0));
}

#[tokio::test(start_paused = true)]
async fn an_isolated_owner_serves_cached_entries_and_caches_its_loads_briefly() {
    let node = test_node(1, 10);
    node.get("Tom").await;
    isolate(&node);
    let hit = node.get("Tom").await;
    assert_eq!(
        summary(&hit),
        (Status::Ok, Via::Hit, Detail::Isolated, false)
    );
    for _ in 0..2 {
        let miss = node.get("Ada").await;
        assert_eq!(
            summary(&miss),
            (Status::Ok, Via::Miss, Detail::Isolated, true)
        );
        let hit = node.get("Ada").await;
        assert_eq!(
            summary(&hit),
            (Status::Ok, Via::Hit, Detail::Isolated, false)
        );
        tokio::time::advance(std::time::Duration::from_secs(2)).await;
    }
    // After its ttl the value is not served, not even as stale.
    tokio::time::advance(std::time::Duration::from_secs(61)).await;
    assert_eq!(node.get("Tom").await.answer.via(), Via::Miss);
    node.node_lease.set(Millis(u64::MAX), Epoch(u64::MAX));
    let reloaded = node.get("Tom").await;
    assert_eq!(
        summary(&reloaded),
        (Status::Ok, Via::Miss, Detail::None, true)
    );
}

#[tokio::test(start_paused = true)]
async fn a_groups_setting_decides_how_an_isolated_owner_responds() {
    let node = test_node(1, 10);
    for group in [GROUP, REFUSING, STRICT] {
        node.request(group_call(group, Op::Get), "Tom").await;
    }
    isolate(&node);
    let mut results = Vec::new();
    for group in [GROUP, REFUSING, STRICT] {
        let response = node.request(group_call(group, Op::Get), "Tom").await;
        results.push((status(&response), response.answer.via()));
    }
    let refused = (Status::Isolated, Via::Hit);
    let expected = [(Status::Ok, Via::Hit), refused, (Status::Ok, Via::Miss)];
    assert_eq!(results, expected);
}

#[tokio::test(start_paused = true)]
async fn an_isolated_owner_acknowledges_no_delete_and_times_out() {
    let node = test_node(1, 10);
    isolate(&node);
    let started_at = node.clock.now();
    for op in [Op::Delete, Op::Expire] {
        let refused = node.request(group_call(GROUP, op), "Tom").await;
        assert_eq!(status(&refused), Status::Isolated);
    }
    assert!(node.clock.now().since(started_at) <= 2_100);
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_is_a_standby_until_its_tenure_is_settled() {
    let node = test_node(1, 10);
    unsettle(&node);
    let first = node.get("Tom").await;
    assert_eq!(
        summary(&first),
        (Status::Ok, Via::Miss, Detail::Standby, true)
    );
    assert_eq!(node.get("Tom").await.answer.via(), Via::Hit);
    // A standby caches the value for only two seconds.
    tokio::time::advance(std::time::Duration::from_millis(2_001)).await;
    assert_eq!(node.get("Tom").await.answer.via(), Via::Miss);
    // Once the node is the active owner, it does not serve values that it cached as a standby.
    node.node_lease.set(Millis(u64::MAX), Epoch(u64::MAX));
    let owned = node.get("Tom").await;
    assert_eq!(summary(&owned), (Status::Ok, Via::Miss, Detail::None, true));
}

#[tokio::test(start_paused = true)]
async fn a_delete_waits_until_all_members_know_the_new_owner() {
    let node = test_node(1, 10);
    unsettle(&node);
    let delete = node.request(group_call(GROUP, Op::Delete), "Tom");
    let settle = async {
        tokio::time::sleep(std::time::Duration::from_millis(700)).await;
        node.node_lease.set(Millis(u64::MAX), Epoch(1));
    };
    let (deleted, ()) = tokio::join!(delete, settle);
    assert_eq!(status(&deleted), Status::Ok);
    assert!(node.clock.now() >= Millis(700));
    // The wait has a timeout.
    unsettle(&node);
    let refused = node.request(group_call(GROUP, Op::Delete), "Tom").await;
    assert_eq!(status(&refused), Status::Isolated);
}

/// Subscribes `feed` to the partition of `Tom`.
fn subscribe(node: &TestNode, feed: &Feed) {
    let partition = KeyHash::of(GROUP, b"Tom").partition();
    let set = [partition].into_iter().collect();
    node.cache.tap(NodeId(2), set, feed.clone());
}

#[tokio::test(start_paused = true)]
async fn a_delete_waits_until_the_next_owner_of_the_key_has_applied_it() {
    let node = test_node(1, 10);
    let feed = Feed::new();
    subscribe(&node, &feed);
    let delete = node.request(group_call(GROUP, Op::Delete), "Tom");
    let receiver = async {
        assert!(feed.filled().await);
        let mark = feed.take(1).mark;
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        feed.acknowledge(mark);
    };
    let (deleted, ()) = tokio::join!(delete, receiver);
    assert_eq!(status(&deleted), Status::Ok);
    assert!(node.clock.now() >= Millis(300));
}

#[tokio::test(start_paused = true)]
async fn a_delete_that_cannot_reach_the_next_owner_is_retried_until_its_deadline_and_fails() {
    let node = test_node(1, 10);
    let feed = Feed::new();
    feed.finish(FeedEndReason::Broken);
    subscribe(&node, &feed);
    let refused = node.request(group_call(GROUP, Op::Delete), "Tom").await;
    assert_eq!(status(&refused), Status::Isolated);
    assert!(node.clock.now() >= Millis(4_000));
    // Once the move is aborted, the delete completes immediately.
    let delete = node.request(group_call(GROUP, Op::Delete), "Tom");
    let aborted = async {
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        node.cache.untap(&feed);
    };
    let (deleted, ()) = tokio::join!(delete, aborted);
    assert_eq!(status(&deleted), Status::Ok);
    assert!(node.clock.now() < Millis(5_000));
}

#[tokio::test]
async fn cluster_recovery_discards_all_entries() {
    let node = test_node(1, 10);
    let control_state = ControlState {
        from: std::net::Ipv4Addr::UNSPECIFIED.into(),
        gate: Gate::default(),
        me: ME.into(),
        view: node.views.subscribe(),
        node_lease: node.node_lease.clone(),
        renewer: None,
    };
    let shutdown = Shutdown::new();
    let runtimes = [shutdown.clone()].into();
    shutdown.spawn(watch_views(
        control_state,
        None,
        (node.cache.clone(), node.trackers.clone()),
        (runtimes, shutdown.clone()),
    ));
    tokio::task::yield_now().await;
    node.get("Tom").await;
    assert_eq!(node.cache.stats().entries, 1);
    // A different cluster with the same epoch, tenures and generations.
    node.views.send_replace(cluster_view("recovered", 1, 1));
    let cleared = async {
        while node.cache.stats().entries > 0 {
            tokio::task::yield_now().await;
        }
    };
    let cleared = tokio::time::timeout(std::time::Duration::from_secs(30), cleared).await;
    assert!(cleared.is_ok(), "the cache was not cleared");
    assert_eq!(node.get("Tom").await.answer.via(), Via::Miss);
}
