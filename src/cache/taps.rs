//! Change-feed subscriptions: each forwards the changes of a set of partitions to another member's feed.
//!
//! They are checked under the shard lock on every insertion and invalidation. Hits cause only periodic access reports.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use tokio::sync::watch;

use super::Cache;
use super::entries::Tour;
use super::entry::{Entry, Kind, Phase};
use super::feed::{Feed, Receipt, Usage, Void};
use crate::hash::{KeyHash, PARTITIONS, SHARDS};
use crate::ids::{GroupId, Millis, NodeId, Partition};

/// Entries exported per acquisition of a shard lock, which takes about 20 µs.
const WALKED_AT_ONCE: usize = 128;

/// Slots scanned per acquisition of a shard lock. Skipping another partition's slot costs 1/20 as much as reading an
/// entry.
const PASSED_AT_ONCE: usize = 4_096;

/// A batch ends once it has this many bytes, which limits the burst above `transfer.max_rate`.
const BATCH_BYTES: u64 = 64 << 10;

/// A bit set of partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionSet(Box<[u64; PARTITIONS / 64]>);

impl PartitionSet {
    /// Whether the set contains `partition`.
    #[must_use]
    pub fn contains(&self, partition: Partition) -> bool {
        let at = usize::from(partition.0);
        self.0[at / 64] >> (at % 64) & 1 == 1
    }

    /// The number of partitions in the set.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Partition> + '_ {
        let all = (0..=u16::MAX).take(PARTITIONS).map(Partition);
        all.filter(|partition| self.contains(*partition))
    }
}

impl FromIterator<Partition> for PartitionSet {
    fn from_iter<I: IntoIterator<Item = Partition>>(partitions: I) -> Self {
        let mut words = Box::new([0; PARTITIONS / 64]);
        for partition in partitions {
            let at = usize::from(partition.0);
            words[at / 64] |= 1 << (at % 64);
        }
        Self(words)
    }
}

/// The subscriptions of a cache.
#[derive(Default)]
pub(super) struct Taps {
    any: AtomicBool,
    /// Whether any subscriber is a standby.
    any_copied: AtomicBool,
    taps: RwLock<Vec<Tap>>,
    /// Signals every change of the subscriptions.
    changes: watch::Sender<()>,
}

struct Tap {
    /// The receiving member.
    to: NodeId,
    partitions: PartitionSet,
    /// The subscribed groups, sorted; `None` for all groups.
    groups: Option<Box<[GroupId]>>,
    feed: Feed,
}

impl Tap {
    fn is_on(&self, group: GroupId, partition: Partition) -> bool {
        let is_meant = |groups: &[GroupId]| groups.binary_search(&group).is_ok();
        self.partitions.contains(partition) && self.groups.as_deref().is_none_or(is_meant)
    }
}

impl Taps {
    /// Publishes a newly stored entry.
    ///
    /// Copies are not forwarded. This member may still be transferring the partition while the new owner already sends
    /// it copies as the future standby. A forwarded copy would return to the owner, possibly after a delete of its key.
    pub(super) fn offer(&self, entry: &Entry, hash: KeyHash) {
        if !self.any.load(Ordering::Acquire) || !may_leave(entry) || entry.is_copy() {
            return;
        }
        for tap in self.taps.read().iter() {
            if tap.is_on(entry.group(), hash.partition()) {
                // Best effort: the receiver loads a missing entry itself.
                let _is_in = tap.feed.offer(entry);
            }
        }
    }

    /// Reports a hit to standbys, rate-limited per entry.
    #[inline]
    pub(super) fn used(&self, entry: &Entry, hash: KeyHash, now: Millis) {
        if self.any_copied.load(Ordering::Relaxed) && entry.is_to_be_reported(now) {
            self.report_used(entry, hash);
        }
    }

    #[cold]
    fn report_used(&self, entry: &Entry, hash: KeyHash) {
        for tap in self.taps.read().iter() {
            if tap.groups.is_some() && tap.is_on(entry.group(), hash.partition()) {
                tap.feed.used(hash);
            }
        }
    }

