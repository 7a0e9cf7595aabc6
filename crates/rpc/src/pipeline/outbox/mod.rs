//! The send queue of a pipeline stream, with automatic batching.
//!
//! Whenever the stream is writable, queued items are sent in one message. An idle stream sends immediately, and a busy
//! one accumulates batches. A frontend's [flusher](super::flusher) may hold calls briefly.
//!
//! Cancellable items are [filtered](QueueFilter) before sending, and periodically while queued. During a sustained
//! backlog the newest are sent first, because the oldest are likely to time out before their response arrives (adaptive
//! LIFO; Maurer, *Fail at Scale*, ACM Queue 2015).
//!
//! Oversized items are queued separately and sent in parts. A message carries as many small items as fit plus one part,
//! which avoids head-of-line blocking.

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

pub use self::sending::OutboxStream;
use super::unsent::Unsent;
use crate::wire::{ControlFields, Frame};
use gcache_runtime::metrics::Histogram;

/// Limits of one message.
#[derive(Clone, Copy, Debug)]
pub struct BatchLimits {
    /// Maximum number of items.
    pub items: usize,
    /// Maximum total weight in bytes. A message can always hold one item, and a part of a large item may be twice this
    /// size.
    pub bytes: usize,
}

/// A callback that removes cancelled items from a queue, and sets send-time fields in the others.
pub type QueueFilter<T> = Arc<dyn Fn(&mut VecDeque<T>) + Send + Sync>;

/// The policy that limits queued items.
pub enum QueuePolicy<T> {
    /// Cancelled items are filtered out, and the producer limits the number of live ones.
    Review(QueueFilter<T>),
    /// Items count against the node's budget for unsent responses.
    Count {
        /// The node-wide budget.
        unsent: Unsent,
        /// Whether the receiver can reassemble parts.
        in_parts: bool,
    },
}

impl<T> Clone for QueuePolicy<T> {
    fn clone(&self) -> Self {
        match self {
            Self::Review(filter) => Self::Review(Arc::clone(filter)),
            Self::Count { unsent, in_parts } => Self::Count {
                unsent: unsent.clone(),
                in_parts: *in_parts,
            },
        }
    }
}

