//! The fast path for hits either returns the same response as the general path or declines the call.

use std::time::Duration;

use tokio::time::advance;

use super::near_cache::view_with;
use super::{GROUP, MAX_VALUE_BYTES, TestNode, call, key_where, status, test_node};
use crate::topology_source::cover_fixed_view;
use gcache_core::cache::PREFETCH_KEYS;
use gcache_core::topology;
use gcache_rpc::proto::{Call, Op, Role, Status};
use gcache_rpc::wire::ResponseItem;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, GroupId, Millis};

const OTHER: GroupId = GroupId(2);
const STALE_WINDOW: GroupId = GroupId(6);

fn get(group: GroupId) -> Call {
    Call {
        group: group.0,
        ..call(Op::Get, Role::Owner)
    }
}

fn hash(call: &Call, key: &str) -> KeyHash {
    KeyHash::of(GroupId(call.group), key.as_bytes())
}

/// The fast path's response to each call of one message.
fn serve(node: &TestNode, message: &[(Call, &str)]) -> Vec<Option<ResponseItem>> {
    let view = node.path.view();
    let hashes = message.iter().map(|(call, key)| hash(call, key));
    let mut hits = node.path.hits(&view, hashes);
    let serve = |(call, key): &(Call, &str)| hits.serve(call, key.as_bytes());
    message.iter().map(serve).collect()
}

fn is_served(node: &TestNode, call: Call, key: &str) -> bool {
    serve(node, &[(call, key)])[0].is_some()
}