    /// Publishes an invalidation and returns the subscribers' receipts. For a remote invalidation, `from` holds the
    /// sender and whether it is an echo.
    ///
    /// The sender has already applied it. However, if the partition is moving back to the sender, the old value may be
    /// in transit, so the invalidation is echoed. Echoes are not echoed, which prevents a loop.
    pub(super) fn void(
        &self,
        void: impl Fn(bool) -> Void,
        (group, partition): (GroupId, Partition),
        from: Option<(NodeId, bool)>,
    ) -> Vec<Receipt> {
        if !self.any.load(Ordering::Acquire) {
            return Vec::new();
        }
        let taps = self.taps.read();
        let tapped = taps.iter().filter(|tap| tap.is_on(group, partition));
        let heard = tapped.filter_map(|tap| match from {
            Some((from, is_echo)) if from == tap.to => {
                let moves_back = !is_echo && tap.groups.is_none();
                moves_back.then(|| tap.feed.void(void(true)))
            }
            _ => Some(tap.feed.void(void(false))),
        });
        heard.collect()
    }
}

impl Taps {
    fn note(&self, all: &[Tap]) {
        all.iter().for_each(|tap| tap.feed.is_one_of(all.len()));
        let any_copied = all.iter().any(|tap| tap.groups.is_some());
        self.any_copied.store(any_copied, Ordering::Release);
        self.any.store(!all.is_empty(), Ordering::Release);
        self.changes.send_replace(());
    }
}

/// Whether the entry may be sent to another member. A standby's own loads and cached errors are local.
fn may_leave(entry: &Entry) -> bool {
    !entry.is_standby() && !matches!(entry.kind(), Kind::Error(_))
}

/// The progress of exporting existing entries to a feed. Shards are visited in round-robin order, frequently used
/// entries first.
#[derive(Debug)]
pub struct Walk {
    partitions: PartitionSet,
    /// The cursor of each shard; `None` once it is finished.
    tours: Vec<Option<Tour>>,
    next: usize,
    left: usize,
    /// See [`Usage::is_spare`].
    is_spare: bool,
    /// Work done so far, in slots scanned. An inspected entry counts as `PASSED_AT_ONCE / WALKED_AT_ONCE` slots.
    work: usize,
}

impl Walk {
    /// Creates a walk over the entries of these partitions.
    #[must_use]
    pub fn over(partitions: PartitionSet) -> Self {
        Self {
            partitions,
            tours: vec![Some(Tour::default()); SHARDS],
            next: 0,
            left: SHARDS,
            is_spare: false,
            work: 0,
        }
    }

    /// As [`over`](Self::over), but marks every entry with [`Usage::is_spare`].
    #[must_use]
    pub fn spare(partitions: PartitionSet) -> Self {
        Self {
            is_spare: true,
            ..Self::over(partitions)
        }
    }

    /// Whether the walk is complete.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.left == 0
    }
}

impl Cache {
    /// Subscribes member `to`'s `feed` to changes in these partitions. Export existing entries with
    /// [`walk`](Self::walk), which must start after this call.
    pub fn tap(&self, to: NodeId, partitions: PartitionSet, feed: Feed) {
        self.set_tap(Tap {
            to,
            partitions,
            groups: None,
            feed,
        });
    }

    /// Subscribes `feed` to changes and access reports of these groups and partitions, replacing its previous
    /// subscription.
    pub fn tap_groups(
        &self,
        to: NodeId,
        partitions: PartitionSet,
        mut groups: Box<[GroupId]>,
        feed: Feed,
    ) {
        groups.sort_unstable();
        self.set_tap(Tap {
            to,
            partitions,
            groups: Some(groups),
            feed,
        });
    }

    fn set_tap(&self, tap: Tap) {
        let mut all = self.inner.taps.taps.write();
        all.retain(|other| !other.feed.is(&tap.feed));
        all.push(tap);
        self.inner.taps.note(&all);
    }

