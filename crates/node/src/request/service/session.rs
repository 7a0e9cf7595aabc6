//! Serves one pipeline: responds to calls inline where possible, and spawns tasks for those that must wait.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, Stream, StreamExt};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tonic::Status;

use super::{ExpectedCluster, Service};
use crate::near_cache::PipelineLease;
use crate::request::calls::{Calls, Incoming};
use crate::request::read::{Caller, Deferred, Dispatch, mark_lent};
use gcache_core::topology::view::View;
use gcache_rpc::near_cache::FILL;
use gcache_rpc::pipeline::after;
use gcache_rpc::pipeline::outbox::Outbox;
use gcache_rpc::proto::{PipelineReply, PipelineRequest};
use gcache_rpc::wire::ResponseItem;
use gcache_runtime::net::PipelineGuard;
use gcache_types::ids::GroupId;
use gcache_types::overload::permits::{Full, Gate, Permit};

/// Time for a frontend to close its side of the stream after the shutdown notice and the last response.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A message from the frontend, or the failure of its stream.
type Inbound = Result<PipelineRequest, Status>;

/// The state of one pipeline.
pub(super) struct PipelineSession {
    pub(super) service: Service,
    pub(super) lease: PipelineLease,
    pub(super) outbox: Outbox<PipelineReply>,
    /// The tasks of calls that wait for loads.
    pub(super) waiting: TaskTracker,
    /// Limits the number of waiting calls.
    pub(super) slots: Gate,
    pub(super) expected_cluster: ExpectedCluster,
    pub(super) _core_guard: PipelineGuard,
}

impl PipelineSession {
    /// Serves until the frontend closes its side of the stream and all waiting calls complete. Stops immediately on a
    /// cluster ID mismatch. On shutdown, notifies the frontend, and closes the pipeline if the frontend does not.
    pub(super) async fn run(self, mut inbound: impl Stream<Item = Inbound> + Unpin) {
        let stop = &self.service.shutdown;
        let drained = async {
            stop.begun().await;
            self.outbox.drain();
            self.waiting.close();
            // Keep responding to pings while calls are waiting, so that a draining node is not considered dead.
            self.waiting.wait().await;
            tokio::time::sleep(DRAIN_TIMEOUT).await;
            true
        };
        let interrupted = async {
            tokio::select! {
                has_reader = drained => has_reader,
                () = self.cluster_changed() => false,
            }
        };
        // `FuturesUnordered` polls the future only when it is woken. Otherwise each message would take locks that all
        // pipelines share.
        let mut interrupted = FuturesUnordered::from_iter([interrupted]);
        let has_reader = tokio::select! {
            biased;
            Some(has_reader) = interrupted.next() => has_reader,
            half_closed = self.listen(&mut inbound) => half_closed,
        };
        drop(interrupted);
        if has_reader {
            self.waiting.close();
            self.waiting.wait().await;
        }
        self.outbox.close();
    }