fn hit_count(node: &TestNode, group: &str) -> u64 {
    let (text, group) = (node.registry.render(), format!("group=\"{group}\""));
    let is_match = |line: &&str| line.contains(&group) && line.contains("outcome=\"hit\"");
    let line = text.lines().find(is_match).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_long_mixed_message_gets_the_general_paths_answers_and_counts() {
    let node = test_node(1, 1_000);
    let keys: Vec<String> = (0..100).map(|key| format!("key-{key}")).collect();
    let (mut message, mut expected) = (Vec::new(), Vec::new());
    for (index, key) in keys.iter().enumerate() {
        let call = Call {
            id: index as u64,
            ..get(if index % 5 == 0 { OTHER } else { GROUP })
        };
        if index % 10 != 3 {
            node.request(call, key).await;
        }
        message.push((call, &**key));
    }
    advance(Duration::from_millis(1_234)).await;
    let summary = |item: ResponseItem| (item.answer, item.value.unwrap().value().to_vec());
    let served = serve(&node, &message);
    let counts = [hit_count(&node, "g"), hit_count(&node, "other")];
    assert_eq!(counts, [70, 20]);
    for (call, key) in &message {
        let is_cached = call.id % 10 != 3;
        let response = node.request(*call, key).await;
        expected.push(is_cached.then(|| summary(response)));
    }
    let served: Vec<_> = served.into_iter().map(|item| item.map(summary)).collect();
    assert_eq!(served, expected);
}

#[tokio::test(start_paused = true)]
async fn only_an_acting_owners_fresh_value_is_served() {
    let node = test_node(1, 10);
    let long = "x".repeat(MAX_VALUE_BYTES + 1);
    for key in ["Tom", "absent", &long] {
        node.get(key).await;
    }
    node.request(get(STALE_WINDOW), "Tom").await;
    advance(Duration::from_millis(1_001)).await;
    let plain = get(GROUP);
    assert!(is_served(&node, plain, "Tom"));
    for (call, key) in [
        (plain, "absent"),
        (plain, &long),
        (plain, ""),
        (get(STALE_WINDOW), "Tom"),
        (get(GroupId(99)), "Tom"),
        (Call { epoch: 2, ..plain }, "Tom"),
        (call(Op::Get, Role::LastResort), "Tom"),
        (call(Op::Delete, Role::Owner), "Tom"),
        (call(Op::Expire, Role::Owner), "Tom"),
        // A read with `Gcache-After`.
        (
            Call {
                op: Op::GetAfter.into(),
                ..plain
            },
            "Tom",
        ),
    ] {
        assert!(!is_served(&node, call, key), "{call:?} {key}");
    }
    node.node_lease.set(Millis(u64::MAX), Epoch(0));
    assert!(!is_served(&node, plain, "Tom"), "not settled");
    assert_eq!(hit_count(&node, "g"), 1);
}

#[tokio::test(start_paused = true)]
async fn an_entry_is_not_served_by_a_view_in_which_it_is_invalid() {
    let node = test_node(1, 10);
    let three = super::view(3, 1);
    let keys =
        [topology::Role::Standby, topology::Role::Neither].map(|role| key_where(&three, role));
    for key in &keys {
        node.get(key).await;
    }
    // First a different owner with the same tenure, then the same owner with a different tenure.
    for view in [three, super::view(1, 2)] {
        node.views.send_replace(view);
        for key in &keys {
            assert!(!is_served(&node, get(GROUP), key));
            assert!(!is_served(&node, call(Op::Get, Role::Standby), key));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_expired_before_a_message_arrived_is_not_used_for_it() {
    let node = test_node(1, 10);
    node.get("Tom").await;
    node.node_lease.set(node.clock.now().plus(100), Epoch(1));
    let message = [(get(GROUP), "Tom"); 8];
    advance(Duration::from_millis(99)).await;
    assert!(serve(&node, &message).iter().all(Option::is_some));
    advance(Duration::from_millis(1)).await;
    assert!(serve(&node, &message).iter().all(Option::is_none));
}

#[tokio::test(start_paused = true)]
async fn a_long_message_rereads_the_lease() {
    let node = test_node(1, 10);
    node.get("Tom").await;
    let (view, plain) = (node.path.view(), get(GROUP));
    let mut hits = node
        .path
        .hits(&view, std::iter::repeat(hash(&plain, "Tom")));
    for _ in 0..PREFETCH_KEYS {
        assert!(hits.serve(&plain, b"Tom").is_some());
    }
    node.node_lease.set(node.clock.now(), Epoch(1));
    assert!(hits.serve(&plain, b"Tom").is_none());
}

#[tokio::test(start_paused = true)]
async fn a_read_sees_an_invalidation_earlier_in_its_message() {
    for op in [Op::Delete, Op::Expire] {
        for is_skipped in [false, true] {
            let node = test_node(1, 10);
            // An expired entry of this group stays, because it has a stale window.
            let read = get(STALE_WINDOW);
            let write = Call {
                op: op.into(),
                ..read
            };
            node.request(read, "Tom").await;
            let view = node.path.view();
            let mut hits = node.path.hits(&view, std::iter::repeat(hash(&read, "Tom")));
            assert!(hits.serve(&read, b"Tom").is_some());
            advance(Duration::from_millis(5)).await;
            if is_skipped {
                hits.skip();
            } else {
                assert!(hits.serve(&write, b"Tom").is_none());
            }
            assert_eq!(status(&node.request(write, "Tom").await), Status::Ok);
            assert!(hits.serve(&read, b"Tom").is_none(), "{op:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_followed_group_is_served_only_while_it_is_current_and_not_strict() {
    let node = test_node(1, 10);
    let bounded = view_with("follow = true\nmax_staleness = '1s'", 1);
    cover_fixed_view(node.changes.coverage(), &bounded, node.clock.now());
    node.views.send_replace(bounded);
    node.get("Tom").await;
    assert!(is_served(&node, get(GROUP), "Tom"));
    let strict = view_with("follow = true\nconsistency = 'strict'", 1);
    let bounded = node.views.send_replace(strict);
    assert!(!is_served(&node, get(GROUP), "Tom"));
    node.views.send_replace(bounded);
    assert!(is_served(&node, get(GROUP), "Tom"));
    advance(Duration::from_secs(1)).await;
    assert!(!is_served(&node, get(GROUP), "Tom"));
}
