//! A pipeline's connection task: opens, monitors and replaces its stream.

mod listener;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use metrics::Counter;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tonic::metadata::MetadataMap;

use self::listener::Listener;
use super::body::{self, Replies};
use super::flusher::Flusher;
use super::local::LocalService;
use super::outbox::{Outbox, OutboxStream, QueueFilter, QueuePolicy, SendMetrics, outbox};
use super::parts::accept_parts;
use super::peer_gauges::{PeerGauges, PipelineGauges};
use super::pending::Pending;
use super::ping_channel::PingChannel;
use super::settings::Settings;
use super::{behind, replica_read};
use crate::connect::{Activity, Target, connect, is_unresponsive};
use crate::headers::{is_crowded, is_refusal, mark_replacement, set_cluster_id};
use crate::near_cache::Offer;
use crate::near_cache::lease::{Lessee, Session, Ticket};
use crate::proto::PipelineRequest;
use crate::wire::CallItem;
use gcache_runtime::metrics::{Histogram, Registry};
use gcache_runtime::net::{Expiry, chain, jittered};
use gcache_runtime::shutdown::Shutdown;

/// Metrics of the pipelines to one peer. The `peer` label is the member's name.
#[derive(Clone)]
pub struct Metrics {
    pub(crate) peer_gauges: PeerGauges,
    pub(crate) connects: Counter,
    pub(crate) sent: SendMetrics,
    pub(crate) received_bytes: Counter,
    /// Call latency.
    pub(crate) calls: Histogram,
    pings: Histogram,
    closed: Counter,
    silent: Counter,
}

impl Metrics {
    /// Registers the metrics for `peer`, labeled by whether it is in this process's zone.
    #[must_use]
    pub fn register(registry: &Registry, peer: &str, is_same_zone: bool) -> Self {
        let labels = &[("peer", peer)];
        let zone = [("zone", if is_same_zone { "same" } else { "other" })];
        let failed = |reason| {
            let labels = [("peer", peer), ("reason", reason)];
            registry.counter("gcache_pipeline_failed_calls_total", &labels)
        };
        Self {
            peer_gauges: PeerGauges::new(
                registry.gauge("gcache_pipeline_reachable_peers", labels),
                registry.gauge("gcache_pipeline_in_flight_calls", labels),
            ),
            connects: registry.counter("gcache_pipeline_connects_total", labels),
            sent: SendMetrics {
                items: registry.histogram("gcache_pipeline_sent_batch_calls", labels),
                bytes: registry.counter("gcache_pipeline_sent_bytes_total", &zone),
            },
            received_bytes: registry.counter("gcache_pipeline_received_bytes_total", &zone),
            calls: registry.histogram("gcache_pipeline_call_seconds", labels),
            pings: registry.histogram("gcache_pipeline_ping_seconds", labels),
            closed: failed("closed"),
            silent: failed("silent"),
        }
    }
}

/// State shared by a pipeline's callers and its connection task.
pub(crate) struct PipelineState {
    pub(crate) target: Target,
    /// The ID of the cluster whose topology the calls refer to.
    pub(crate) cluster: Arc<str>,
    pub(crate) settings: Settings,
    pub(crate) pending: Arc<Pending>,
    pub(crate) lessee: Lessee,
    /// The node, if it runs in this process.
    pub(crate) local: Option<Arc<dyn LocalService>>,
    pub(crate) flusher: Option<Flusher>,
    /// The send queue of the current stream.
    pub(crate) outbox: Mutex<Option<Outbox<PipelineRequest>>>,
    /// The node's error message while it refuses this pipeline.
    pub(crate) refusal: Mutex<Option<Arc<str>>>,
    /// Whether the node times out, as opposed to refusing or closing connections.
    pub(crate) is_silent: AtomicBool,
    pub(crate) metrics: Metrics,
    /// This pipeline's contribution to the peer's gauges.
    pub(crate) gauges: PipelineGauges,
    /// Interrupts the reconnect backoff.
    pub(crate) reconnect_now: Notify,
}

