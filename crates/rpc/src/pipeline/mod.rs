//! The client side of a pipeline: a long-lived stream to one node, shared by all callers.
//!
//! A background task maintains and pings the stream. The node is *unreachable* after a refused or reset connection, and
//! while a ping is outstanding for longer than `ping_timeout`. The task reconnects until the node recovers.

pub mod after;
pub mod behind;
pub mod body;
pub mod flusher;
pub mod inbox;
pub(super) mod liveness;
pub mod local;
pub mod outbox;
pub(crate) mod parts;
pub(super) mod peer_gauges;
pub(super) mod pending;
pub(super) mod ping_channel;
pub mod replica_read;
pub(super) mod settings;
pub(super) mod stream;
pub mod unsent;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::flusher::Flusher;
use self::inbox::Inbox;
use self::local::LocalService;
use self::pending::{Mask, Pending, Ticket};
use self::stream::PipelineState;
use crate::near_cache::lease::{Lessee, NearCache};
use crate::proto::Call;
use crate::wire::{CallItem, Reply};
use gcache_runtime::metrics::Histogram;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::{GroupId, SpanContext};

pub use self::inbox::CallError;
pub use self::pending::MAX_BATCH_CALLS;
pub use self::settings::transport_limit;
pub use self::settings::{Settings, permit_limits};
pub use self::stream::Metrics;
pub use super::connect::Target;

/// A pipeline to one node. Clones share it. It is closed when the `Shutdown` passed to `open` begins.
#[derive(Clone)]
pub struct Pipeline {
    shared: Arc<PipelineState>,
}

/// What a frontend adds to a pipeline.
#[derive(Default)]
pub struct Extras {
    /// The near cache that the pipeline may fill.
    pub near_cache: Option<Arc<NearCache>>,
    /// The node, if it runs in this process. The pipeline then opens no connection and fills no near cache.
    pub local: Option<Arc<dyn LocalService>>,
    /// Decides when queued calls are sent. Without it, they are sent as soon as possible.
    pub flusher: Option<Flusher>,
}

impl Pipeline {
    /// Starts the connection task. The node counts as unreachable until it connects. A node rejects the pipeline if the
    /// given cluster ID is not its own, because group IDs and epochs are cluster-specific.
    #[must_use]
    pub fn open(
        destination: (Target, Arc<str>),
        settings: Settings,
        metrics: Metrics,
        shutdown: &Shutdown,
    ) -> Self {
        Self::open_with(destination, settings, metrics, Extras::default(), shutdown)
    }

    /// As [`open`](Self::open), for a pipeline of a frontend.
    pub fn open_with(
        (target, cluster): (Target, Arc<str>),
        settings: Settings,
        metrics: Metrics,
        extras: Extras,
        shutdown: &Shutdown,
    ) -> Self {
        let shared = Arc::new(PipelineState {
            pending: Arc::new(Pending::new(settings.max_in_flight)),
            lessee: Lessee::new(extras.near_cache),
            local: extras.local,
            flusher: extras.flusher,
            target,
            cluster,
            settings,
            outbox: Mutex::new(None),
            refusal: Mutex::new(None),
            is_silent: AtomicBool::new(false),
            gauges: metrics.peer_gauges.add_pipeline(),
            metrics,
            reconnect_now: Notify::new(),
        });
        let connection = stream::run(Arc::clone(&shared), shutdown.clone());
        shutdown.spawn_critical("pipeline connection", connection);
        Self { shared }
    }

    /// Whether the node is reachable, according to recent pings.
    #[must_use]
    #[inline]
    pub fn is_reachable(&self) -> bool {
        self.shared.pending.is_open()
    }

    /// Completes when the node is unreachable. Cancel-safe.
    pub async fn unreachable(&self) {
        self.shared.pending.closed().await;
    }

    /// Whether the node is unreachable because pings or connection attempts time out.
    pub fn is_silent(&self) -> bool {
        !self.is_reachable() && self.shared.is_silent.load(Ordering::Relaxed)
    }

    /// Returns the node's error message if it refuses this pipeline because of its connection limit.
    pub fn refusal(&self) -> Option<Arc<str>> {
        self.shared.refusal.lock().clone()
    }

    /// The pipeline's near-cache lease state.
    pub fn lessee(&self) -> &Lessee {
        &self.shared.lessee
    }

    /// Skips the reconnect backoff if the node is unreachable.
    pub fn hurry(&self) {
        if !self.is_reachable() {
            self.shared.reconnect_now.notify_one();
        }
    }

    /// Whether the first connection attempt has succeeded or failed.
    #[must_use]
    pub fn is_judged(&self) -> bool {
        self.shared.pending.is_probed()
    }

