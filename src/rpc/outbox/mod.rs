//! What waits to be sent on a stream, and the stream that sends it.
//!
//! Both ends of a pipeline push items at any rate; whenever the stream is writable, whatever waits
//! goes in one message. No timer: an idle stream sends at once, a busy one batches by itself.
//!
//! Items whose pushers may lose interest are [reviewed](Review) before they go, and once in a while as they
//! wait. While a backlog of them lasts, the newest go first: the oldest are the next whose callers give up, and
//! answering only those would answer nobody (adaptive LIFO; Maurer, *Fail at Scale*, ACM Queue 2015).
//!
//! Items that are longer than a message is to be go in parts, and wait beside the others: a message has as many
//! short ones as fit and one part, so that nothing short waits behind megabytes.

mod sending;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use metrics::Counter;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

pub use self::sending::Sending;
use super::unsent::Unsent;
use crate::hash::KeyHash;
use crate::metrics::Histogram;
use crate::metrics::catalogue::Kind;

/// A message made of a batch of items.
pub trait Frame: Sized + Send + 'static {
    /// What is batched.
    type Item: Send + 'static;

    /// Bytes that an item adds to the message, roughly: it bounds a message's size.
    fn weight(item: &Self::Item) -> usize;

    /// Cuts the first part, of about so many bytes, off an item. None if no more than that is left of it, or it
    /// goes whole.
    fn cut(_item: &mut Self::Item, _bytes: usize) -> Option<Self::Item> {
        None
    }

    /// Builds a message from what goes ahead of the items and the items, which may be none.
    fn assemble(ahead: Ahead, items: Vec<Self::Item>) -> Self;
}

/// What a message says beside its items; it never waits behind them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ahead {
    /// The number of a ping or of its answer; 0: none.
    pub ping: u64,
    /// The sender is about to stop.
    pub draining: bool,
    /// Nothing but that the sender lives: enough for an otherwise empty message.
    pub alive: bool,
    /// What the sender has lent and wants back.
    pub recall: Recall,
    /// The number of the last recall that the sender has followed; 0: none.
    pub returned: u64,
}

/// The end of a loan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recall {
    /// Which one of the stream it is, from 1; 0: none.
    pub number: u64,
    /// The hash of the key.
    pub hash: u64,
}

/// How much goes into one message.
#[derive(Clone, Copy, Debug)]
pub struct BatchLimits {
    /// Items.
    pub items: usize,
    /// Summed weight, in bytes, beyond which no further item is added. One item always goes, and a part of a long item
    /// may have twice this size.
    pub bytes: usize,
}

/// Leaves out of items that wait whatever nobody wants any more, and writes into the others what is known only
/// when they go.
pub type Review<T> = Arc<dyn Fn(&mut VecDeque<T>) + Send + Sync>;

/// What is done with items while they wait.
pub enum Care<T> {
    /// They are reviewed, and whoever pushes them bounds how many are wanted.
    Review(Review<T>),
    /// They count as answers that wait on their node.
    Count {
        /// All that wait on the node.
        unsent: Unsent,
        /// Whether the reader puts parts together.
        in_parts: bool,
    },
}

impl<T> Clone for Care<T> {
    fn clone(&self) -> Self {
        match self {
            Self::Review(review) => Self::Review(Arc::clone(review)),
            Self::Count { unsent, in_parts } => Self::Count {
                unsent: unsent.clone(),
                in_parts: *in_parts,
            },
        }
    }
}

impl<T> Care<T> {
    fn review(&self) -> Option<&Review<T>> {
        match self {
            Self::Review(review) => Some(review),
            Self::Count { .. } => None,
        }
    }

    fn unsent(&self) -> Option<&Unsent> {
        match self {
            Self::Review(_) => None,
            Self::Count { unsent, .. } => Some(unsent),
        }
    }
}

/// Items that may wait until they are reviewed for the first time; from then on, twice what was left. So no more
/// wait than this, or twice what is wanted, and a review costs little for each item.
const REVIEWED_MIN: usize = 4_096;

