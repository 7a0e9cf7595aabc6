//! An ordered queue of entries and invalidations from a partition owner to another member.
//!
//! Items are enqueued under the key's shard lock, so an entry never follows its own invalidation. Entries are best
//! effort and are dropped when the queue is full. Invalidations are never skipped, and each has a sequence number (a
//! *mark*) that the receiver acknowledges. Subscriptions fill the feed, and `node::moves` sends it.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::budget::charge;
use super::entries::History;
use super::entry::Entry;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{GroupId, Partition, Tenure};

/// Maximum bytes of entries queued in one feed.
pub(crate) const FEED_BYTES_MAX: u64 = 4 << 20;

/// Maximum bytes of entries queued in all feeds of a cache, divided equally among them.
const FEEDS_BYTES_MAX: u64 = 32 << 20;

/// Maximum number of unacknowledged invalidations. Exceeding it breaks the feed.
pub const FEED_VOIDS_MAX: u64 = 65_536;

/// Maximum number of queued access reports. Further reports are dropped.
pub(crate) const FEED_USED_MAX: usize = 65_536;

/// Maximum access reports per batch. They fit in the smallest configurable message.
pub(crate) const USED_AT_ONCE: usize = 4_096;

/// An item in a feed.
#[derive(Clone, Debug)]
pub enum Item {
    /// A cached entry and its usage at the owner.
    Entry(Entry, Usage),
    /// An invalidation.
    Void(Invalidation),
    /// Announces that these partitions are now replicated on this feed. Their copies get this stamp.
    Keep(Box<[Partition]>, Tenure),
}

/// An entry's access statistics at its owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Recency and frequency of access.
    pub history: History,
    /// The entry may be cold, so a standby must not evict anything to store it.
    pub is_spare: bool,
}

/// The invalidation of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invalidation {
    /// The key's group.
    pub group: GroupId,
    /// The key.
    pub key: Box<[u8]>,
    /// The key's hash.
    pub hash: KeyHash,
    /// Delete or expire.
    pub verb: InvalidationKind,
    /// The invalidation came from the receiver, and is echoed because the value may have been transferred back since.
    pub is_echo: bool,
}

/// The kind of invalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidationKind {
    /// The value is never served again.
    Delete,
    /// The value becomes stale.
    Expire,
}

/// Why a feed has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedEndReason {
    /// The feed is no longer needed: the move completed or was cancelled.
    Over,
    /// Delivery to the receiver failed.
    Broken,
}

/// The next items to send.
#[derive(Debug, Default)]
pub struct Batch {
    /// The items, in order.
    pub items: Vec<Item>,
    /// The sequence number of the last invalidation in this or an earlier batch; 0 if there is none.
    pub mark: u64,
    /// Up to `USED_AT_ONCE` recently accessed keys, unordered.
    pub used: Vec<KeyHash>,
}

/// An ordered feed to one member. Clones share the queue.
#[derive(Clone, Default)]
pub struct Feed(Arc<FeedInner>);

#[derive(Default)]
struct FeedInner {
    state: Mutex<State>,
    /// The number of other feeds that share the byte limit.
    other_feeds: AtomicU64,
    /// Notified when items are enqueued or the feed ends.
    not_empty: Notify,
    /// Notified when items are dequeued or the feed ends.
    drained: Notify,
}

/// Waiters for acknowledgements, by sequence number. Dropping a sender wakes its waiter.
type Waiters = VecDeque<(u64, oneshot::Sender<Infallible>)>;

#[derive(Default)]
struct State {
    items: VecDeque<Item>,
    used: Vec<KeyHash>,
    entry_bytes: u64,
    last_mark: u64,
    /// The sequence number of the last dequeued invalidation.
    dequeued_mark: u64,
    acknowledged: u64,
    /// One per unacknowledged invalidation, in order; at most [`FEED_VOIDS_MAX`].
    waiters: Waiters,
    dropped_entries: u64,
    end: Option<FeedEndReason>,
}

