//! Incoming partition transfers and standby copies.
//!
//! Transferred entries are stored under the partition's future tenure. Local invalidations are recorded, so that a
//! transfer cannot restore an older value.
//!
//! A partition is *expected* from before its first entry until its transfer ends. If it exceeds the limit on recorded
//! invalidations, its remaining entries are rejected.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::Cache;
use super::budget::charge;
use super::entries::{History, Insertion};
use super::entry::{Entry, EntryParts};
use super::feed::Usage;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Incarnation, Millis, Partition, Tenure};

/// Maximum number of keys invalidated in one incoming partition. Beyond it, the rest of the transfer is rejected.
pub(crate) const ARRIVAL_VOIDS_MAX: usize = 4_096;

/// The transfers and copy streams that this node expects.
#[derive(Default)]
pub(super) struct Incoming {
    has_transfers: AtomicBool,
    transfers: Mutex<HashMap<Partition, IncomingPartition>>,
    /// Partitions copied to this node, with their stamps. Only the owner invalidates these entries.
    copied: Mutex<HashMap<Partition, (Tenure, StreamId)>>,
}

/// Identifies a stream from another member. A later stream supersedes an earlier one, whose delayed entries could
/// otherwise undo the later stream's invalidations.
///
/// The sender assigns the numbers, so the order of arrival does not matter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    /// The sender's incarnation.
    pub start: Incarnation,
    /// The sequence number within that incarnation.
    pub number: u64,
}

struct IncomingPartition {
    tenure: Tenure,
    stream: StreamId,
    /// Hashes of locally invalidated keys.
    invalidated: HashSet<u64>,
    is_closed: bool,
}

impl Incoming {
    /// Records a local invalidation. The caller must hold the shard lock.
    pub(super) fn record_invalidation(&self, hash: KeyHash) {
        if !self.has_transfers.load(Ordering::Acquire) {
            return;
        }
        if let Some(transfer) = self.transfers.lock().get_mut(&hash.partition()) {
            if transfer.invalidated.len() < ARRIVAL_VOIDS_MAX {
                transfer.invalidated.insert(hash.0);
            } else {
                transfer.is_closed = true;
            }
        }
    }

    /// Whether an entry from the previous owner can be accepted without undoing a local invalidation. `stream` is
    /// `None` for a direct lookup. The caller must hold the shard lock.
    fn accepts(&self, hash: KeyHash, tenure: Tenure, stream: Option<StreamId>) -> bool {
        let transfers = self.transfers.lock();
        let transfer = transfers.get(&hash.partition());
        transfer.is_some_and(|transfer| {
            let is_match =
                transfer.tenure == tenure && stream.is_none_or(|stream| stream == transfer.stream);
            is_match && !transfer.is_closed && !transfer.invalidated.contains(&hash.0)
        })
    }
}

impl Cache {
    /// Starts accepting entries of these partitions for `tenure` on `stream`. A later tenure supersedes an earlier one,
    /// as does a later stream of the same tenure.
    ///
    /// Call this before the node owns the partitions, when no local invalidation can have occurred. `may_expect` checks
    /// that for each partition, under the lock that invalidations take.
    pub fn expect(
        &self,
        partitions: impl IntoIterator<Item = Partition>,
        (tenure, stream): (Tenure, StreamId),
        may_expect: impl Fn(Partition) -> bool,
    ) {
        let incoming = &self.inner.incoming;
        let mut transfers = incoming.transfers.lock();
        // Set before `may_expect` runs, so that any later invalidation sees the partition as expected.
        incoming.has_transfers.store(true, Ordering::SeqCst);
        for partition in partitions {
            match transfers.get_mut(&partition) {
                Some(existing) if (existing.tenure, existing.stream) > (tenure, stream) => continue,
                // Keep the recorded invalidations.
                Some(existing) if existing.tenure == tenure => {
                    existing.stream = stream;
                    continue;
                }
                _ if !may_expect(partition) => continue,
                _ => {}
            }
            transfers.insert(
                partition,
                IncomingPartition {
                    tenure,
                    stream,
                    invalidated: HashSet::new(),
                    is_closed: false,
                },
            );
        }
        incoming
            .has_transfers
            .store(!transfers.is_empty(), Ordering::SeqCst);
    }