impl<T> QueuePolicy<T> {
    fn filter(&self) -> Option<&QueueFilter<T>> {
        match self {
            Self::Review(filter) => Some(filter),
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

/// Minimum queue length that triggers filtering. The next threshold is twice the remaining length, which bounds the
/// queue and amortizes the cost.
const MIN_REVIEW_LEN: usize = 4_096;

/// Items blocked on a full queue are rejected if the receiver reads no message for this long.
const READER_TIMEOUT: Duration = Duration::from_secs(1);

struct State<T> {
    queue: VecDeque<T>,
    /// Items sent in parts. They are not interleaved, because the receiver reassembles one at a time.
    oversized: VecDeque<T>,
    /// Total weight of both queues.
    waiting_bytes: usize,
    /// Items above this weight are sent in parts.
    split_threshold: usize,
    /// The number of batches dequeued so far.
    messages: u64,
    /// The queue length that triggers the next filtering.
    review_at: usize,
    /// Start of the current backlog; `None` if the last message emptied the queue.
    backlog_since: Option<Instant>,
    control: ControlFields,
    closed: bool,
    sender: Option<Waker>,
    /// Producers waiting for `waiting_bytes` to fall.
    drained: Vec<Waker>,
}

/// The producer side. Clones push to the same stream.
pub struct Outbox<F: Frame> {
    state: Arc<Mutex<State<F::Item>>>,
    policy: QueuePolicy<F::Item>,
    /// Serializes blocked producers, so that only one polls for capacity.
    push_lock: Arc<Semaphore>,
}

impl<F: Frame> Clone for Outbox<F> {
    fn clone(&self) -> Self {
        Self {
            state: Arc::clone(&self.state),
            policy: self.policy.clone(),
            push_lock: Arc::clone(&self.push_lock),
        }
    }
}

/// Metrics of sent messages.
#[derive(Clone, Debug)]
pub struct SendMetrics {
    /// Items per message.
    pub items: Histogram,
    /// Total weight of sent items.
    pub bytes: Counter,
}

#[cfg(test)]
impl SendMetrics {
    /// Returns metrics that are not exported.
    #[must_use]
    pub(crate) fn unseen() -> Self {
        Self {
            items: Histogram::new(gcache_runtime::metrics::catalogue::Kind::Batch),
            bytes: Counter::noop(),
        }
    }
}

/// Creates an outbox and its message stream, which records metrics in `sent`.
///
/// The queue itself is unbounded. Either the producer limits its outstanding items and a [`QueueFilter`] removes
/// cancelled ones, or the producer applies backpressure with [`Outbox::room`] or [`Outbox::push_in_turn`].
pub fn outbox<F: Frame>(
    limits: BatchLimits,
    sent: SendMetrics,
    policy: QueuePolicy<F::Item>,
) -> (Outbox<F>, OutboxStream<F>) {
    let in_parts = matches!(policy, QueuePolicy::Count { in_parts: true, .. });
    let state = Arc::new(Mutex::new(State {
        queue: VecDeque::new(),
        oversized: VecDeque::new(),
        waiting_bytes: 0,
        split_threshold: if in_parts { limits.bytes } else { usize::MAX },
        messages: 0,
        review_at: MIN_REVIEW_LEN,
        backlog_since: None,
        control: ControlFields::default(),
        closed: false,
        sender: None,
        drained: Vec::new(),
    }));
    let sending = OutboxStream {
        state: Arc::clone(&state),
        policy: policy.clone(),
        limits,
        sent,
    };
    let push_lock = Arc::new(Semaphore::new(1));
    (
        Outbox {
            state,
            policy,
            push_lock,
        },
        sending,
    )
}

impl<F: Frame> Outbox<F> {
    /// Queues an item. Returns false, without queuing it, if the stream has ended.
    pub fn push(&self, item: F::Item) -> bool {
        self.push_all(std::iter::once(item))
    }

    /// Queues items under one lock. Returns false, without queuing any, if the stream has ended.
    pub fn push_all(&self, items: impl IntoIterator<Item = F::Item>) -> bool {
        self.push_with(items, |sender| sender.into_iter().for_each(Waker::wake))
    }

    /// As [`push_all`](Self::push_all), but passes the waker of an idle sender to `wake`, which must wake it soon.
    pub(crate) fn push_with(
        &self,
        items: impl IntoIterator<Item = F::Item>,
        wake: impl FnOnce(Option<Waker>),
    ) -> bool {
        let mut state = self.state.lock();
        if state.closed {
            return false;
        }
        let before = state.waiting_bytes;
        for item in items {
            let weight = F::weight(&item);
            state.waiting_bytes += weight;
            if weight > state.split_threshold {
                state.oversized.push_back(item)
            } else {
                state.queue.push_back(item)
            }
        }
        match &self.policy {
            QueuePolicy::Review(filter) if state.queue.len() > state.review_at => {
                filter(&mut state.queue);
                state.waiting_bytes = state.queue.iter().map(F::weight).sum();
                state.review_at = MIN_REVIEW_LEN.max(state.queue.len() * 2);
            }
            QueuePolicy::Review(_) => {}
            // Account under the lock, so that no item is dequeued before it is counted.
            QueuePolicy::Count { unsent, .. } => unsent.add(state.waiting_bytes - before),
        }
        let sender = state.sender.take();
        drop(state);
        wake(sender);
        true
    }

    /// Sends a ping's sequence number with the next message, ahead of queued items. A later ping replaces an unsent
    /// one.
    pub fn ping(&self, number: u64) {
        let mut state = self.state.lock();
        state.control.ping = number;
        wake(state);
    }

    /// Notifies the peer, once, that this side is about to stop.
    pub fn drain(&self) {
        let mut state = self.state.lock();
        state.control.draining = true;
        wake(state);
    }

    /// Sends a message as a heartbeat, even if it is empty.
    pub fn show_life(&self) {
        let mut state = self.state.lock();
        state.control.alive = true;
        wake(state);
    }

    /// Ends the stream once the queued items are sent.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        wake(state);
    }

    /// Whether the outbox has been closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    fn has_capacity(&self, state: &State<F::Item>) -> bool {
        let allowance = self.policy.unsent().map_or(usize::MAX, Unsent::allowance);
        state.waiting_bytes < allowance || state.closed
    }

    /// Resolves once the queue is below its allowance, or the stream has ended. Cancel-safe.
    ///
    /// This backpressure keeps a stalled receiver from exhausting memory.
    pub async fn room(&self) {
        self.wait_until(|state| self.has_capacity(state)).await;
    }

    async fn wait_until(&self, is_met: impl Fn(&State<F::Item>) -> bool) {
        std::future::poll_fn(|cx| {
            let mut state = self.state.lock();
            if is_met(&state) {
                return Poll::Ready(());
            }
            // The list is short: the task that reads calls, and the producer that holds the permit.
            let is_registered = |waker: &Waker| waker.will_wake(cx.waker());
            if !state.drained.iter().any(is_registered) {
                state.drained.push(cx.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    /// Queues an item once there is capacity, in FIFO order, and accounts for its memory meanwhile. Cancel-safe: the
    /// item is dropped.
    ///
    /// # Errors
    /// Returns the item if the receiver reads nothing for a second.
    pub async fn push_in_turn(&self, item: F::Item) -> Result<(), F::Item> {
        if self.push_lock.available_permits() > 0 && self.has_capacity(&self.state.lock()) {
            self.push(item);
            return Ok(());
        }
        let unsent = self.policy.unsent();
        let _guard = unsent.map(|unsent| unsent.hold(F::weight(&item)));
        let mut capacity = std::pin::pin!(async {
            let push_lock = self.push_lock.acquire().await;
            self.room().await;
            push_lock
        });
        let messages = || self.state.lock().messages;
        loop {
            let before = messages();
            match timeout(READER_TIMEOUT, &mut capacity).await {
                Ok(_permit) => {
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
    // Unlock first, so that the woken task does not contend for the lock.
    drop(state);
    if let Some(waker) = waker {
        waker.wake();
    }
}
