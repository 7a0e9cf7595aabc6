//! Invalidation (delete, expire, reset and loss of ownership) and the sweep of expired entries.

use std::collections::BTreeMap;

use super::Cache;
use super::accounts::RemovalCause;
use super::entries::Cursor;
use super::entry::Entry;
use super::feed::{Invalidation, InvalidationKind, Receipt};
use super::flight::Flight;
use gcache_types::hash::{KeyHash, SHARDS};
use gcache_types::ids::{Generation, GroupId, Millis, NodeId, Partition};

/// Entries examined per acquisition of a shard lock. A removal takes about 0.6 µs, so readers wait less than 0.1 ms.
const CHUNK: usize = 128;

/// Expiry times read per acquisition of a shard lock, which also takes less than 0.1 ms.
const EXPIRY_CHUNK: usize = 1 << 16;

/// The position of an incremental pass over all shards.
#[derive(Clone, Copy, Debug, Default)]
pub struct SweepCursor {
    pub(super) shard: usize,
    pub(super) cursor: Cursor,
}

impl SweepCursor {
    /// Whether the pass is complete.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.shard == SHARDS
    }
}

/// The result of invalidating a key.
#[derive(Debug)]
pub struct InvalidationResult {
    /// Whether the key had an entry, servable or not.
    pub found: bool,
    /// One receipt for each member that must apply the invalidation before it is acknowledged.
    pub receipts: Vec<Receipt>,
}

/// The entries and memory reclaimed by a reset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reset {
    /// Entries dropped.
    pub entries: u64,
    /// Bytes released.
    pub bytes: u64,
}

impl Cache {
    /// Removes the key's entry and closes its flights in all roles. Existing waiters receive their result, but it is
    /// not stored, and later callers start a new flight.
    pub fn delete(&self, group: GroupId, key: &[u8], hash: KeyHash) -> InvalidationResult {
        // A delete does not use the time.
        self.invalidate_key(
            (group, key, hash),
            InvalidationKind::Delete,
            Millis(0),
            None,
        )
    }

    /// Marks the key's value stale and starts its stale windows at `now`, or removes it if it has none. Closes flights
    /// like [`delete`](Self::delete), so that an earlier origin read is not cached as fresh.
    pub fn expire(
        &self,
        group: GroupId,
        key: &[u8],
        hash: KeyHash,
        now: Millis,
    ) -> InvalidationResult {
        self.invalidate_key((group, key, hash), InvalidationKind::Expire, now, None)
    }

    /// Applies an invalidation from the source of a transfer or copy stream. Returns receipts for the members to which
    /// it is forwarded.
    pub fn apply_void(
        &self,
        invalidation: &Invalidation,
        from: NodeId,
        now: Millis,
    ) -> Vec<Receipt> {
        let key = (invalidation.group, &*invalidation.key, invalidation.hash);
        self.invalidate_key(
            key,
            invalidation.verb,
            now,
            Some((from, invalidation.is_echo)),
        )
        .receipts
    }

    /// As [`apply_void`](Self::apply_void), for a standby's copy. The invalidation is never echoed to the owner.
    pub fn apply_copied_void(
        &self,
        invalidation: &Invalidation,
        from: NodeId,
        now: Millis,
    ) -> Vec<Receipt> {
        let key = (invalidation.group, &*invalidation.key, invalidation.hash);
        self.invalidate_key(key, invalidation.verb, now, Some((from, true)))
            .receipts
    }

    /// Runs entirely under the shard lock, so that feeds see changes in the same order as the cache.
    fn invalidate_key(
        &self,
        (group, key, hash): (GroupId, &[u8], KeyHash),
        verb: InvalidationKind,
        now: Millis,
        from: Option<(NodeId, bool)>,
    ) -> InvalidationResult {
        let inner = &self.inner;
        let mut shard = self.shard(hash);
        shard.flights.close_key(group, key, hash);
        let found = match verb {
            InvalidationKind::Delete => {
                shard.remove((group, key, hash), RemovalCause::Deleted, &inner.budget)
            }
            InvalidationKind::Expire => shard.expire((group, key, hash), now, &inner.budget),
        };
        let expires_at = (verb == InvalidationKind::Expire).then_some(now);
        inner.demand.record_invalidation(hash, expires_at);
        if from.is_none() {
            inner.incoming.record_invalidation(hash);
        }
        let invalidation = |is_echo| Invalidation {
            group,
            key: key.into(),
            hash,
            verb,
            is_echo,
        };
        let receipts =
            inner
                .subscriptions
                .publish_invalidation(invalidation, (group, hash.partition()), from);
        InvalidationResult { found, receipts }
    }