    /// Sends a call with its deadline and optional trace context, and waits for the response. Assigns `call.id`.
    ///
    /// The node receives the time remaining when the call is sent, but this future has no timeout: the caller must
    /// enforce the deadline. Cancel-safe: a queued call is not sent. A call that was already sent may still be
    /// executed, and its response is discarded.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn call(
        &self,
        call: Call,
        key: Bytes,
        context: (Instant, Option<SpanContext>),
    ) -> Result<Reply, CallError> {
        let in_flight = self.begin(call, key, context)?;
        self.shared.pending.pin(in_flight.ticket.id);
        in_flight.await
    }

    /// Fails the pending calls with [`CallError::Lost`], except those of [`call`](Self::call), which may be
    /// invalidations. The node stays reachable.
    pub fn abandon_reads(&self) {
        self.shared.pending.fail_unpinned();
    }

    /// Like [`call`](Self::call), but queues the call immediately. Calls queued before the task yields can share a
    /// message.
    ///
    /// # Errors
    /// [`CallError`]: nothing was sent.
    pub fn begin(
        &self,
        mut call: Call,
        key: Bytes,
        (until, trace): (Instant, Option<SpanContext>),
    ) -> Result<InFlightCall<'_>, CallError> {
        let ticket = self.shared.pending.register(GroupId(call.group))?;
        call.id = ticket.id;
        let timed = ticket.is_timed.then(Instant::now);
        let item = CallItem {
            call,
            key,
            trace,
            until,
        };
        if !self.queue(std::iter::once(item), 1) {
            return Err(CallError::Unreachable);
        }
        Ok(InFlightCall {
            ticket,
            timed,
            latency: &self.shared.metrics.calls,
        })
    }

    /// Sends between one and [`MAX_BATCH_CALLS`] calls of `group` with one acquisition of each lock. Assigns each
    /// `call.id`.
    ///
    /// The reply or error of the call at index `i`, including a refusal to send it, arrives in `inbox` with the tag
    /// `first_tag + i`. As with [`call`](Self::call), the caller enforces the deadline. `calls` is consumed under a
    /// lock.
    #[inline]
    pub fn begin_all(
        &self,
        inbox: &Arc<Inbox>,
        first_tag: u64,
        group: GroupId,
        calls: impl ExactSizeIterator<Item = CallItem>,
    ) -> Batch {
        let mut batch = Batch {
            shared: Arc::clone(&self.shared),
            first_id: None,
            timed: None,
        };
        let pending = &self.shared.pending;
        let Some(registration) = pending.register_batch(inbox, first_tag, group, calls.len())
        else {
            return batch;
        };
        batch.first_id = Some(registration.first_id);
        batch.timed = (registration.timed != 0).then(|| (registration.timed, Instant::now()));
        let ids = registration.first_id..registration.first_id + registration.count as u64;
        let calls = ids.zip(calls).map(|(id, mut item)| {
            item.call.id = id;
            item
        });
        if !self.queue(calls, registration.count) {
            pending.fail_unsent(registration.first_id);
        }
        batch
    }

    /// Queues `count` registered calls. Returns false if no stream is open.
    #[inline]
    fn queue(&self, calls: impl Iterator<Item = CallItem>, count: usize) -> bool {
        let outbox = self.shared.outbox.lock();
        let Some(outbox) = &*outbox else {
            return false;
        };
        match &self.shared.flusher {
            Some(flusher) => outbox.push_with(calls, |sender| flusher.defer(sender, count)),
            None => outbox.push_all(calls),
        }
    }
}

/// Calls whose results go to an [`Inbox`]. Dropping the batch cancels pending calls, but keeps delivered results.
pub struct Batch {
    shared: Arc<PipelineState>,
    /// `None` if no call can be pending.
    first_id: Option<u64>,
    /// The calls sampled for latency, and their start time.
    timed: Option<(Mask, Instant)>,
}

impl Batch {
    /// The near-cache state of the batch's pipeline.
    pub fn lessee(&self) -> &Lessee {
        &self.shared.lessee
    }

    /// Records the latency of the call at `index`, if it is sampled. Call this when the node's reply has been
    /// delivered.
    #[inline]
    pub fn record_latency(&self, index: usize) {
        if let Some((timed, started_at)) = self.timed
            && timed >> index & 1 == 1
        {
            self.shared.metrics.calls.record(started_at.elapsed());
        }
    }

    /// Records that all calls have completed, so that there is nothing to cancel.
    pub fn complete(&mut self) {
        self.first_id = None;
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        if let Some(first_id) = self.first_id {
            self.shared.pending.cancel(first_id);
        }
    }
}

/// An in-flight call, which resolves to its response or to [`CallError::Lost`].
pub struct InFlightCall<'a> {
    ticket: Ticket<'a>,
    /// The start time, if the call is sampled for latency.
    timed: Option<Instant>,
    latency: &'a Histogram,
}

impl Future for InFlightCall<'_> {
    type Output = Result<Reply, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let reply = ready!(Pin::new(&mut self.ticket.answer).poll(cx));
        let mut reply = reply.map_err(|_| CallError::Lost)?;
        body::release_frame(&mut reply.value);
        if let Some(started_at) = self.timed {
            self.latency.record(started_at.elapsed());
        }
        Poll::Ready(Ok(reply))
    }
}