/// The acknowledgement status of an invalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckStatus {
    /// The receiver has applied the invalidation.
    Applied,
    /// The acknowledgement is pending.
    Waits,
    /// The feed ended first. The outcome is unknown, and the invalidation is not resent.
    Ended(FeedEndReason),
}

/// A handle for awaiting the acknowledgement of one invalidation.
pub struct Receipt {
    feed: Feed,
    mark: u64,
    /// Closed on acknowledgement or when the feed ends.
    resolved: oneshot::Receiver<Infallible>,
}

impl Feed {
    /// Creates an empty feed.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the number of feeds that share the byte limit.
    pub(super) fn set_feed_count(&self, feeds: usize) {
        let other_feeds = (feeds as u64).saturating_sub(1);
        self.0.other_feeds.store(other_feeds, Ordering::Relaxed);
    }

    /// This feed's limit on queued entry bytes.
    fn bytes_max(&self) -> u64 {
        let feeds = self.0.other_feeds.load(Ordering::Relaxed) + 1;
        FEED_BYTES_MAX.min(FEEDS_BYTES_MAX / feeds)
    }

    /// Whether the feed can accept more entries.
    #[must_use]
    pub fn has_room(&self) -> bool {
        let state = self.0.state.lock();
        state.end.is_none() && state.entry_bytes < self.bytes_max()
    }

    /// Enqueues an entry unless the feed is full. The caller must hold the shard lock.
    pub(super) fn offer(&self, entry: &Entry) -> bool {
        self.offer_with_usage(entry, Usage::default())
    }

    /// As [`offer`](Self::offer), with the entry's usage.
    pub(super) fn offer_with_usage(&self, entry: &Entry, usage: Usage) -> bool {
        let mut state = self.0.state.lock();
        if state.end.is_some() {
            return false;
        }
        if state.entry_bytes >= self.bytes_max() {
            state.dropped_entries += 1;
            return false;
        }
        state.entry_bytes += charge(entry);
        state.items.push_back(Item::Entry(entry.clone(), usage));
        drop(state);
        self.0.not_empty.notify_one();
        true
    }

    /// Enqueues an [`Item::Keep`]. Call this before subscribing to the partitions.
    pub fn keep(&self, partitions: Box<[Partition]>, stamp: Tenure) {
        let mut state = self.0.state.lock();
        if state.end.is_none() {
            state.items.push_back(Item::Keep(partitions, stamp));
        }
        drop(state);
        self.0.not_empty.notify_one();
    }

    /// Enqueues an access report unless the limit is reached.
    pub(super) fn record_access(&self, hash: KeyHash) {
        let mut state = self.0.state.lock();
        if state.end.is_none() && state.used.len() < FEED_USED_MAX {
            state.used.push(hash);
        }
    }

    /// Whether access reports are queued.
    #[must_use]
    pub fn has_used(&self) -> bool {
        !self.0.state.lock().used.is_empty()
    }

    /// Enqueues an invalidation. The caller must hold the shard lock.
    pub(super) fn publish_invalidation(&self, invalidation: Invalidation) -> Receipt {
        let (waiter, resolved) = oneshot::channel();
        let mut state = self.0.state.lock();
        state.last_mark += 1;
        let mark = state.last_mark;
        let mut ended = Waiters::new();
        if state.end.is_none() {
            if mark - state.acknowledged > FEED_VOIDS_MAX {
                ended = state.finish(FeedEndReason::Broken);
                self.0.drained.notify_waiters();
            } else {
                state.items.push_back(Item::Void(invalidation));
                state.waiters.push_back((mark, waiter));
            }
        }
        drop(state);
        drop(ended);
        self.0.not_empty.notify_one();
        let feed = self.clone();
        Receipt {
            feed,
            mark,
            resolved,
        }
    }

