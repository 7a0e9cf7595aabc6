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
use super::entries::{Entrance, History};
use super::entry::{Entry, EntryParts};
use super::feed::Usage;
use crate::hash::KeyHash;
use crate::ids::{Incarnation, Millis, Partition, Tenure};

/// Maximum number of keys invalidated in one incoming partition. Beyond it, the rest of the transfer is rejected.
pub const ARRIVAL_VOIDS_MAX: usize = 4_096;

/// The transfers and copy streams that this node expects.
#[derive(Default)]
pub(super) struct Arrivals {
    any: AtomicBool,
    all: Mutex<HashMap<Partition, Arrival>>,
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

struct Arrival {
    tenure: Tenure,
    stream: StreamId,
    /// Hashes of locally invalidated keys.
    voided: HashSet<u64>,
    is_closed: bool,
}

impl Arrivals {
    /// Records a local invalidation. The caller must hold the shard lock.
    pub(super) fn voided(&self, hash: KeyHash) {
        if !self.any.load(Ordering::Acquire) {
            return;
        }
        if let Some(arrival) = self.all.lock().get_mut(&hash.partition()) {
            if arrival.voided.len() < ARRIVAL_VOIDS_MAX {
                arrival.voided.insert(hash.0);
            } else {
                arrival.is_closed = true;
            }
        }
    }

    /// Whether an entry from the previous owner can be accepted without undoing a local invalidation. `stream` is
    /// `None` for a direct lookup. The caller must hold the shard lock.
    fn accepts(&self, hash: KeyHash, tenure: Tenure, stream: Option<StreamId>) -> bool {
        let all = self.all.lock();
        let arrival = all.get(&hash.partition());
        arrival.is_some_and(|arrival| {
            let is_it =
                arrival.tenure == tenure && stream.is_none_or(|stream| stream == arrival.stream);
            is_it && !arrival.is_closed && !arrival.voided.contains(&hash.0)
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
        let arrivals = &self.inner.arrivals;
        let mut all = arrivals.all.lock();
        // Set before `may_expect` runs, so that any later invalidation sees the partition as expected.
        arrivals.any.store(true, Ordering::SeqCst);
        for partition in partitions {
            match all.get_mut(&partition) {
                Some(known) if (known.tenure, known.stream) > (tenure, stream) => continue,
                // Keep the recorded invalidations.
                Some(known) if known.tenure == tenure => {
                    known.stream = stream;
                    continue;
                }
                _ if !may_expect(partition) => continue,
                _ => {}
            }
            all.insert(
                partition,
                Arrival {
                    tenure,
                    stream,
                    voided: HashSet::new(),
                    is_closed: false,
                },
            );
        }
        arrivals.any.store(!all.is_empty(), Ordering::SeqCst);
    }

    /// Stops accepting entries of the transfers that match the predicate.
    pub fn expect_no_more(&self, is_over: impl Fn(Partition, Tenure, StreamId) -> bool) {
        let arrivals = &self.inner.arrivals;
        let mut all = arrivals.all.lock();
        all.retain(|partition, arrival| !is_over(*partition, arrival.tenure, arrival.stream));
        arrivals.any.store(!all.is_empty(), Ordering::SeqCst);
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
        let mut copied = self.inner.arrivals.copied.lock();
        for partition in partitions {
            let is_later = copied
                .get(&partition)
                .is_some_and(|known| *known > (stamp, stream));
            if !is_later && may_expect(partition) {
                copied.insert(partition, (stamp, stream));
            }
        }
    }

    /// Stops accepting copies whose partition, stamp and stream match the predicate.
    pub fn expect_no_more_copies(&self, is_over: impl Fn(Partition, Tenure, StreamId) -> bool) {
        let mut copied = self.inner.arrivals.copied.lock();
        copied.retain(|partition, (stamp, stream)| !is_over(*partition, *stamp, *stream));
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
        self.note_order(&entry);
        let has_room = || self.inner.budget.fits(charge(&entry));
        if entry.ends_at() <= now || (usage.is_spare && !has_room()) {
            return false;
        }
        let entrance = Entrance::Moved(usage.history);
        self.make_room(hash, &entry, entrance);
        let mut shard = self.shard(hash);
        let copied = &self.inner.arrivals.copied;
        let expected = copied.lock().get(&parts.partition).copied();
        expected == Some((parts.tenure, stream))
            && self.put_under(&mut shard, hash, &entry, entrance)
    }

    /// Whether the key may be fetched from the owner that preceded `tenure`.
    #[must_use]
    pub fn is_expected(&self, hash: KeyHash, tenure: Tenure) -> bool {
        self.inner.arrivals.any.load(Ordering::Acquire)
            && self.inner.arrivals.accepts(hash, tenure, None)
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
        let entrance = Entrance::Moved(history);
        let hash = KeyHash::of(parts.group, parts.key);
        let entry = Entry::new(parts);
        self.note_order(&entry);
        if entry.ends_at() <= now {
            return false;
        }
        self.make_room(hash, &entry, entrance);
        let mut shard = self.shard(hash);
        self.inner
            .arrivals
            .accepts(hash, parts.tenure, Some(stream))
            && self.put_under(&mut shard, hash, &entry, entrance)
    }
}