/// A reader that takes no message for so long is too slow for what waits for room.
const READER_PATIENCE: Duration = Duration::from_secs(1);

struct State<T> {
    waiting: VecDeque<T>,
    /// Those that go in parts. One is sent to its end before the next begins: the reader gathers one at a time.
    long: VecDeque<T>,
    /// Of both.
    waiting_bytes: usize,
    /// Items above this weight go in parts.
    long_above: usize,
    /// Messages that the stream has taken.
    messages: u64,
    /// How many may wait until they are reviewed again.
    review_at: usize,
    /// Since when there was always something left to send; none if the last message took all.
    backlog_since: Option<Instant>,
    ahead: Ahead,
    /// Those that were ever made.
    recalls: u64,
    closed: bool,
    sender: Option<Waker>,
    /// Pushers that wait for `waiting_bytes` to fall.
    drained: Vec<Waker>,
}

/// The pushing end. Clones push to the same stream.
pub struct Outbox<F: Frame> {
    state: Arc<Mutex<State<F::Item>>>,
    care: Care<F::Item>,
    /// Of those that wait for room, one looks for it.
    turn: Arc<Semaphore>,
}

impl<F: Frame> Clone for Outbox<F> {
    fn clone(&self) -> Self {
        Self {
            state: Arc::clone(&self.state),
            care: self.care.clone(),
            turn: Arc::clone(&self.turn),
        }
    }
}

/// What is counted of messages that are sent.
#[derive(Clone, Debug)]
pub struct Sent {
    /// How many items each message carried.
    pub items: Histogram,
    /// Their weight.
    pub bytes: Counter,
}

impl Sent {
    /// Counts nothing that anybody sees.
    #[must_use]
    pub fn unseen() -> Self {
        Self {
            items: Histogram::new(Kind::Batch),
            bytes: Counter::noop(),
        }
    }
}

/// A pair of ends, the second of which counts what is `sent`.
///
/// The queue between them has no bound of its own: a pusher bounds what it has outstanding, and a review leaves
/// nothing else waiting; or the pusher waits for [`Outbox::room`], or in [`Outbox::push_in_turn`].
pub fn outbox<F: Frame>(
    limits: BatchLimits,
    sent: Sent,
    care: Care<F::Item>,
) -> (Outbox<F>, Sending<F>) {
    let in_parts = matches!(care, Care::Count { in_parts: true, .. });
    let state = Arc::new(Mutex::new(State {
        waiting: VecDeque::new(),
        long: VecDeque::new(),
        waiting_bytes: 0,
        long_above: if in_parts { limits.bytes } else { usize::MAX },
        messages: 0,
        review_at: REVIEWED_MIN,
        backlog_since: None,
        ahead: Ahead::default(),
        recalls: 0,
        closed: false,
        sender: None,
        drained: Vec::new(),
    }));
    let sending = Sending {
        state: Arc::clone(&state),
        care: care.clone(),
        limits,
        sent,
    };
    let turn = Arc::new(Semaphore::new(1));
    (Outbox { state, care, turn }, sending)
}

impl<F: Frame> Outbox<F> {
    /// Queues an item. False if the stream has ended: nothing was queued.
    pub fn push(&self, item: F::Item) -> bool {
        self.push_all(std::iter::once(item))
    }

    /// Queues items under one lock. False if the stream has ended: nothing was queued.
    pub fn push_all(&self, items: impl IntoIterator<Item = F::Item>) -> bool {
        let mut state = self.state.lock();
        if state.closed {
            return false;
        }
        let before = state.waiting_bytes;
        for item in items {
            let weight = F::weight(&item);
            state.waiting_bytes += weight;
            match weight > state.long_above {
                true => state.long.push_back(item),
                false => state.waiting.push_back(item),
            }
        }
        match &self.care {
            Care::Review(review) if state.waiting.len() > state.review_at => {
                review(&mut state.waiting);
                state.waiting_bytes = state.waiting.iter().map(F::weight).sum();
                state.review_at = REVIEWED_MIN.max(state.waiting.len() * 2);
            }
            Care::Review(_) => {}
            // Under the lock, so that nothing is taken before it is counted.
            Care::Count { unsent, .. } => unsent.add(state.waiting_bytes - before),
        }
        wake(state);
        true
    }