/// How a stream ended.
struct StreamEnd {
    reason: String,
    /// How long the stream was open; zero if it never opened.
    uptime: Duration,
}

impl StreamEnd {
    fn unopened(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            uptime: Duration::ZERO,
        }
    }
}

/// Keeps a stream open until shutdown, reconnecting with exponential backoff.
pub(crate) async fn run(shared: Arc<PipelineState>, shutdown: Shutdown) {
    let mut backoff = shared.settings.reconnect_min;
    loop {
        let streams = async {
            match &shared.local {
                Some(node) => run_local(&shared, &**node).await,
                None => Box::pin(run_streams(&shared, &shutdown)).await,
            }
        };
        let ended = tokio::select! {
            ended = streams => ended,
            () = when_woken(shutdown.begun()) => StreamEnd::unopened("shutdown"),
        };
        // Half-close the stream explicitly. Dropping the outbox would not, because hyper owns the request body.
        if let Some(outbox) = shared.outbox.lock().take() {
            outbox.close();
        }
        if shutdown.has_begun() {
            close(&shared, &shared.metrics.closed);
            return;
        }
        fail(&shared, &ended.reason, &shared.metrics.closed);
        tracing::debug!(peer = %shared.target, reason = %ended.reason, "pipeline ended");
        // Reset the backoff after a long-lived stream.
        if ended.uptime > shared.settings.reconnect_max {
            backoff = shared.settings.reconnect_min;
        }
        tokio::select! {
            () = tokio::time::sleep(jittered(backoff)) => {}
            () = shared.reconnect_now.notified() => backoff = shared.settings.reconnect_min,
            () = shutdown.begun() => return,
        }
        backoff = (backoff * 2).min(shared.settings.reconnect_max);
    }
}

/// Records whether the node refuses this pipeline, and why. Logs it once for all pipelines to the node.
fn set_refusal(shared: &PipelineState, reason: Option<&str>) {
    *shared.refusal.lock() = reason.map(Arc::from);
    if shared.gauges.set_refused(reason.is_some()) {
        tracing::warn!(peer = %shared.target, reason, "node refused a pipeline");
    }
}

fn open(shared: &PipelineState) {
    if !shared.pending.open() {
        return;
    }
    shared.is_silent.store(false, Ordering::Relaxed);
    // Log once for all pipelines to the node.
    if shared.gauges.set_reachable(true) {
        tracing::info!(peer = %shared.target, "node reachable");
    }
}

/// Fails and counts all pending calls, and drops the node's near-cache entries, since recalls can no longer arrive.
/// Returns true if all pipelines could reach the node before.
fn close(shared: &PipelineState, failed: &Counter) -> bool {
    let was_reachable = shared.gauges.set_reachable(false);
    shared.gauges.set_in_flight(0);
    let closed = shared.pending.close();
    shared.lessee.reset();
    failed.increment(closed.failed as u64);
    was_reachable
}

fn fail(shared: &PipelineState, reason: &str, failed: &Counter) {
    if close(shared, failed) {
        tracing::warn!(peer = %shared.target, reason, "node unreachable");
    }
}

/// Runs a stream to the node of this process, which has no certificate to renew and no lease stream.
async fn run_local(shared: &PipelineState, node: &dyn LocalService) -> StreamEnd {
    let (guard, requests) = new_outbox(shared);
    let responses = match node.open(&shared.cluster, requests).await {
        Ok(responses) => responses,
        Err(status) => return StreamEnd::unopened(status.to_string()),
    };
    let (outbox, opened_at) = (activate(shared, guard), Instant::now());
    let listener = Listener::new(shared, PingChannel::default(), outbox, Activity::default());
    let reason = Box::pin(listener.run(Replies::local(responses))).await;
    let uptime = opened_at.elapsed();
    StreamEnd { reason, uptime }
}

