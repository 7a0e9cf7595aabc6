//! Keeps a group within its `memory_share`, by evicting its own entries.
//!
//! The eviction precedes the insertion and reserves nothing, so concurrent insertions can exceed the share by one entry
//! each until the next insertion.

use super::Cache;
use super::accounts::REMOVAL_CAUSES;
use super::budget::charge;
use super::entry::Entry;
use gcache_types::hash::{KeyHash, SHARDS};
use gcache_types::ids::GroupId;

/// The consecutive samples without an entry of the group after which an insertion exceeds the share instead.
const MAX_FAILED_SAMPLES: usize = 16 * SHARDS;

impl Cache {
    /// Sets the memory share of every existing group. A group above its share shrinks as it stores new entries.
    pub fn set_memory_shares(&self, shares: impl Iterator<Item = (GroupId, Option<f64>)>) {
        self.inner.budget.accounts.set_shares(&shares.collect());
    }

    /// Returns how many of the group's entries were evicted, expired, displaced, invalidated and deleted.
    pub fn removals(&self, group: GroupId) -> [u64; REMOVAL_CAUSES] {
        self.inner.budget.accounts.get(group).removals()
    }

    /// Returns the total size of the entries that the group has ever stored.
    pub fn stored_bytes(&self, group: GroupId) -> u64 {
        self.inner.budget.accounts.get(group).stored_bytes()
    }

    /// Returns the most memory that the group may use.
    pub fn limit_for(&self, group: GroupId) -> u64 {
        self.inner.budget.limit_for(group)
    }

    /// Whether the cache, or the group's share of it, is over three quarters full.
    pub fn is_nearly_full(&self, group: GroupId) -> bool {
        let budget = &self.inner.budget;
        let usages = [
            Some((budget.used(), budget.limit())),
            budget.group_usage(group),
        ];
        (usages.into_iter().flatten()).any(|(used, limit)| used > limit / 4 * 3)
    }

    /// Evicts entries of the same group until `entry` fits in its share. The caller must hold no shard lock.
    pub(super) fn evict_for_share(&self, hash: KeyHash, entry: &Entry) {
        let (budget, group, bytes) = (&self.inner.budget, entry.group(), charge(entry));
        let Some((used, limit)) = budget.group_usage(group) else {
            return;
        };
        if used + bytes <= limit || bytes > limit {
            return;
        }
        let replaced = self
            .shard(hash)
            .peek((group, entry.key(), hash))
            .map_or(0, charge);
        // Limits the work of one insertion after the share was lowered.
        let mut excess = (used + bytes)
            .saturating_sub(limit + replaced)
            .min(2 * bytes);
        let (mut index, mut failures) = (hash.shard(), 0);
        while excess > 0 && failures < MAX_FAILED_SAMPLES {
            let freed = self.inner.shards[index].lock().evict_from(group, budget);
            excess = excess.saturating_sub(freed);
            failures = if freed > 0 { 0 } else { failures + 1 };
            index = (index + 1) % SHARDS;
        }
    }
}
