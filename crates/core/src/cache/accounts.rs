//! Each group's memory use, memory share and removal counts, across all shards.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::RwLock;

use gcache_types::ids::GroupId;

/// The number of removal causes.
pub const REMOVAL_CAUSES: usize = 5;

/// The reason for a removal. The discriminant indexes the removal counts.
#[derive(Clone, Copy)]
pub(super) enum RemovalCause {
    Evicted,
    Expired,
    Displaced,
    Invalidated,
    Deleted,
}

/// The totals of one group. Each shard that has entries of the group holds a reference.
#[derive(Default)]
pub(super) struct Account {
    bytes: AtomicU64,
    /// The total of all insertions.
    stored_bytes: AtomicU64,
    removals: [AtomicU64; REMOVAL_CAUSES],
    /// The bits of the `f64` share; 0 if there is none.
    share: AtomicU64,
}

impl Account {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    pub(super) fn stored_bytes(&self) -> u64 {
        self.stored_bytes.load(Relaxed)
    }

    pub(super) fn add(&self, bytes: u64) {
        self.stored_bytes.fetch_add(bytes, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }

    pub(super) fn remove(&self, bytes: u64, cause: RemovalCause) {
        self.bytes.fetch_sub(bytes, Relaxed);
        self.removals[cause as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn removals(&self) -> [u64; REMOVAL_CAUSES] {
        self.removals.each_ref().map(|count| count.load(Relaxed))
    }
}

/// The accounts of all groups. Its lock may be taken under a shard lock.
#[derive(Default)]
pub(super) struct Accounts {
    by_group: RwLock<HashMap<GroupId, Arc<Account>>>,
    /// Avoids the lock while no group has a share.
    has_shares: AtomicBool,
}

impl Accounts {
    /// Returns the group's account, which is created if needed.
    pub(super) fn get(&self, group: GroupId) -> Arc<Account> {
        let existing = self.by_group.read().get(&group).cloned();
        existing.unwrap_or_else(|| Arc::clone(self.by_group.write().entry(group).or_default()))
    }

    /// Returns the group's used bytes and its share, if it has one.
    pub(super) fn usage_and_share(&self, group: GroupId) -> Option<(u64, f64)> {
        if !self.has_shares.load(Relaxed) {
            return None;
        }
        let by_group = self.by_group.read();
        let account = by_group.get(&group)?;
        let bits = account.share.load(Relaxed);
        (bits != 0).then(|| (account.bytes(), f64::from_bits(bits)))
    }

    /// Sets the share of each existing group, and drops the accounts of other groups that have no entries left.
    pub(super) fn set_shares(&self, shares: &HashMap<GroupId, Option<f64>>) {
        let mut by_group = self.by_group.write();
        by_group
            .retain(|group, account| shares.contains_key(group) || Arc::strong_count(account) > 1);
        for (group, share) in shares {
            let bits = share.map_or(0, f64::to_bits);
            by_group
                .entry(*group)
                .or_default()
                .share
                .store(bits, Relaxed);
        }
        self.has_shares
            .store(shares.values().any(Option::is_some), Relaxed);
    }
}
