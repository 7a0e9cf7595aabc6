//! Change-feed subscriptions: each forwards the changes of a set of partitions to another member's feed.
//!
//! They are checked under the shard lock on every insertion and invalidation. Hits cause only periodic access reports.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use tokio::sync::watch;

use super::Cache;
use super::entries::ExportCursor;
use super::entry::{Entry, Phase};
use super::feed::{Feed, Invalidation, Receipt, Usage};
use super::shared_metadata::Kind;
use gcache_types::hash::{KeyHash, PARTITIONS, SHARDS};
use gcache_types::ids::{GroupId, Millis, NodeId, Partition};

/// Entries exported per acquisition of a shard lock, which takes about 20 µs.
const ENTRIES_PER_STEP: usize = 128;

/// Slots scanned per acquisition of a shard lock. Skipping another partition's slot costs 1/20 as much as reading an
/// entry.
const SLOTS_PER_STEP: usize = 4_096;

/// A batch ends once it has this many bytes, which limits the burst above `transfer.max_rate`.
const BATCH_BYTES: u64 = 64 << 10;

/// A bit set of partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionSet(Box<[u64; PARTITIONS / 64]>);

impl PartitionSet {
    /// Whether the set contains `partition`.
    #[must_use]
    pub fn contains(&self, partition: Partition) -> bool {
        let index = usize::from(partition.0);
        self.0[index / 64] >> (index % 64) & 1 == 1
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
            let index = usize::from(partition.0);
            words[index / 64] |= 1 << (index % 64);
        }
        Self(words)
    }
}

/// The subscriptions of a cache.
#[derive(Default)]
pub(super) struct Subscriptions {
    has_subscribers: AtomicBool,
    /// Whether any subscriber is a standby.
    has_standbys: AtomicBool,
    list: RwLock<Vec<Subscription>>,
    /// Signals every change of the subscriptions.
    changes: watch::Sender<()>,
}

struct Subscription {
    /// The receiving member.
    to: NodeId,
    partitions: PartitionSet,
    /// The subscribed groups, sorted; `None` for all groups.
    groups: Option<Box<[GroupId]>>,
    feed: Feed,
}

impl Subscription {
    fn covers(&self, group: GroupId, partition: Partition) -> bool {
        let is_selected = |groups: &[GroupId]| groups.binary_search(&group).is_ok();
        self.partitions.contains(partition) && self.groups.as_deref().is_none_or(is_selected)
    }
}

impl Subscriptions {
    /// Publishes a newly stored entry.
    ///
    /// Copies are not forwarded. This member may still be transferring the partition while the new owner already sends
    /// it copies as the future standby. A forwarded copy would return to the owner, possibly after a delete of its key.
    pub(super) fn offer(&self, entry: &Entry, hash: KeyHash) {
        if !self.has_subscribers.load(Ordering::Acquire)
            || !is_transferable(entry)
            || entry.is_copy()
        {
            return;
        }
        for subscription in self.list.read().iter() {
            if subscription.covers(entry.group(), hash.partition()) {
                // Best effort: the receiver loads a missing entry itself.
                let _is_queued = subscription.feed.offer(entry);
            }
        }
    }

    /// Reports a hit to standbys, rate-limited per entry.
    #[inline]
    pub(super) fn record_access(&self, entry: &Entry, hash: KeyHash, now: Millis) {
        if self.has_standbys.load(Ordering::Relaxed) && entry.take_report_due(now) {
            self.report_access(entry, hash);
        }
    }

    #[cold]
    fn report_access(&self, entry: &Entry, hash: KeyHash) {
        for subscription in self.list.read().iter() {
            if subscription.groups.is_some() && subscription.covers(entry.group(), hash.partition())
            {
                subscription.feed.record_access(hash);
            }
        }
    }

    /// Publishes an invalidation and returns the subscribers' receipts. For a remote invalidation, `from` holds the
    /// sender and whether it is an echo.
    ///
    /// The sender has already applied it. However, if the partition is moving back to the sender, the old value may be
    /// in transit, so the invalidation is echoed. Echoes are not echoed, which prevents a loop.
    pub(super) fn publish_invalidation(
        &self,
        invalidation: impl Fn(bool) -> Invalidation,
        (group, partition): (GroupId, Partition),
        from: Option<(NodeId, bool)>,
    ) -> Vec<Receipt> {
        if !self.has_subscribers.load(Ordering::Acquire) {
            return Vec::new();
        }
        let subscriptions = self.list.read();
        let matching = subscriptions
            .iter()
            .filter(|subscription| subscription.covers(group, partition));
        let receipts = matching.filter_map(|subscription| match from {
            Some((from, is_echo)) if from == subscription.to => {
                let moves_back = !is_echo && subscription.groups.is_none();
                moves_back.then(|| subscription.feed.publish_invalidation(invalidation(true)))
            }
            _ => Some(subscription.feed.publish_invalidation(invalidation(false))),
        });
        receipts.collect()
    }
}

impl Subscriptions {
    fn update_summary(&self, list: &[Subscription]) {
        list.iter()
            .for_each(|subscription| subscription.feed.set_feed_count(list.len()));
        let has_standbys = list
            .iter()
            .any(|subscription| subscription.groups.is_some());
        self.has_standbys.store(has_standbys, Ordering::Release);
        self.has_subscribers
            .store(!list.is_empty(), Ordering::Release);
        self.changes.send_replace(());
    }
}

/// Whether the entry may be sent to another member. A standby's own loads and cached errors are local.
fn is_transferable(entry: &Entry) -> bool {
    !entry.is_standby() && !matches!(entry.kind(), Kind::Error(_))
}

