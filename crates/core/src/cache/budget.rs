//! The memory budget shared by all shards, and the charge per entry.
//!
//! Memory is reserved before an entry is stored and released after its removal, so the total never exceeds the limit.

use std::sync::atomic::{AtomicU64, Ordering};

use super::accounts::Accounts;
use super::entry::{Entry, HEADER_BYTES};
use gcache_types::ids::GroupId;

/// Worst-case overhead per entry, excluding its own allocation; see [`entries`](super::entries). Measured by
/// `tests/alloc.rs`.
const SLOT_BYTES: usize = 40;

/// Additional overhead of an entry in the LRU list.
const LRU_BYTES: usize = 71;

/// Returns the bytes charged to the budget while `entry` is cached.
pub(super) fn charge(entry: &Entry) -> u64 {
    let lru_bytes = if entry.is_lru() { LRU_BYTES } else { 0 };
    (class_bytes(HEADER_BYTES + entry.payload_bytes()) + SLOT_BYTES + lru_bytes) as u64
}

/// Rounds `bytes` up to jemalloc's size class (four per doubling). The requested size can be up to 20% smaller.
fn class_bytes(bytes: usize) -> usize {
    let step = (bytes.next_power_of_two() / 8).max(16);
    bytes.next_multiple_of(step)
}

/// The memory limit and current usage, in bytes.
pub(super) struct Budget {
    limit: AtomicU64,
    used: AtomicU64,
    pub(super) accounts: Accounts,
}

impl Budget {
    pub(super) fn new(limit: u64) -> Self {
        Self {
            limit: AtomicU64::new(limit),
            used: AtomicU64::new(0),
            accounts: Accounts::default(),
        }
    }

    pub(super) fn limit(&self) -> u64 {
        self.limit.load(Ordering::Relaxed)
    }

    /// Returns the group's used bytes and its limit, if it has a memory share.
    pub(super) fn group_usage(&self, group: GroupId) -> Option<(u64, u64)> {
        let (used, share) = self.accounts.usage_and_share(group)?;
        Some((used, (self.limit() as f64 * share) as u64))
    }

    /// The most memory that the group may use.
    pub(super) fn limit_for(&self, group: GroupId) -> u64 {
        self.group_usage(group)
            .map_or(self.limit(), |(_, limit)| limit)
    }

    pub(super) fn set_limit(&self, limit: u64) {
        self.limit.store(limit, Ordering::Relaxed);
    }

    pub(super) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Reserves `bytes` if they fit. Relaxed ordering suffices, because the shard locks protect the entries.
    pub(super) fn try_reserve(&self, bytes: u64) -> bool {
        let limit = self.limit();
        let result = self
            .used
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
                used.checked_add(bytes).filter(|&sum| sum <= limit)
            });
        result.is_ok()
    }

    /// Whether `bytes` would fit now.
    pub(super) fn fits(&self, bytes: u64) -> bool {
        self.used()
            .checked_add(bytes)
            .is_some_and(|sum| sum <= self.limit())
    }

    /// Releases a reservation.
    pub(super) fn release(&self, bytes: u64) {
        let before = self.used.fetch_sub(bytes, Ordering::Relaxed);
        debug_assert!(before >= bytes, "released {bytes} of {before} bytes");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_never_exceed_the_limit() {
        let budget = Budget::new(100);
        assert!(budget.try_reserve(60));
        assert!(!budget.try_reserve(41));
        assert!(!budget.try_reserve(u64::MAX));
        assert!(budget.fits(40) && !budget.fits(41) && !budget.fits(u64::MAX));
        assert!(budget.try_reserve(40));
        budget.release(60);
        assert_eq!(budget.used(), 40);
    }

    #[test]
    fn a_size_class_holds_the_request_and_wastes_at_most_a_quarter() {
        for bytes in 1..100_000 {
            let class = class_bytes(bytes);
            assert!(
                class >= bytes && class <= (bytes + bytes / 4).max(bytes + 15),
                "{bytes}"
            );
        }
        assert_eq!(
            [class_bytes(64), class_bytes(65), class_bytes(129)],
            [64, 80, 160]
        );
    }
}
