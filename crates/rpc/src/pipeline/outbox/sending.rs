//! The consumer side of an outbox: selects the items for each message.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::Stream;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{BatchLimits, QueuePolicy, SendMetrics, State};
use crate::wire::{ControlFields, Frame};

/// Backlog duration after which a queue of cancellable items switches to LIFO.
pub(super) const LIFO_THRESHOLD: Duration = Duration::from_millis(100);

/// A part is at least 1/N of the byte limit, even if its message is already full.
const MIN_PART_DIVISOR: usize = 4;

/// A message is nearly empty if its other items total at most 1/N of the byte limit.
const NEARLY_EMPTY_DIVISOR: usize = 16;

/// A stream of messages that ends once the outbox is closed and empty.
pub struct OutboxStream<F: Frame> {
    pub(super) state: Arc<Mutex<State<F::Item>>>,
    pub(super) policy: QueuePolicy<F::Item>,
    pub(super) limits: BatchLimits,
    pub(super) sent: SendMetrics,
}

impl<F: Frame> Stream for OutboxStream<F> {
    type Item = F;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<F>> {
        let mut items = VecDeque::new();
        let control = self.poll_batch(cx, &mut items);
        control.map(|control| Some(F::assemble(control?, items.into())))
    }
}

impl<F: Frame> OutboxStream<F> {
    /// Moves the items of the next message into `items`, which must be empty. Returns `None` at the end of the stream.
    pub(crate) fn poll_batch(
        &self,
        cx: &mut Context<'_>,
        items: &mut VecDeque<F::Item>,
    ) -> Poll<Option<ControlFields>> {
        let filter = self.policy.filter();
        loop {
            let mut state = self.state.lock();
            if state.is_empty() && state.control == ControlFields::default() {
                if state.closed {
                    return Poll::Ready(None);
                }
                state.sender = Some(cx.waker().clone());
                return Poll::Pending;
            }
            let end = if filter.is_some() && state.is_backlogged() {
                End::Back
            } else {
                End::Front
            };
            let mut bytes = take::<F>(&mut state, self.limits, end, items);
            if let Some((part, part_bytes)) = next_part::<F>(&mut state, self.limits.bytes, bytes) {
                items.push_back(part);
                bytes += part_bytes;
            }
            state.messages += 1;
            let control = std::mem::take(&mut state.control);
            let drained = std::mem::take(&mut state.drained);
            drop(state);
            if let Some(unsent) = self.policy.unsent() {
                unsent.remove(bytes);
            }
            drained.into_iter().for_each(Waker::wake);
            if let Some(filter) = filter {
                let dequeued = items.len();
                filter(items);
                if items.len() < dequeued {
                    bytes = items.iter().map(F::weight).sum();
                    if items.is_empty() && control == ControlFields::default() {
                        continue;
                    }
                }
            }
            if !items.is_empty() {
                self.sent.items.record(items.len());
                self.sent.bytes.increment(bytes as u64);
            }
            return Poll::Ready(Some(control));
        }
    }
}

impl<T> State<T> {
    fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.oversized.is_empty()
    }

    /// Whether the backlog has exceeded [`LIFO_THRESHOLD`]. Reads the clock only during a backlog.
    fn is_backlogged(&self) -> bool {
        self.backlog_since
            .is_some_and(|since| since.elapsed() > LIFO_THRESHOLD)
    }
}

/// An end of the queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Front,
    Back,
}

/// Moves one message's items from `end` into the empty `batch`, preserving their order. Returns their weight.
fn take<F: Frame>(
    state: &mut State<F::Item>,
    limits: BatchLimits,
    end: End,
    batch: &mut VecDeque<F::Item>,
) -> usize {
    let all_fit = state.queue.len() <= limits.items && state.waiting_bytes <= limits.bytes;
    if all_fit && state.oversized.is_empty() {
        std::mem::swap(&mut state.queue, batch);
        state.backlog_since = None;
        return std::mem::take(&mut state.waiting_bytes);
    }
    let limit = limits.items.max(1).min(state.queue.len());
    let mut bytes = 0;
    let mut count = 0;
    while count < limit {
        let index = match end {
            End::Front => count,
            End::Back => state.queue.len() - 1 - count,
        };
        let weight = F::weight(&state.queue[index]);
        if count > 0 && bytes + weight > limits.bytes {
            break;
        }
        bytes += weight;
        count += 1;
    }
    state.waiting_bytes -= bytes;
    let first = match end {
        End::Front => 0,
        End::Back => state.queue.len() - count,
    };
    batch.extend(state.queue.drain(first..first + count));
    state.backlog_since = if state.queue.is_empty() {
        None
    } else {
        state.backlog_since.or_else(|| Some(Instant::now()))
    };
    bytes
}

/// Takes the next part of the first oversized item, for a message that is limited to `max` bytes and already holds
/// `used` bytes.
fn next_part<F: Frame>(
    state: &mut State<F::Item>,
    max: usize,
    used: usize,
) -> Option<(F::Item, usize)> {
    let first = state.oversized.front_mut()?;
    let before = F::weight(first);
    // An unsplit value is not copied. Only a nearly empty message takes a double-size part, so that it fits any
    // receiver that accepts the value itself.
    let limit = if used <= max / NEARLY_EMPTY_DIVISOR {
        max.saturating_mul(2)
    } else {
        max.saturating_sub(used).max(max / MIN_PART_DIVISOR)
    };
    let (part, bytes) = match F::cut(first, limit.max(1)) {
        Some(part) => (part, before - F::weight(first)),
        None => (state.oversized.pop_front()?, before),
    };
    state.waiting_bytes -= bytes;
    Some((part, bytes))
}

impl<F: Frame> Drop for OutboxStream<F> {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.queue.clear();
        state.oversized.clear();
        let bytes = std::mem::take(&mut state.waiting_bytes);
        let drained = std::mem::take(&mut state.drained);
        drop(state);
        if let Some(unsent) = self.policy.unsent() {
            unsent.remove(bytes);
        }
        drained.into_iter().for_each(Waker::wake);
    }
}
