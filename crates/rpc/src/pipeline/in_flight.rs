//! The future of a call that has been queued on a pipeline.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::time::Instant;

use super::inbox::CallError;
use super::pending::Ticket;
use crate::wire::Reply;
use gcache_runtime::metrics::Histogram;

/// An in-flight call, which resolves to its response or to [`CallError::Lost`].
pub struct InFlightCall<'a> {
    pub(super) ticket: Ticket<'a>,
    /// The start time, if the call is sampled for latency.
    pub(super) timed: Option<Instant>,
    pub(super) latency: &'a Histogram,
}

impl Future for InFlightCall<'_> {
    type Output = Result<Reply, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let reply = ready!(Pin::new(&mut self.ticket.answer).poll(cx));
        let mut reply = reply.map_err(|_| CallError::Lost)?;
        super::body::release_frame(&mut reply.value);
        if let Some(started_at) = self.timed {
            self.latency.record(started_at.elapsed());
        }
        Poll::Ready(Ok(reply))
    }
}