    /// Stops accepting entries of the transfers that match the predicate.
    pub fn expect_no_more(&self, is_finished: impl Fn(Partition, Tenure, StreamId) -> bool) {
        let incoming = &self.inner.incoming;
        let mut transfers = incoming.transfers.lock();
        transfers.retain(|partition, transfer| {
            !is_finished(*partition, transfer.tenure, transfer.stream)
        });
        incoming
            .has_transfers
            .store(!transfers.is_empty(), Ordering::SeqCst);
    }

    /// Starts accepting copies of these partitions with `stamp` on `stream`. A later stamp supersedes an earlier one,
    /// as does a later stream with the same stamp.
    ///
    /// `may_expect` filters the partitions, under the lock that every imported copy takes.
    pub fn expect_copies(
        &self,
        partitions: impl IntoIterator<Item = Partition>,
        (stamp, stream): (Tenure, StreamId),
        may_expect: impl Fn(Partition) -> bool,
    ) {
        let mut copied = self.inner.incoming.copied.lock();
        for partition in partitions {
            let is_later = copied
                .get(&partition)
                .is_some_and(|existing| *existing > (stamp, stream));
            if !is_later && may_expect(partition) {
                copied.insert(partition, (stamp, stream));
            }
        }
    }

    /// Stops accepting copies whose partition, stamp and stream match the predicate.
    pub fn expect_no_more_copies(&self, is_finished: impl Fn(Partition, Tenure, StreamId) -> bool) {
        let mut copied = self.inner.incoming.copied.lock();
        copied.retain(|partition, (stamp, stream)| !is_finished(*partition, *stamp, *stream));
    }

    /// Stores a copy of the owner's entry if its stamp and stream are expected and no newer entry exists. Returns
    /// whether it was stored.
    ///
    /// A [spare](Usage::is_spare) entry is stored only if it fits without eviction.
    pub fn import_copy(
        &self,
        parts: &EntryParts<'_>,
        (stream, usage): (StreamId, Usage),
        now: Millis,
    ) -> bool {
        let hash = KeyHash::of(parts.group, parts.key);
        let entry = Entry::copy(parts);
        self.assign_policy(&entry);
        let fits = || self.inner.budget.fits(charge(&entry));
        if entry.expires_at() <= now || (usage.is_spare && !fits()) {
            return false;
        }
        let insertion = Insertion::Moved(usage.history);
        self.evict_ahead(hash, &entry, insertion);
        let mut shard = self.shard(hash);
        let copied = &self.inner.incoming.copied;
        let expected = copied.lock().get(&parts.partition).copied();
        expected == Some((parts.tenure, stream))
            && self.put_locked(&mut shard, hash, &entry, insertion)
    }

    /// Whether the key may be fetched from the owner that preceded `tenure`.
    #[must_use]
    pub fn is_expected(&self, hash: KeyHash, tenure: Tenure) -> bool {
        self.inner.incoming.has_transfers.load(Ordering::Acquire)
            && self.inner.incoming.accepts(hash, tenure, None)
    }

    /// Stores a transferred entry if its tenure and stream are expected, the key was not invalidated locally, and no
    /// newer entry exists. Returns whether it was stored.
    ///
    /// The entry keeps its access history. In an LRU group it becomes the most recently used.
    pub fn import(
        &self,
        parts: &EntryParts<'_>,
        (stream, history): (StreamId, History),
        now: Millis,
    ) -> bool {
        let insertion = Insertion::Moved(history);
        let hash = KeyHash::of(parts.group, parts.key);
        let entry = Entry::new(parts);
        self.assign_policy(&entry);
        if entry.expires_at() <= now {
            return false;
        }
        self.evict_ahead(hash, &entry, insertion);
        let mut shard = self.shard(hash);
        self.inner
            .incoming
            .accepts(hash, parts.tenure, Some(stream))
            && self.put_locked(&mut shard, hash, &entry, insertion)
    }
}
