//! Exact waiter counts and limits per group. Groups without waiters use no memory.

use std::collections::BTreeMap;
use std::collections::hash_map::{Entry as MapEntry, HashMap};

use parking_lot::Mutex;

use super::request::{Limits, WaiterLimit};
use gcache_types::ids::GroupId;

/// Counts the waiters of all flights, open and closed. Shared by all shards.
///
/// One lock suffices: only misses take it, for two map operations, and no other lock is taken under it.
pub(super) struct Waiters {
    max_per_key: usize,
    max_per_group: usize,
    max: usize,
    counts: Mutex<WaiterCounts>,
}

#[derive(Default)]
struct WaiterCounts {
    total: usize,
    by_group: HashMap<GroupId, usize>,
}

impl Waiters {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            max_per_key: limits.max_waiters_per_key,
            max_per_group: limits.max_waiters_per_group,
            max: limits.max_waiters,
            counts: Mutex::default(),
        }
    }

    pub(super) fn max_per_key(&self) -> usize {
        self.max_per_key
    }

    /// Acquires a waiter slot for `group`.
    pub(super) fn enter(&self, group: GroupId) -> Result<(), WaiterLimit> {
        let mut counts = self.counts.lock();
        let count = counts.by_group.get(&group).copied().unwrap_or(0);
        if count >= self.max_per_group {
            return Err(WaiterLimit::PerGroup);
        }
        // A dynamic threshold, so that busy groups leave slots for other groups.
        if count >= self.max - counts.total {
            return Err(WaiterLimit::InAll);
        }
        counts.by_group.insert(group, count + 1);
        counts.total += 1;
        Ok(())
    }

    /// Releases a waiter slot.
    pub(super) fn leave(&self, group: GroupId) {
        let mut counts = self.counts.lock();
        if let MapEntry::Occupied(mut entry) = counts.by_group.entry(group) {
            *entry.get_mut() -= 1;
            if *entry.get() == 0 {
                entry.remove();
            }
            counts.total -= 1;
        }
    }

    /// The counts of all groups that have waiters.
    pub(super) fn snapshot(&self) -> BTreeMap<GroupId, usize> {
        self.counts
            .lock()
            .by_group
            .iter()
            .map(|(&group, &count)| (group, count))
            .collect()
    }
}