    /// Unsubscribes `feed`. A concurrent insertion or invalidation may still reach it.
    pub fn untap(&self, feed: &Feed) {
        let taps = &self.inner.taps;
        let mut all = taps.taps.write();
        all.retain(|tap| !tap.feed.is(feed));
        taps.note(&all);
    }

    /// Returns a receiver that is notified whenever the subscriptions change.
    #[must_use]
    pub fn tap_changes(&self) -> watch::Receiver<()> {
        self.inner.taps.changes.subscribe()
    }

    /// Records accesses reported by the owner. Returns the hashes that are not cached here.
    pub fn used(&self, hashes: &[KeyHash]) -> Vec<KeyHash> {
        let is_missing = |hash: &&KeyHash| {
            self.inner.demand.used(**hash);
            !self.shard(**hash).touch(**hash)
        };
        hashes.iter().filter(is_missing).copied().collect()
    }

    /// Enqueues the entries with these hashes that satisfy `is_meant`, until `feed` is full.
    pub fn offer_again(
        &self,
        hashes: &[KeyHash],
        feed: &Feed,
        now: Millis,
        is_meant: impl Fn(&Entry) -> bool,
    ) {
        for hash in hashes {
            let shard = self.shard(*hash);
            let entry = shard.peek_hash(*hash).filter(|entry| {
                entry.phase(now) != Phase::Dead && may_leave(entry) && is_meant(entry)
            });
            if !entry.is_none_or(|entry| feed.has_room() && feed.offer(entry)) {
                return;
            }
        }
    }

    /// Repeats [`walk`](Self::walk) until it has done the work of one step in a full shard, the walk ends, or `feed` is
    /// full. Returns the bytes of keys and values offered.
    ///
    /// A caller that pauses after each batch therefore pauses in proportion to the work, not to the number of shards.
    pub(crate) fn walk_batch(
        &self,
        walk: &mut Walk,
        feed: &Feed,
        now: Millis,
        is_meant: impl Fn(&Entry) -> bool,
    ) -> u64 {
        let (mut bytes, limit) = (0, walk.work + PASSED_AT_ONCE);
        while walk.work < limit && bytes < BATCH_BYTES && !walk.is_over() && feed.has_room() {
            bytes += self.walk(walk, feed, now, &is_meant);
        }
        bytes
    }

    /// Enqueues the walk's next unexpired entries that satisfy `is_meant`, each shard's frequently used entries first.
    /// Returns the bytes of keys and values enqueued.
    ///
    /// Holds one shard lock briefly. Does nothing while the feed is full.
    pub fn walk(
        &self,
        walk: &mut Walk,
        feed: &Feed,
        now: Millis,
        is_meant: impl Fn(&Entry) -> bool,
    ) -> u64 {
        while walk.left > 0 && feed.has_room() {
            let index = walk.next;
            walk.next = (index + 1) % SHARDS;
            let Some(mut tour) = walk.tours[index] else {
                continue;
            };
            let (mut bytes, is_spare) = (0, walk.is_spare);
            let shard = self.inner.shards[index].lock();
            let (partitions, at_once) = (&walk.partitions, (PASSED_AT_ONCE, WALKED_AT_ONCE));
            let is_there = |partition| partitions.contains(partition);
            // An export scans each slot twice. At least 1, so that every step counts towards a batch's limit.
            walk.work += (2 * shard.len()).clamp(1, PASSED_AT_ONCE);
            let is_over = shard.show(&mut tour, at_once, is_there, |entry, history| {
                walk.work += PASSED_AT_ONCE / WALKED_AT_ONCE;
                let is_alive = entry.phase(now) != Phase::Dead;
                if !(is_alive && may_leave(entry) && is_meant(entry)) {
                    return true;
                }
                let is_in = feed.has_room() && feed.offer_used(entry, Usage { history, is_spare });
                bytes += if is_in {
                    entry.payload_bytes() as u64
                } else {
                    0
                };
                is_in
            });
            walk.tours[index] = (!is_over).then_some(tour);
            walk.left -= usize::from(is_over);
            return bytes;
        }
        0
    }
}