    /// Dequeues up to `max` items without waiting.
    #[must_use]
    pub fn take(&self, max: usize) -> Batch {
        let mut state = self.0.state.lock();
        self.0.drained.notify_waiters();
        let count = max.min(state.items.len());
        let items: Vec<Item> = state.items.drain(..count).collect();
        for item in &items {
            match item {
                Item::Entry(entry, _) => state.entry_bytes -= charge(entry),
                Item::Void(_) => state.dequeued_mark += 1,
                Item::Keep(..) => {}
            }
        }
        let mark = state.dequeued_mark;
        let remaining = state.used.len().saturating_sub(USED_AT_ONCE);
        let used = state.used.split_off(remaining);
        Batch { items, mark, used }
    }

    /// Waits until items are queued (true) or the feed has ended (false). Cancel-safe.
    pub async fn filled(&self) -> bool {
        loop {
            let filled = self.0.not_empty.notified();
            {
                let state = self.0.state.lock();
                if !state.items.is_empty() {
                    return true;
                }
                if state.end.is_some() {
                    return false;
                }
            }
            filled.await;
        }
    }

    /// Records that the receiver has applied all invalidations up to `mark`, and wakes only their waiters.
    pub fn acknowledge(&self, mark: u64) {
        let mut state = self.0.state.lock();
        // Ignore acknowledgements of unsent invalidations.
        let acknowledged = state.acknowledged.max(mark.min(state.dequeued_mark));
        state.acknowledged = acknowledged;
        let released = state
            .waiters
            .partition_point(|(mark, _)| *mark <= acknowledged);
        let released: Waiters = state.waiters.drain(..released).collect();
        // Wake the waiters outside the lock, which they take next.
        drop(state);
        drop(released);
    }

    /// Ends the feed and discards queued items. Only the first call sets the reason.
    pub fn finish(&self, end: FeedEndReason) {
        let ended = self.0.state.lock().finish(end);
        drop(ended);
        self.0.drained.notify_waiters();
        self.0.not_empty.notify_one();
    }

    /// Returns why the feed ended, or `None` while it is open.
    #[must_use]
    pub fn end(&self) -> Option<FeedEndReason> {
        self.0.state.lock().end
    }

    /// Returns the number of entries dropped because the feed was full or ended before they were sent.
    #[must_use]
    pub fn left_out(&self) -> u64 {
        self.0.state.lock().dropped_entries
    }

    pub(super) fn ptr_eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl State {
    /// Returns the waiters, which the caller must drop outside the lock.
    #[must_use]
    fn finish(&mut self, end: FeedEndReason) -> Waiters {
        if self.end.is_none() {
            self.end = Some(end);
            let is_entry = |item: &&Item| matches!(item, Item::Entry(..));
            self.dropped_entries += self.items.iter().filter(is_entry).count() as u64;
            self.items.clear();
            self.used.clear();
            self.entry_bytes = 0;
        }
        std::mem::take(&mut self.waiters)
    }
}

impl Receipt {
    /// Returns the current acknowledgement status.
    #[must_use]
    pub fn heard(&self) -> AckStatus {
        let state = self.feed.0.state.lock();
        match state.end {
            _ if state.acknowledged >= self.mark => AckStatus::Applied,
            Some(end) => AckStatus::Ended(end),
            None => AckStatus::Waits,
        }
    }

    /// Waits, without a timeout, for the acknowledgement or the end of the feed. Never returns [`AckStatus::Waits`].
    /// Cancel-safe.
    pub async fn wait(&mut self) -> AckStatus {
        if self.heard() == AckStatus::Waits {
            let _ended = (&mut self.resolved).await;
        }
        self.heard()
    }
}

impl std::fmt::Debug for Feed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = self.0.state.lock();
        f.debug_struct("Feed")
            .field("items", &state.items.len())
            .field("taken", &state.dequeued_mark)
            .field("acknowledged", &state.acknowledged)
            .field("end", &state.end)
            .finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Receipt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Receipt({})", self.mark)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;

    use super::*;

    fn invalidation(key: &[u8]) -> Invalidation {
        Invalidation {
            group: GroupId(1),
            key: key.into(),
            hash: KeyHash::of(GroupId(1), key),
            verb: InvalidationKind::Delete,
            is_echo: false,
        }
    }