    /// Resolves when the node's cluster differs from the one that the frontend expects.
    async fn cluster_changed(&self) {
        let mut views = self.service.path.views();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            if let Err(status) = self.expected_cluster.check(&view) {
                return tracing::info!(reason = status.message(), "pipeline ended");
            }
            if views.changed().await.is_err() {
                // The view channel is closed.
                return std::future::pending().await;
            }
        }
    }

    /// Serves messages. Returns true if the frontend half-closed the stream and may still read responses.
    async fn listen(&self, inbound: &mut (impl Stream<Item = Inbound> + Unpin)) -> bool {
        loop {
            let message = match inbound.next().await {
                Some(Ok(message)) => message,
                None => return true,
                Some(Err(_)) => return false,
            };
            // Respond to the ping first, so that it never waits behind the calls in its message.
            if message.ping != 0 {
                self.outbox.ping(message.ping);
            }
            match Calls::new(&message) {
                Ok(calls) => {
                    let view = self.service.path.view();
                    if self.expected_cluster.check(&view).is_err() {
                        return false;
                    }
                    self.serve_message(&view, &message, calls);
                }
                Err(malformed) => {
                    tracing::warn!(%malformed, "pipeline ended");
                    return false;
                }
            }
            drop(message);
            self.outbox.room().await;
        }
    }

    fn serve_message(&self, view: &Arc<View>, message: &PipelineRequest, calls: Calls<'_>) {
        let (path, started_at) = (&self.service.path, Instant::now());
        let mut ready = Vec::with_capacity(message.calls.len());
        let mut hits = path.hits(view, calls.hashes());
        let mut barrier = None;
        for incoming in calls {
            let Incoming { call, key, .. } = incoming;
            let is_tracked = call.borrow_ms == FILL
                && path.track(&call, key, view, self.lease.stream().map(Arc::as_ref));
            let hit = if incoming.trace.is_none() {
                hits.serve(&call, key)
            } else {
                hits.skip();
                None
            };
            if let Some(hit) = hit {
                ready.push(hit);
            } else if let Some(item) = self.begin(view, message, incoming, &mut barrier) {
                ready.push(item);
            } else {
                continue;
            }
            // Modify in place, because moving a response costs more than these updates.
            let item = ready.last_mut().expect("a response was pushed");
            if is_tracked {
                mark_lent(item);
            }
            incoming.validator.apply(item);
        }
        // Flush the hit counts before the client can receive its response.
        drop(hits);
        if ready.is_empty() {
            // A ping can be queued behind thousands of misses. A heartbeat for each message shows that the node is busy
            // rather than dead.
            self.outbox.show_life();
        }
        self.outbox.push_all(ready);
        self.service.batches.served.record(started_at.elapsed());
    }

    /// Starts a call that is not an ordinary hit. Returns its response, or `None` if a task will send it later.
    #[inline(never)]
    fn begin(
        &self,
        view: &View,
        message: &PipelineRequest,
        incoming: Incoming<'_>,
        barrier: &mut Option<u64>,
    ) -> Option<ResponseItem> {
        let (path, call) = (&self.service.path, incoming.call);
        let span = self.service.tracer.goes_on(incoming.trace, "look up");
        let item = match path.begin(call, message.keys.slice_ref(incoming.key), view, span) {
            Dispatch::Now(item) => item,
            // A new version needs no query, and so no task on another thread.
            Dispatch::Deferred(deferred) if deferred.is_loaded() => {
                let response = deferred.response(Caller::Frontend).now_or_never();
                response.expect("the load has finished")
            }
            Dispatch::Deferred(mut deferred) => match self.slots.enter(GroupId(call.group)) {
                Ok(slot) => {
                    deferred.share_barrier(barrier);
                    self.wait_for(&incoming, deferred, slot);
                    return None;
                }
                Err(full) => deferred.without_waiting().unwrap_or_else(|| {
                    let (limit, detail) = describe_limit(full);
                    path.reject_over_limit((call.id, GroupId(call.group)), view, limit, detail)
                }),
            },
        };
        Some(item)
    }

    fn wait_for(&self, incoming: &Incoming<'_>, deferred: Deferred, slot: Permit) {
        let Incoming {
            call, validator, ..
        } = *incoming;
        let outbox = self.outbox.clone();
        let path = self.service.path.clone();
        let wants_position = call.borrow_ms == FILL && after::is_attached(&call);
        let stream = self.lease.stream().filter(|_| wants_position).cloned();
        let call = (call.id, GroupId(call.group));
        let waiting = async move {
            let mut item = deferred.response(Caller::Frontend).await;
            if let Some(stream) = stream {
                path.announce_position(call.1, &stream);
            }
            validator.apply(&mut item);
            // Loads complete even if the frontend stops reading, so their buffered values are limited here.
            if outbox.push_in_turn(item).await.is_err() {
                let detail = "the frontend is not reading its responses (node.max_unsent)";
                outbox.push(path.reject_over_limit(call, &path.view(), "max_unsent", detail));
            }
            drop(slot);
        };
        self.waiting.spawn_on(waiting, &self.service.wait_runtime);
    }
}

/// Returns the metric label and the error message for an exceeded limit.
fn describe_limit(full: Full) -> (&'static str, &'static str) {
    match full {
        Full::InAll => (
            "max_in_flight",
            "too many requests on this pipeline are waiting for loads",
        ),
        Full::PerGroup => (
            "max_in_flight_per_group",
            "too many requests on this pipeline are waiting for loads of this group",
        ),
    }
}
