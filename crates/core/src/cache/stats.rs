//! Cache statistics for metrics and tests.

use std::collections::BTreeMap;

use gcache_types::ids::GroupId;

/// Histogram bucket bounds for the age of evicted entries, from one second to one day.
pub const AGES_MS: [u64; 8] = [
    1_000, 10_000, 60_000, 300_000, 1_800_000, 7_200_000, 21_600_000, 86_400_000,
];

/// The ages of evicted entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ages {
    /// Non-cumulative counts for the buckets of [`AGES_MS`], followed by the overflow bucket.
    pub counts: [u64; AGES_MS.len() + 1],
    /// The sum of all ages.
    pub sum_ms: u64,
}

impl Ages {
    pub(super) fn record(&mut self, age_ms: u64) {
        self.counts[AGES_MS.partition_point(|bound| *bound < age_ms)] += 1;
        self.sum_ms += age_ms;
    }
}

/// Totals over all shards. Each shard is read atomically, but at a slightly different time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// The total charge of all entries; at most [`Limits::memory_bytes`](super::Limits::memory_bytes).
    pub bytes: u64,
    /// Entries, including expired ones that have not been swept.
    pub entries: u64,
    /// Open flights.
    pub flights: u64,
    /// Waiting callers, including those of closed flights.
    pub waiters: u64,
    /// Event counters since startup.
    pub counts: Counts,
    /// Statistics of each group that has entries or waiters.
    pub groups: BTreeMap<GroupId, GroupStats>,
}

/// The statistics of one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupStats {
    /// The total charge of the group's entries.
    pub bytes: u64,
    /// The number of entries.
    pub entries: u64,
    /// The total charge of entries received as standby copies.
    pub copied_bytes: u64,
    /// Entries received as standby copies.
    pub copies: u64,
    /// Callers waiting for the group's keys.
    pub waiters: u64,
}

/// Event counters since startup. Each removal is counted once, under its cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Inserted, including replacements.
    pub stored: u64,
    /// Replaced, or removed because a newer result could not be stored.
    pub displaced: u64,
    /// Evicted to free memory.
    pub evicted: u64,
    /// Removed after the TTL and all stale windows ended.
    pub expired: u64,
    /// Removed by a lookup or reset because of obsolete stamps.
    pub voided: u64,
    /// Removed by a delete, or by an expire when there is no stale window.
    pub deleted: u64,
    /// Valid but not stored: the value exceeded `max_value_bytes`, eviction could not free enough memory, or it
    /// exceeded a shard's share of the budget and was not admitted.
    pub rejected: u64,
    /// The ages of entries at eviction.
    pub evicted_ages: Ages,
}

impl Counts {
    pub(super) fn add(&mut self, other: &Self) {
        self.stored += other.stored;
        self.displaced += other.displaced;
        self.evicted += other.evicted;
        self.expired += other.expired;
        self.voided += other.voided;
        self.deleted += other.deleted;
        self.rejected += other.rejected;
        let ages = &other.evicted_ages;
        self.evicted_ages.sum_ms += ages.sum_ms;
        for (count, other_count) in self.evicted_ages.counts.iter_mut().zip(ages.counts) {
            *count += other_count;
        }
    }
}