    /// Closes flights and removes entries older than each group's generation in `resets`. Their stamps already
    /// invalidate the entries; this reclaims their memory.
    ///
    /// Scans the whole cache, holding each lock briefly. Blocks for about 0.1 s per million entries scanned and 0.6 s
    /// per million removed.
    pub fn reset(&self, resets: &BTreeMap<GroupId, Generation>) -> Reset {
        self.reset_in_parts(resets, || {})
    }

    /// As [`reset`](Self::reset), but calls `between` with no lock held after each step of less than a millisecond.
    pub fn reset_in_parts(
        &self,
        resets: &BTreeMap<GroupId, Generation>,
        between: impl Fn(),
    ) -> Reset {
        let is_older = |group: GroupId, generation: Generation| {
            resets
                .get(&group)
                .is_some_and(|current| generation < *current)
        };
        self.invalidate_where(
            |flight| is_older(flight.group, flight.token.generation),
            |entry| is_older(entry.group(), entry.generation()),
            between,
        )
    }

    /// Closes every flight and removes every entry. Required when the cluster changes, because stamps of different
    /// clusters are not comparable. Takes as long as [`reset`](Self::reset).
    pub fn clear(&self) -> Reset {
        self.inner.demand.clear();
        self.invalidate_where(|_| true, |_| true, || {})
    }

    fn invalidate_where(
        &self,
        is_closed: impl Fn(&Flight) -> bool,
        is_obsolete: impl Fn(&Entry) -> bool,
        between: impl Fn(),
    ) -> Reset {
        let mut reset = Reset::default();
        for shard in &self.inner.shards {
            shard.lock().flights.close_where(&is_closed);
            let mut cursor = Cursor::default();
            while !cursor.is_at_end() {
                let mut shard = shard.lock();
                let removed =
                    shard.invalidate_batch(&mut cursor, CHUNK, &is_obsolete, &self.inner.budget);
                drop(shard);
                reset.entries += removed.0;
                reset.bytes += removed.1;
                between();
            }
        }
        reset
    }

    /// Closes the flights of all partitions that satisfy `is_lost`, so that later callers cannot join them. Stamps
    /// already invalidate their entries and results. Returns the number of flights closed.
    ///
    /// `is_lost` runs under a lock: it must be quick, and must not call the cache.
    pub fn close_partitions(&self, is_lost: impl Fn(Partition) -> bool) -> usize {
        let close = |shard: &parking_lot::Mutex<super::Shard>| {
            shard
                .lock()
                .flights
                .close_where(|flight| is_lost(flight.hash.partition()))
        };
        self.inner.shards.iter().map(close).sum()
    }

    /// Removes all entries that are past their TTL and stale windows at `now`. Returns the number removed.
    pub fn sweep(&self, now: Millis) -> usize {
        let (mut round, mut dropped) = (SweepCursor::default(), 0);
        while !round.is_over() {
            dropped += self.sweep_some(&mut round, now);
        }
        dropped
    }

    /// Performs one step of [`sweep`](Self::sweep) and returns the number removed. Use the same `now` for the whole
    /// round.
    ///
    /// Holds one shard lock briefly.
    pub fn sweep_some(&self, round: &mut SweepCursor, now: Millis) -> usize {
        let Some(shard) = self.inner.shards.get(round.shard) else {
            return 0;
        };
        let mut shard = shard.lock();
        let dropped = shard.sweep_some(
            &mut round.cursor,
            (CHUNK, EXPIRY_CHUNK),
            now,
            &self.inner.budget,
        );
        if round.cursor.is_at_end() {
            *round = SweepCursor {
                shard: round.shard + 1,
                cursor: Cursor::default(),
            };
        }
        dropped
    }

    /// Incrementally removes expired entries from the sample used for sizing estimates. Call it about once per second.
    pub fn sweep_sample(&self, now: Millis) {
        self.inner.demand.sweep(now);
    }
}
