//! Reads that are behind and cannot carry the mark wait briefly for a reload.

use tokio::time::{Instant, advance};

use super::*;
use gcache_core::topology::model::changes::{ChangesState, GroupProgress};
use gcache_rpc::pipeline::behind;
use gcache_rpc::proto::{Op, Via};
use gcache_types::ids::Generation;

const FOLLOWED: &str = "[groups.g]\ntable = 't'\nkey_column = 'k'\nvalue_column = 'v'\nttl = '1h'\n\
    follow = true\nmax_staleness = '1s'\non_behind = 'serve'";

/// A view in which the group is behind, and retains all earlier generations.
fn followed_view(generation: u32) -> Arc<View> {
    let (name, text) = ("groups", FOLLOWED);
    let first = static_view(members(1), parse_groups(SourceFile { name, text }).unwrap()).unwrap();
    let group = CacheGroup {
        generation: Generation(generation),
        ..CacheGroup::clone(first.cache_group(GROUP).unwrap())
    };
    let progress = GroupProgress {
        definition: Epoch(1),
        started: None,
        restart_reason: None,
        retained_from: Generation(1),
        sequence: 0,
        resets: Vec::new(),
    };
    let changes = ChangesState {
        groups: [(GROUP, progress)].into(),
        ..ChangesState::default()
    };
    let table = place(&members(1), None, Epoch(1));
    let view = View::build(
        "test",
        Epoch(generation.into()),
        members(1),
        &table,
        vec![group],
    );
    Arc::new(view.unwrap().with_changes(changes))
}

/// A node whose entries `a` and `b` are older than `max_staleness`, and whose origin answers `loads` more calls.
async fn node_with_old_entries(loads: usize) -> TestNode {
    let node = test_node(1, 2 + loads);
    node.views.send_replace(followed_view(1));
    for key in ["a", "b"] {
        node.get(key).await;
    }
    advance(Duration::from_secs(2)).await;
    node
}

/// Returns how the read was served, and how many milliseconds it took.
async fn read(node: &TestNode, key: &str, operation: Op) -> (Via, u128) {
    let started_at = Instant::now();
    let call = Call {
        op: operation as i32,
        ..call(Op::Get, Role::Owner)
    };
    let item = node.request(call, key).await;
    assert!(status(&item) == Status::Ok && behind::is_marked(&item.answer));
    (item.answer.via(), started_at.elapsed().as_millis())
}

#[tokio::test(start_paused = true)]
async fn only_an_unmarked_read_of_an_old_entry_waits_for_its_reload() {
    let node = node_with_old_entries(2).await;
    assert_eq!(read(&node, "a", Op::GetUnmarked).await, (Via::Expired, 0));
    assert_eq!(read(&node, "a", Op::GetUnmarked).await, (Via::Hit, 0));
    assert_eq!(node.origin.calls.lock().len(), 3);
    assert_eq!(read(&node, "b", Op::Get).await, (Via::Hit, 0));
}

#[tokio::test(start_paused = true)]
async fn a_slow_reload_delays_only_the_first_reads() {
    let node = node_with_old_entries(0).await;
    assert_eq!(read(&node, "a", Op::GetUnmarked).await, (Via::Hit, 50));
    advance(Duration::from_millis(1)).await;
    assert_eq!(read(&node, "a", Op::GetUnmarked).await, (Via::Hit, 0));
    // This reload is queued behind the first, as any refresh would be.
    assert_eq!(read(&node, "b", Op::GetUnmarked).await, (Via::Hit, 50));
    assert_eq!(node.origin.calls.lock().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn no_read_waits_while_loads_fail() {
    let node = node_with_old_entries(1).await;
    *node.origin.behavior.lock() = Behavior::Unavailable;
    assert_eq!(read(&node, "a", Op::GetUnmarked).await, (Via::Hit, 0));
    assert_eq!(read(&node, "b", Op::GetUnmarked).await, (Via::Hit, 0));
}

#[tokio::test(start_paused = true)]
async fn no_read_waits_for_an_entry_from_before_a_gap() {
    let node = node_with_old_entries(0).await;
    node.views.send_replace(followed_view(2));
    assert_eq!(read(&node, "a", Op::GetUnmarked).await, (Via::Hit, 0));
}