/// Time for a replaced stream to deliver its outstanding responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Connects to the node and runs successive streams until one fails. Returns the reason.
///
/// A stream is replaced before its certificates expire, and after its lease stream fails. New calls use the
/// replacement, while pending calls complete on the old stream. Calls lost with the old stream time out.
async fn run_streams(shared: &PipelineState, shutdown: &Shutdown) -> StreamEnd {
    let mut current = match activate_stream(shared, false).await {
        Ok(stream) => stream,
        Err(reason) => return StreamEnd::unopened(reason),
    };
    let opened_at = Instant::now();
    let ping_channel = PingChannel::default();
    let mut pings = pin!(ping_channel.run(&shared.target));
    let mut replaced = FuturesUnordered::new();
    loop {
        let (
            outbox,
            Inbound {
                replies,
                activity,
                lease,
            },
        ) = current;
        let cert_expiry = activity.cert_expiry();
        let listener = Listener::new(shared, ping_channel.clone(), outbox.clone(), activity);
        let mut receive_loop = Box::pin(listener.run(replies));
        let lease_failed = Notify::new();
        let mut lease_loop = pin!(run_lease(
            shared,
            Session::new(&shared.lessee, lease, shutdown),
            &lease_failed
        ));
        let mut next = pin!(next(shared, cert_expiry, &lease_failed));
        let maintenance = async {
            loop {
                tokio::select! {
                    never = &mut pings => match never {},
                    never = &mut lease_loop => match never {},
                    Some(_ended) = replaced.next() => {}
                    next = &mut next => break next,
                }
            }
        };
        current = tokio::select! {
            reason = &mut receive_loop => {
                let uptime = opened_at.elapsed();
                return StreamEnd { reason, uptime };
            }
            next = when_woken(maintenance) => next,
        };
        tracing::debug!(peer = %shared.target, "pipeline replaced");
        outbox.close();
        replaced.push(timeout(DRAIN_TIMEOUT, receive_loop));
    }
}

/// Polls `future` only after its own wakeups. The task of a stream is woken for every message, and would otherwise poll
/// all its timers and notifications each time.
pub(super) async fn when_woken<T>(future: impl Future<Output = T>) -> T {
    let mut set = FuturesUnordered::from_iter([future]);
    set.next().await.expect("the set holds one future")
}

/// Runs the lease stream until the future is dropped. Notifies `failed` if the stream fails.
async fn run_lease(shared: &PipelineState, session: Session<'_>, failed: &Notify) -> Infallible {
    let status = session.run().await;
    // Delay the replacement: usually the pipeline stream is also ending, and its last responses arrive during the
    // delay.
    tokio::time::sleep(jittered(shared.settings.reconnect_max)).await;
    tracing::debug!(peer = %shared.target, %status, "near-cache lease stream failed");
    failed.notify_one();
    std::future::pending().await
}

/// Opens a replacement stream when certificate renewal is due or the lease stream has failed. `cert_expiry` is the
/// expiry time of the node's certificate.
async fn next(
    shared: &PipelineState,
    cert_expiry: Option<SystemTime>,
    lease_failed: &Notify,
) -> Stream {
    let expiry = Expiry::new(&shared.target.from.security, cert_expiry);
    tokio::select! {
        _ = expiry.due() => {}
        () = lease_failed.notified() => {}
    }
    loop {
        match activate_stream(shared, true).await {
            Ok(stream) => return stream,
            Err(reason) => {
                tracing::debug!(peer = %shared.target, reason, "failed to replace pipeline")
            }
        }
        tokio::time::sleep(jittered(shared.settings.reconnect_max)).await;
    }
}

/// Opens a stream and directs new calls to it.
async fn activate_stream(shared: &PipelineState, is_replacement: bool) -> Result<Stream, String> {
    let (guard, inbound) = open_balanced(shared, is_replacement).await?;
    Ok((activate(shared, guard), inbound))
}

/// Directs new calls to an open stream.
fn activate(shared: &PipelineState, guard: OutboxGuard) -> Outbox<PipelineRequest> {
    let outbox = guard.take();
    *shared.outbox.lock() = Some(outbox.clone());
    shared.metrics.connects.increment(1);
    outbox
}

