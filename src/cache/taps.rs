//! Where what happens to partitions is also reported: each tap is a set of partitions and the feed of the
//! member that is to have them.
//!
//! Looked at on every store and every delete, under the shard's lock; hits know nothing of it.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use tokio::sync::watch;

use super::Cache;
use super::entries::Tour;
use super::entry::{Entry, Kind, Phase};
use super::feed::{Feed, Receipt, Usage, Void};
use crate::hash::{KeyHash, PARTITIONS, SHARDS};
use crate::ids::{GroupId, Millis, NodeId, Partition};

/// How many entries are looked at under one hold of a shard's lock, while a feed is given what is there. That takes
/// some 20 µs.
const WALKED_AT_ONCE: usize = 128;

/// How many are passed over meanwhile that are of other partitions: they are known by their slots, at a twentieth of the
/// cost of a look at the entry.
const PASSED_AT_ONCE: usize = 4_096;

/// A batch ends once it has this many bytes, which limits the burst above `transfer.max_rate`.
const BATCH_BYTES: u64 = 64 << 10;

/// Some of the partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionSet(Box<[u64; PARTITIONS / 64]>);

impl PartitionSet {
    /// Whether it has this one.
    #[must_use]
    pub fn contains(&self, partition: Partition) -> bool {
        let at = usize::from(partition.0);
        self.0[at / 64] >> (at % 64) & 1 == 1
    }

    /// Returns how many it has.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether it has none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All of it, in ascending order.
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

/// The taps of a cache.
#[derive(Default)]
pub(super) struct Taps {
    any: AtomicBool,
    /// Whether any is a standby's.
    any_copied: AtomicBool,
    taps: RwLock<Vec<Tap>>,
    /// Tells of every change of `taps`.
    changes: watch::Sender<()>,
}

struct Tap {
    /// The member that hears of it.
    to: NodeId,
    partitions: PartitionSet,
    /// The groups that the receiver hears of, in order; none for all.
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
    /// An entry was stored.
    ///
    /// A copy is not passed on. This member may still give the partition away by its view, while the next owner
    /// acts and copies to it, because it is about to be the standby: then the copy would return to its owner,
    /// and may arrive after a delete that the owner heard of in between.
    pub(super) fn offer(&self, entry: &Entry, hash: KeyHash) {
        if !self.any.load(Ordering::Acquire) || !may_leave(entry) || entry.is_copy() {
            return;
        }
        for tap in self.taps.read().iter() {
            if tap.is_on(entry.group(), hash.partition()) {
                // Nobody counts on it: it is loaded again where it is missing.
                let _is_in = tap.feed.offer(entry);
            }
        }
    }

    /// An entry was served: the member that keeps a copy hears so once in a while.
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

    /// A key's value was taken back, here or where it was heard from: returns what the other members are to
    /// hear. `from` says who that was, and whether it had heard of it from here.
    ///
    /// That member has taken it back itself. But if its partition moves back to it already, the value may be on its way there,
    /// since it came from there before this did: then it hears an echo. An echo has none, or there would be no end of them.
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

/// Whether another member may serve it as it is. What a standby keeps is for itself, and a failure
/// concerns only the member that met it.
fn may_leave(entry: &Entry) -> bool {
    !entry.is_standby() && !matches!(entry.kind(), Kind::Error(_))
}

/// How far a feed has been given what was in the cache before it: what is used most before the rest, through all shards in
/// turn.
#[derive(Debug)]
pub struct Walk {
    partitions: PartitionSet,
    /// Where each shard goes on; none where nothing is left.
    tours: Vec<Option<Tour>>,
    next: usize,
    left: usize,
    /// Whether all of it only fills room that nobody needs.
    is_spare: bool,
    /// Work done so far, in slots scanned. An inspected entry counts as `PASSED_AT_ONCE / WALKED_AT_ONCE` slots.
    work: usize,
}

impl Walk {
    /// A walk over the entries of these partitions, which has not begun.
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

    /// The same, of what only fills room that nobody needs: [`Usage::is_spare`].
    #[must_use]
    pub fn spare(partitions: PartitionSet) -> Self {
        Self {
            is_spare: true,
            ..Self::over(partitions)
        }
    }

    /// Whether everything was looked at.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.left == 0
    }
}

impl Cache {
    /// Reports to `feed`, which is `to`'s, from now on what happens to these partitions. What is there already is for
    /// [`walk`](Self::walk), which must begin after this.
    pub fn tap(&self, to: NodeId, partitions: PartitionSet, feed: Feed) {
        self.set_tap(Tap {
            to,
            partitions,
            groups: None,
            feed,
        });
    }

    /// Reports to `feed` from now on what happens to these groups in these partitions, whatever it was given
    /// before, and which of their keys are in use.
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

    /// Reports nothing more to `feed`, but for a store or a delete that is under way.
    pub fn untap(&self, feed: &Feed) {
        let taps = &self.inner.taps;
        let mut all = taps.taps.write();
        all.retain(|tap| !tap.feed.is(feed));
        taps.note(&all);
    }

    /// Tells when other members are to hear of what happens here, or other feeds carry it.
    #[must_use]
    pub fn tap_changes(&self) -> watch::Receiver<()> {
        self.inner.taps.changes.subscribe()
    }

    /// These keys were used where their owner is. Those that are not here.
    pub fn used(&self, hashes: &[KeyHash]) -> Vec<KeyHash> {
        let is_missing = |hash: &&KeyHash| {
            self.inner.demand.used(**hash);
            !self.shard(**hash).touch(**hash)
        };
        hashes.iter().filter(is_missing).copied().collect()
    }

    /// Gives `feed` those of these keys that are here and that `is_meant` names, as far as there is room.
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

    /// Gives `feed` some more of what is in the cache of the walk's partitions, as far as `is_meant` names it and it is
    /// alive at `now`: what is used most goes first, in each shard. Returns how many bytes of keys and values went.
    ///
    /// Short: one hold of one shard's lock. Does nothing while the feed has no room.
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
            // A tour scans each slot twice. At least 1, so that every step counts towards a batch's limit.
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
