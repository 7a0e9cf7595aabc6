//! Serving a standby's copies during an origin failure, before and after the failover.

use std::sync::Arc;
use std::time::Duration;

use super::{Behavior, ME, TestNode, call, groups, members, status, test_node};
use gcache_core::cache::{EntryParts, StreamId, Usage};
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::model::partitions::{Assignment, Copies, PartitionTable};
use gcache_core::topology::view::View;
use gcache_rpc::proto::{Call, Op, Role, Status, Via};
use gcache_rpc::wire::ResponseItem;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, GroupId, Incarnation, Millis, NodeId, Tenure};

/// The group that has two copies, fresh for one second and usable for a minute more if the origin fails.
const REPLICATED: GroupId = GroupId(5);

/// The stamp of the copies.
const STAMP: Tenure = Tenure(4);

/// Member 2 owns all partitions, and this node is the standby with copies.
fn standby_view() -> Arc<View> {
    view(Assignment {
        owner: Some(NodeId(2)),
        standby: Some(ME),
        tenure: Tenure(3),
        since: Epoch(3),
        copies: Copies {
            since: Epoch(STAMP.0),
            are_kept: true,
        },
        ..Assignment::default()
    })
}

/// The view after a failover of member 2: this node is the owner, and inherits the copies.
fn failover_view() -> Arc<View> {
    view(Assignment {
        owner: Some(ME),
        tenure: Tenure(6),
        inherits: Some(STAMP),
        since: Epoch(6),
        ..Assignment::default()
    })
}

fn view(assignment: Assignment) -> Arc<View> {
    let table = PartitionTable::from_fn(|_| assignment);
    let groups = (1..)
        .zip(groups())
        .map(|(id, (name, definition))| CacheGroup::new(GroupId(id), name.into(), definition));
    Arc::new(View::build("test", Epoch(6), members(2), &table, groups.collect()).unwrap())
}

/// Imports a copy of `Tom` that is `age_ms` old.
fn copy(node: &TestNode, age_ms: u64) {
    let hash = KeyHash::of(REPLICATED, b"Tom");
    let stream = StreamId {
        start: Incarnation(1),
        number: 1,
    };
    let expected = (STAMP, stream);
    node.cache
        .expect_copies([hash.partition()], expected, |_| true);
    let now = node.clock.now();
    let parts = EntryParts {
        partition: hash.partition(),
        tenure: STAMP,
        filled_at: Millis(now.0 - age_ms),
        stale_if_error_ms: 60_000,
        ..EntryParts::new(REPLICATED, b"Tom", b"copied")
    };
    assert!(
        node.cache
            .import_copy(&parts, (stream, Usage::default()), now)
    );
}

async fn request(node: &TestNode, role: Role) -> ResponseItem {
    let call = Call {
        group: REPLICATED.0,
        epoch: 6,
        ..call(Op::Get, role)
    };
    node.request(call, "Tom").await
}

/// The response's status and source, and the number of origin calls so far.
fn summary(node: &TestNode, item: &ResponseItem) -> (Status, Via, usize) {
    (
        status(item),
        item.answer.via(),
        node.origin.calls.lock().len(),
    )
}

#[tokio::test(start_paused = true)]
async fn the_standby_and_the_successor_serve_a_copy_when_the_origin_fails() {
    let node = test_node(2, 10);
    node.views.send_replace(standby_view());
    tokio::time::advance(Duration::from_secs(10)).await;
    copy(&node, 1_500);
    *node.origin.behavior.lock() = Behavior::Unavailable;
    let first = request(&node, Role::Standby).await;
    assert_eq!(summary(&node, &first), (Status::Ok, Via::StaleIfError, 1));
    // Within `error_ttl` the origin is not queried again, even after the failover.
    let again = request(&node, Role::Standby).await;
    assert_eq!(summary(&node, &again), (Status::Ok, Via::StaleIfError, 1));
    node.views.send_replace(failover_view());
    let new_owner = request(&node, Role::Owner).await;
    assert_eq!(
        summary(&node, &new_owner),
        (Status::Ok, Via::StaleIfError, 1)
    );
    tokio::time::advance(Duration::from_millis(600)).await;
    let later = request(&node, Role::Owner).await;
    assert_eq!(summary(&node, &later), (Status::Ok, Via::StaleIfError, 2));
}

#[tokio::test(start_paused = true)]
async fn a_copy_received_during_a_standby_load_is_kept() {
    let node = test_node(2, 0);
    node.views.send_replace(standby_view());
    tokio::time::advance(Duration::from_secs(10)).await;
    let copied = async {
        node.origin.called.notified().await;
        copy(&node, 0);
        node.origin.permits.add_permits(1);
    };
    let (loaded, ()) = tokio::join!(request(&node, Role::Standby), copied);
    assert_eq!(summary(&node, &loaded), (Status::Ok, Via::Miss, 1));
    node.views.send_replace(failover_view());
    let new_owner = request(&node, Role::Owner).await;
    assert_eq!(summary(&node, &new_owner), (Status::Ok, Via::Hit, 1));
}
