//! Collects the results of many calls, on any number of pipelines, for one task.

use std::task::Waker;

use parking_lot::Mutex;

use crate::wire::Reply;
use gcache_types::overload::permits::Full;

/// The reason why a call received no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The node cannot be reached. Nothing was sent.
    #[error("the node is unreachable")]
    Unreachable,
    /// The node stopped responding, or lost its partitions, while the call was pending. The call may have been executed.
    #[error("the node stopped responding")]
    Lost,
    /// `pipeline.max_in_flight` or `max_in_flight_per_group` was reached. Nothing was sent.
    #[error("too many requests are waiting for the node")]
    Overloaded(Full),
}

/// The result of one call.
pub struct Delivery {
    /// The caller's identifier for the call.
    pub tag: u64,
    /// The node's reply, or why the call failed.
    pub result: Result<Reply, CallError>,
}

/// Results that the receiving task has not collected yet. There is at most one per call, so the call limits bound it.
#[derive(Default)]
pub struct Inbox(Mutex<State>);

#[derive(Default)]
struct State {
    deliveries: Vec<Delivery>,
    /// Taken by the first delivery, so that a message of many replies wakes the task once.
    waker: Option<Waker>,
}

impl Inbox {
    /// Adds results under one lock, and wakes the task once.
    #[inline]
    pub(crate) fn extend(&self, fill: impl FnOnce(&mut Vec<Delivery>)) {
        let mut state = self.0.lock();
        fill(&mut state.deliveries);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Swaps the deliveries into the caller's empty buffer, and registers `waker` for the next delivery.
    pub fn take(&self, buffer: &mut Vec<Delivery>, waker: &Waker) {
        debug_assert!(buffer.is_empty());
        let mut state = self.0.lock();
        if !state.deliveries.is_empty() {
            std::mem::swap(&mut state.deliveries, buffer);
        }
        match &mut state.waker {
            Some(registered) => registered.clone_from(waker),
            None => state.waker = Some(waker.clone()),
        }
    }
}