/// Creates the send queue of a new stream.
fn new_outbox(shared: &PipelineState) -> (OutboxGuard, OutboxStream<PipelineRequest>) {
    let pending = Arc::clone(&shared.pending);
    let filter: QueueFilter<CallItem> = Arc::new(move |calls| pending.filter(calls));
    let sent = shared.metrics.sent.clone();
    let (outbox, sending) = outbox(shared.settings.batch(), sent, QueuePolicy::Review(filter));
    (OutboxGuard(Some(outbox)), sending)
}

/// The outbox of a stream that is not in use yet. Closes the stream on drop, because hyper owns the request body.
struct OutboxGuard(Option<Outbox<PipelineRequest>>);

impl OutboxGuard {
    fn take(mut self) -> Outbox<PipelineRequest> {
        self.0.take().expect("the outbox is taken only once")
    }
}

impl Drop for OutboxGuard {
    fn drop(&mut self) {
        if let Some(outbox) = &self.0 {
            outbox.close();
        }
    }
}

/// The receiving side of a stream.
struct Inbound {
    replies: Replies,
    activity: Activity,
    lease: Ticket,
}

/// An open stream that carries no calls yet.
type OpenStream = (OutboxGuard, Inbound);

type Stream = (Outbox<PipelineRequest>, Inbound);

/// Maximum reconnections to reach a less loaded core of the node.
const MAX_REBALANCE_ATTEMPTS: usize = 2;

/// Opens a stream, preferably on one of the node's least loaded cores.
async fn open_balanced(shared: &PipelineState, is_replacement: bool) -> Result<OpenStream, String> {
    let connect_timeout = shared.settings.connect_timeout;
    let attempt = async |is_replacement: bool| {
        let result = timeout(connect_timeout * 2, open_stream(shared, is_replacement)).await;
        result.map_err(|_| {
            shared.is_silent.store(true, Ordering::Relaxed);
            format!(
                "timed out opening a stream after twice the connect timeout of {connect_timeout:?}"
            )
        })?
    };
    let (mut stream, mut is_crowded) = attempt(is_replacement).await?;
    for _ in 0..MAX_REBALANCE_ATTEMPTS {
        if !is_crowded {
            break;
        }
        let Ok(next) = attempt(true).await else {
            break;
        };
        (stream, is_crowded) = next;
    }
    Ok(stream)
}

/// Connects and waits for the response headers, since a frozen node still accepts TCP connections. Also returns whether
/// the node has a less loaded core.
async fn open_stream(
    shared: &PipelineState,
    is_replacement: bool,
) -> Result<(OpenStream, bool), String> {
    let settings = &shared.settings;
    let activity = Activity::default();
    let channel = connect(&shared.target, settings.connect_timeout, &activity)
        .await
        .inspect_err(|error| {
            set_refusal(shared, None);
            shared
                .is_silent
                .store(is_unresponsive(error), Ordering::Relaxed);
        })
        .map_err(|error| chain(&error))?;
    let (guard, sending) = new_outbox(shared);
    let mut metadata = MetadataMap::new();
    set_cluster_id(&shared.cluster, &mut metadata);
    accept_parts(&mut metadata);
    replica_read::accept(&mut metadata);
    behind::accept(&mut metadata);
    if is_replacement {
        mark_replacement(&mut metadata);
    }
    let max_bytes = settings.max_message_bytes;
    let result = body::open(channel.clone(), metadata, sending, max_bytes).await;
    match &result {
        Ok(_) => set_refusal(shared, None),
        // If only a replacement is refused, the current stream stays in use.
        Err(status) if is_refusal(status) && !is_replacement => {
            set_refusal(shared, Some(status.message()));
        }
        Err(_) => {}
    }
    let (metadata, replies) = result.map_err(|status| status.to_string())?;
    let is_crowded = is_crowded(&metadata);
    let lease = Ticket {
        connection: channel,
        offer: Offer::read(&metadata).ok_or("the node did not offer a near-cache lease")?,
    };
    Ok((
        (
            guard,
            Inbound {
                replies,
                activity,
                lease,
            },
        ),
        is_crowded,
    ))
}