/// The progress of exporting existing entries to a feed. Shards are visited in round-robin order, frequently used
/// entries first.
#[derive(Debug)]
pub struct ExportProgress {
    partitions: PartitionSet,
    /// The cursor of each shard; `None` once it is finished.
    cursors: Vec<Option<ExportCursor>>,
    next: usize,
    remaining_shards: usize,
    /// See [`Usage::is_spare`].
    is_spare: bool,
    /// Work done so far, in slots scanned. An inspected entry counts as `SLOTS_PER_STEP / ENTRIES_PER_STEP` slots.
    work: usize,
}

impl ExportProgress {
    /// Creates a walk over the entries of these partitions.
    #[must_use]
    pub fn over(partitions: PartitionSet) -> Self {
        Self {
            partitions,
            cursors: vec![Some(ExportCursor::default()); SHARDS],
            next: 0,
            remaining_shards: SHARDS,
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
        self.remaining_shards == 0
    }
}

impl Cache {
    /// Subscribes member `to`'s `feed` to changes in these partitions. Export existing entries with
    /// [`walk`](Self::walk), which must start after this call.
    pub fn tap(&self, to: NodeId, partitions: PartitionSet, feed: Feed) {
        self.subscribe(Subscription {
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
        self.subscribe(Subscription {
            to,
            partitions,
            groups: Some(groups),
            feed,
        });
    }

    fn subscribe(&self, subscription: Subscription) {
        let mut list = self.inner.subscriptions.list.write();
        list.retain(|other| !other.feed.ptr_eq(&subscription.feed));
        list.push(subscription);
        self.inner.subscriptions.update_summary(&list);
    }

    /// Unsubscribes `feed`. A concurrent insertion or invalidation may still reach it.
    pub fn untap(&self, feed: &Feed) {
        let subscriptions = &self.inner.subscriptions;
        let mut list = subscriptions.list.write();
        list.retain(|subscription| !subscription.feed.ptr_eq(feed));
        subscriptions.update_summary(&list);
    }

    /// Returns a receiver that is notified whenever the subscriptions change.
    #[must_use]
    pub fn tap_changes(&self) -> watch::Receiver<()> {
        self.inner.subscriptions.changes.subscribe()
    }

    /// Records accesses reported by the owner. Returns the hashes that are not cached here.
    pub fn used(&self, hashes: &[KeyHash]) -> Vec<KeyHash> {
        let is_missing = |hash: &&KeyHash| {
            self.inner.demand.record_access(**hash);
            !self.shard(**hash).touch(**hash)
        };
        hashes.iter().filter(is_missing).copied().collect()
    }

    /// Enqueues the entries with these hashes that satisfy `is_selected`, until `feed` is full.
    pub fn offer_again(
        &self,
        hashes: &[KeyHash],
        feed: &Feed,
        now: Millis,
        is_selected: impl Fn(&Entry) -> bool,
    ) {
        for hash in hashes {
            let shard = self.shard(*hash);
            let entry = shard.peek_hash(*hash).filter(|entry| {
                entry.phase(now) != Phase::Dead && is_transferable(entry) && is_selected(entry)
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
    pub fn walk_batch(
        &self,
        walk: &mut ExportProgress,
        feed: &Feed,
        now: Millis,
        is_selected: impl Fn(&Entry) -> bool,
    ) -> u64 {
        let (mut bytes, limit) = (0, walk.work + SLOTS_PER_STEP);
        while walk.work < limit && bytes < BATCH_BYTES && !walk.is_over() && feed.has_room() {
            bytes += self.walk(walk, feed, now, &is_selected);
        }
        bytes
    }

    /// Enqueues the walk's next unexpired entries that satisfy `is_selected`, each shard's frequently used entries
    /// first. Returns the bytes of keys and values enqueued.
    ///
    /// Holds one shard lock briefly. Does nothing while the feed is full.
    pub fn walk(
        &self,
        walk: &mut ExportProgress,
        feed: &Feed,
        now: Millis,
        is_selected: impl Fn(&Entry) -> bool,
    ) -> u64 {
        while walk.remaining_shards > 0 && feed.has_room() {
            let index = walk.next;
            walk.next = (index + 1) % SHARDS;
            let Some(mut export) = walk.cursors[index] else {
                continue;
            };
            let (mut bytes, is_spare) = (0, walk.is_spare);
            let shard = self.inner.shards[index].lock();
            let (partitions, limits) = (&walk.partitions, (SLOTS_PER_STEP, ENTRIES_PER_STEP));
            let is_included = |partition| partitions.contains(partition);
            // An export scans each slot twice. At least 1, so that every step counts towards a batch's limit.
            walk.work += (2 * shard.len()).clamp(1, SLOTS_PER_STEP);
            let is_over = shard.export_batch(&mut export, limits, is_included, |entry, history| {
                walk.work += SLOTS_PER_STEP / ENTRIES_PER_STEP;
                let is_alive = entry.phase(now) != Phase::Dead;
                if !(is_alive && is_transferable(entry) && is_selected(entry)) {
                    return true;
                }
                let is_queued =
                    feed.has_room() && feed.offer_with_usage(entry, Usage { history, is_spare });
                bytes += if is_queued {
                    entry.payload_bytes() as u64
                } else {
                    0
                };
                is_queued
            });
            walk.cursors[index] = (!is_over).then_some(export);
            walk.remaining_shards -= usize::from(is_over);
            return bytes;
        }
        0
    }
}
