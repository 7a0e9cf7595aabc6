//! Batches of changed keys from the reader, and their acknowledgments.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};

use super::{GROUP, ME, TestNode, key_where, members, test_node, view};
use crate::request::invalidate::Invalidator;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::View;
use gcache_core::topology::{Role, place};
use gcache_rpc::changes::{Acknowledge, ChangedKey};
use gcache_runtime::metrics::Registry;
use gcache_types::hash::{KeyHash, MAX_KEY_BYTES};
use gcache_types::ids::{Epoch, GroupId, Millis};

fn keys(keys: &[&str]) -> Vec<ChangedKey> {
    let changed = |key: &&str| ChangedKey {
        group: GROUP,
        key: Bytes::copy_from_slice(key.as_bytes()),
    };
    keys.iter().map(changed).collect()
}

fn acknowledge(failed: &[u32], late: &[u32]) -> Acknowledge {
    Acknowledge {
        batch: 7,
        failed: failed.to_vec(),
        late: late.to_vec(),
    }
}

fn invalidator(node: &TestNode) -> Invalidator {
    Invalidator::new(node.path.clone(), &Registry::new())
}

fn is_cached(node: &TestNode, key: &str) -> bool {
    let hash = KeyHash::of(GROUP, key.as_bytes());
    node.cache.peek(GROUP, key.as_bytes(), hash).is_some()
}

#[tokio::test(start_paused = true)]
async fn keys_of_other_owners_and_unknown_groups_fail_and_uncacheable_ones_do_not() {
    let node = test_node(3, 10);
    let owned = key_where(&node.path.view(), Role::Owner);
    let other = key_where(&node.path.view(), Role::Standby);
    node.get(&owned).await;
    assert!(is_cached(&node, &owned));
    let mut batch = keys(&[&owned, &other, "", &"k".repeat(MAX_KEY_BYTES + 1), &owned]);
    batch[4].group = GroupId(99);
    let acknowledgments = invalidator(&node).invalidate(7, batch);
    assert!(!is_cached(&node, &owned));
    let acknowledgments = acknowledgments.collect::<Vec<_>>().now_or_never();
    assert_eq!(acknowledgments, Some(vec![acknowledge(&[1, 4], &[])]));
}

#[tokio::test(start_paused = true)]
async fn a_key_that_waits_for_its_partition_delays_no_other() {
    let node = test_node(3, 10);
    let before = node.path.view();
    // The third member leaves, and this one inherits some of its partitions.
    let first = place(&members(3), None, Epoch(1));
    let table = place(&members(2), Some(&first), Epoch(2));
    let groups = before.cache_groups().map(|group| CacheGroup::clone(group));
    let after = View::build("test", Epoch(2), members(2), &table, groups.collect()).unwrap();
    let key_owned_since = |epoch| {
        let is_match = |key: &String| {
            let partition = KeyHash::of(GROUP, key.as_bytes()).partition();
            after.is_owner(ME, partition) && after.route_of(partition).since == Epoch(epoch)
        };
        let mut keys = (0..10_000).map(|key| key.to_string());
        keys.find(is_match).unwrap()
    };
    let (kept, inherited) = (key_owned_since(1), key_owned_since(2));
    node.views.send_replace(Arc::new(after));
    node.node_lease.set(Millis(u64::MAX), Epoch(1));

    let mut stream = invalidator(&node).invalidate(7, keys(&[&kept, &inherited, &kept]));
    let immediate = stream.next().now_or_never().flatten();
    assert_eq!(immediate, Some(acknowledge(&[], &[1])));
    assert_eq!(stream.next().now_or_never(), None);
    node.node_lease.set(Millis(u64::MAX), Epoch(2));
    assert_eq!(stream.next().await, Some(acknowledge(&[], &[])));
    assert_eq!(stream.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_key_fails_without_a_lease_or_if_its_partition_leaves_while_it_waits() {
    let node = test_node(1, 10);
    let invalidator = invalidator(&node);
    node.node_lease.set(Millis(0), Epoch(0));
    let isolated = invalidator.invalidate(7, keys(&["a"]));
    assert_eq!(isolated.collect::<Vec<_>>().await, [acknowledge(&[0], &[])]);

    let later = view(3, 2);
    let leaving = key_where(&later, Role::Standby);
    let waiting = invalidator.invalidate(7, keys(&[&leaving]));
    node.views.send_replace(later);
    node.node_lease.set(Millis(u64::MAX), Epoch(2));
    assert_eq!(waiting.collect::<Vec<_>>().await, [acknowledge(&[0], &[])]);
}
