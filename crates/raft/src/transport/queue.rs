//! The send queue of one lane to one peer, bounded in messages and bytes.
//!
//! The driver's thread fills it, and one stream at a time drains it. An abandoned stream can linger in the HTTP/2
//! library, so readers are numbered and only the current one receives messages.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::{Mutex, MutexGuard};

use crate::envelope::Envelope;

/// Per-envelope overhead, added to the message size.
const ENVELOPE_BYTES: usize = 64;

/// The capacity of a queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueLimits {
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

/// A bounded envelope queue. Pushing never blocks.
#[derive(Debug)]
pub(super) struct Queue {
    limits: QueueLimits,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    envelopes: VecDeque<Envelope>,
    bytes: usize,
    /// The number of the current reader.
    reader: u64,
    /// Whether the current reader may receive messages yet.
    is_open: bool,
    /// Wakes the current reader, or the task waiting in `filled`.
    waker: Option<Waker>,
}

impl Queue {
    pub(super) fn new(limits: QueueLimits) -> Self {
        Self {
            limits,
            state: Mutex::default(),
        }
    }

    /// Enqueues an envelope. Returns false if it would exceed the capacity.
    pub(super) fn push(&self, envelope: Envelope) -> bool {
        let mut state = self.state.lock();
        let bytes = state.bytes + queued_size(&envelope);
        if state.envelopes.len() >= self.limits.messages || bytes > self.limits.bytes {
            return false;
        }
        state.bytes = bytes;
        state.envelopes.push_back(envelope);
        wake(state);
        true
    }

    /// Discards all queued envelopes, and returns their number.
    pub(super) fn drain(&self) -> usize {
        let mut state = self.state.lock();
        state.bytes = 0;
        std::mem::take(&mut state.envelopes).len()
    }

    /// Waits until the queue is non-empty. Cancel-safe. Must not be called while a reader is active.
    pub(super) async fn filled(&self) {
        std::future::poll_fn(|cx| {
            let mut state = self.state.lock();
            if state.envelopes.is_empty() {
                state.waker = Some(cx.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
    }

    /// Replaces the current reader. The new one receives nothing before [`Queue::open`].
    pub(super) fn read(self: &Arc<Self>) -> Reader {
        Reader {
            queue: Arc::clone(self),
            number: self.end_reading(),
        }
    }

    /// Releases messages to the current reader.
    pub(super) fn open(&self) {
        let mut state = self.state.lock();
        state.is_open = true;
        wake(state);
    }

    /// Ends the current reader's stream, and returns the next reader's number.
    pub(super) fn end_reading(&self) -> u64 {
        let mut state = self.state.lock();
        state.reader += 1;
        state.is_open = false;
        let number = state.reader;
        wake(state);
        number
    }
}

/// Releases the lock, then wakes the waiting task.
fn wake(mut state: MutexGuard<'_, State>) {
    let waker = state.waker.take();
    drop(state);
    if let Some(waker) = waker {
        waker.wake();
    }
}

fn queued_size(envelope: &Envelope) -> usize {
    ENVELOPE_BYTES + envelope.message.len()
}

/// Drains the queue until another reader replaces it.
#[derive(Debug)]
pub(super) struct Reader {
    queue: Arc<Queue>,
    number: u64,
}

impl Reader {
    /// Polls for the next envelope. Returns `None` once this reader has been replaced.
    pub(super) fn poll_next(&self, cx: &Context<'_>) -> Poll<Option<Envelope>> {
        let mut state = self.queue.state.lock();
        if state.reader != self.number {
            return Poll::Ready(None);
        }
        let is_open = state.is_open;
        let next = is_open.then(|| state.envelopes.pop_front()).flatten();
        let Some(envelope) = next else {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        state.bytes -= queued_size(&envelope);
        Poll::Ready(Some(envelope))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use gcache_types::ids::{ClusterId, Incarnation, NodeId};

    fn envelope(bytes: usize) -> Envelope {
        Envelope {
            cluster: ClusterId(1),
            from: NodeId(1),
            incarnation: Incarnation(1),
            to: NodeId(2),
            checkpoint: Some((64, 7)),
            message: Bytes::from(vec![0; bytes]),
        }
    }

    fn queue() -> Arc<Queue> {
        Arc::new(Queue::new(QueueLimits {
            messages: 3,
            bytes: 1000,
        }))
    }

    fn next(reader: &Reader) -> Poll<Option<usize>> {
        let next = reader.poll_next(&Context::from_waker(Waker::noop()));
        next.map(|envelope| envelope.map(|envelope| envelope.message.len()))
    }

    #[test]
    fn both_limits_hold_and_capacity_is_released() {
        let queue = queue();
        assert!(!queue.push(envelope(1000)), "too many bytes");
        assert!((1..=3).all(|bytes| queue.push(envelope(bytes))));
        assert!(!queue.push(envelope(4)), "too many messages");
        let reader = queue.read();
        assert_eq!(
            next(&reader),
            Poll::Pending,
            "not before the stream is open"
        );
        queue.open();
        assert_eq!(next(&reader), Poll::Ready(Some(1)));
        assert!(queue.push(envelope(700)));
        assert_eq!(queue.drain(), 3);
        assert!(queue.push(envelope(900)), "draining frees the capacity");
    }

    #[test]
    fn a_replaced_reader_receives_nothing() {
        let queue = queue();
        let old = queue.read();
        assert_eq!(next(&old), Poll::Pending);
        let new = queue.read();
        queue.open();
        assert!(queue.push(envelope(1)));
        assert_eq!(next(&old), Poll::Ready(None));
        assert_eq!(next(&new), Poll::Ready(Some(1)));
    }
}