    /// Sends a ping's number, ahead of the items, with the next message. A later one replaces it.
    pub fn ping(&self, number: u64) {
        let mut state = self.state.lock();
        state.ahead.ping = number;
        wake(state);
    }

    /// Announces to the other end, once, that this one is about to stop.
    pub fn drain(&self) {
        let mut state = self.state.lock();
        state.ahead.draining = true;
        wake(state);
    }

    /// Sends a message even if it is empty, as a sign of life.
    pub fn show_life(&self) {
        let mut state = self.state.lock();
        state.ahead.alive = true;
        wake(state);
    }

    /// Recalls what was lent of this key, with the next message. Returns the recall's number. A later one takes the place of
    /// one that still waits: the other end misses that one, and gives back everything.
    pub fn recall(&self, hash: KeyHash) -> u64 {
        let mut state = self.state.lock();
        state.recalls += 1;
        let number = state.recalls;
        let hash = hash.0;
        state.ahead.recall = Recall { number, hash };
        wake(state);
        number
    }

    /// Says that everything is given back that was recalled up to this number.
    pub(super) fn returned(&self, number: u64) {
        let mut state = self.state.lock();
        state.ahead.returned = number;
        wake(state);
    }

    /// Ends the stream after what is queued.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        wake(state);
    }

    /// Whether the stream ends after what is queued.
    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    fn has_room(&self, state: &State<F::Item>) -> bool {
        let may_wait = self.care.unsent().map_or(usize::MAX, Unsent::allowance);
        state.waiting_bytes < may_wait || state.closed
    }

    /// Resolves once less waits than may, or the stream has ended. Cancel-safe.
    ///
    /// A reader that stops reading thus stops being answered, instead of filling memory.
    pub async fn room(&self) {
        self.until(|state| self.has_room(state)).await;
    }

    /// Resolves once fewer than `bytes` are queued, or the stream has ended. Cancel-safe.
    #[deprecated(note = "use `room`")]
    pub async fn below(&self, bytes: usize) {
        self.until(|state| state.waiting_bytes < bytes || state.closed)
            .await;
    }

    /// The bytes that are queued.
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.state.lock().waiting_bytes
    }

    async fn until(&self, is_met: impl Fn(&State<F::Item>) -> bool) {
        std::future::poll_fn(|cx| {
            let mut state = self.state.lock();
            if is_met(&state) {
                return Poll::Ready(());
            }
            // Few wait here: the reader of calls, and whoever has the turn.
            let is_known = |waker: &Waker| waker.will_wake(cx.waker());
            if !state.drained.iter().any(is_known) {
                state.drained.push(cx.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    /// Queues an item that takes memory while it waits for room, one after the other. Gives it back if the reader is so
    /// slow that it had better be dropped: it has taken nothing for a second. Cancel-safe: the item is dropped.
    ///
    /// # Errors
    /// The item.
    pub async fn push_in_turn(&self, item: F::Item) -> Result<(), F::Item> {
        if self.turn.available_permits() > 0 && self.has_room(&self.state.lock()) {
            self.push(item);
            return Ok(());
        }
        let unsent = self.care.unsent();
        let _held = unsent.map(|unsent| unsent.hold(F::weight(&item)));
        let mut room = std::pin::pin!(async {
            let turn = self.turn.acquire().await;
            self.room().await;
            turn
        });
        let messages = || self.state.lock().messages;
        loop {
            let before = messages();
            match timeout(READER_PATIENCE, &mut room).await {
                Ok(_turn) => {
                    self.push(item);
                    return Ok(());
                }
                Err(_) if messages() == before => return Err(item),
                Err(_) => {}
            }
        }
    }
}

fn wake<T>(mut state: parking_lot::MutexGuard<'_, State<T>>) {
    let waker = state.sender.take();
    // Woken outside the lock: the woken task would only run into it.
    drop(state);
    if let Some(waker) = waker {
        waker.wake();
    }
}