    #[test]
    fn an_invalidation_is_confirmed_only_once_acknowledged() {
        let feed = Feed::new();
        let (first, second) = (
            feed.publish_invalidation(invalidation(b"a")),
            feed.publish_invalidation(invalidation(b"b")),
        );
        feed.acknowledge(2);
        assert_eq!(first.heard(), AckStatus::Waits, "nothing was sent yet");
        assert_eq!(feed.take(1).mark, 1);
        feed.acknowledge(1);
        assert_eq!(
            (first.heard(), second.heard()),
            (AckStatus::Applied, AckStatus::Waits)
        );
        feed.finish(FeedEndReason::Over);
        feed.finish(FeedEndReason::Broken);
        assert_eq!(first.heard(), AckStatus::Applied);
        assert_eq!(second.heard(), AckStatus::Ended(FeedEndReason::Over));
        assert_eq!(
            feed.publish_invalidation(invalidation(b"c")).heard(),
            AckStatus::Ended(FeedEndReason::Over),
            "too late"
        );
        assert!(feed.take(9).items.is_empty());
    }

    #[test]
    fn too_many_unacknowledged_invalidations_close_the_feed() {
        let feed = Feed::new();
        for _ in 0..FEED_VOIDS_MAX {
            let _receipt = feed.publish_invalidation(invalidation(b"a"));
        }
        assert_eq!(feed.end(), None);
        let last = feed.publish_invalidation(invalidation(b"a"));
        assert_eq!(last.heard(), AckStatus::Ended(FeedEndReason::Broken));
    }

    #[test]
    fn a_batch_of_accessed_keys_fits_in_one_message() {
        let feed = Feed::new();
        for hash in 0..FEED_USED_MAX as u64 + 1 {
            feed.record_access(KeyHash(hash));
        }
        let mut taken = 0;
        while feed.has_used() {
            let used = feed.take(1).used;
            assert!(used.len() <= USED_AT_ONCE);
            taken += used.len();
        }
        assert_eq!(taken, FEED_USED_MAX);
    }

    #[tokio::test]
    async fn waiters_are_woken_by_an_acknowledgement_and_by_closing() {
        let feed = Feed::new();
        let (mut first, mut second) = (
            feed.publish_invalidation(invalidation(b"a")),
            feed.publish_invalidation(invalidation(b"b")),
        );
        let receiver = async {
            assert!(feed.filled().await);
            assert_eq!(feed.take(1).items.len(), 1);
            tokio::task::yield_now().await;
            feed.acknowledge(1);
            tokio::task::yield_now().await;
            feed.finish(FeedEndReason::Broken);
            assert!(!feed.filled().await);
        };
        let (first, second, ()) = tokio::join!(first.wait(), second.wait(), receiver);
        assert_eq!(
            (first, second),
            (AckStatus::Applied, AckStatus::Ended(FeedEndReason::Broken))
        );
    }

    #[tokio::test]
    async fn a_batch_wakes_only_the_waiters_whose_marks_it_acknowledges() {
        const DELETES: u64 = 100;
        let feed = Feed::new();
        let polls = Arc::new(AtomicUsize::new(0));
        let waits: Vec<_> = (0..DELETES)
            .map(|_| {
                let mut receipt = feed.publish_invalidation(invalidation(b"a"));
                let polls = Arc::clone(&polls);
                tokio::spawn(async move {
                    let mut waiting = pin!(receipt.wait());
                    std::future::poll_fn(|cx| {
                        polls.fetch_add(1, Ordering::Relaxed);
                        waiting.as_mut().poll(cx)
                    })
                    .await
                })
            })
            .collect();
        tokio::task::yield_now().await;
        for mark in 1..=DELETES {
            assert_eq!(feed.take(1).mark, mark);
            feed.acknowledge(mark);
            tokio::task::yield_now().await;
        }
        for wait in waits {
            assert_eq!(wait.await.unwrap(), AckStatus::Applied);
        }
        assert_eq!(polls.load(Ordering::Relaxed) as u64, 2 * DELETES);
    }
}
