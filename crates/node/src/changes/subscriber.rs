//! A node's stream to the reader: applies its invalidations, requests barriers and records them.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream, SelectAll};
use tokio::sync::{mpsc, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::hub::{Hub, Subscription};
use super::lag::Lag;
use crate::request::invalidate::Invalidator;
use crate::state::LocalId;
use crate::state::change_tracker::ChangeTracker;
use gcache_core::changes::{Applied, Barrier, BarrierOutcome};
use gcache_core::topology::view::View;
use gcache_rpc::changes::wire::changes_client::ChangesClient;
use gcache_rpc::changes::wire::node_message::Message as Upstream;
use gcache_rpc::changes::wire::reader_message::Message as Downstream;
use gcache_rpc::changes::{Acknowledge, Malformed, NodeMessage, wire};
use gcache_rpc::control::renewal;
use gcache_rpc::pipeline::Target;
use gcache_runtime::clock::unix_ms;
use gcache_runtime::net::{Caller, Expiry, jittered};
use gcache_types::ids::as_millis;

/// The interval between periodic barrier requests while one is overdue or awaited: a quarter of the lowest
/// `max_staleness`.
const MIN_REQUEST_INTERVAL: Duration = Duration::from_millis(250);

/// Otherwise the interval is this part of each group's `max_staleness`, up to a limit that the reader's timeout allows.
const REQUESTS_PER_STALENESS: u32 = 10;
const MAX_REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for connecting, and again for the reader's response. The reader may wait up to a second to apply the view.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// A reader that is silent for this long is frozen or unreachable: it sends a heartbeat every second.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// The limit of that timeout, which doubles whenever it expires. On a slow link, one batch can take longer, and it starts
/// over on each new stream.
const MAX_SILENCE_TIMEOUT: Duration = Duration::from_secs(96);

/// The reconnect backoff range.
const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// Maximum messages queued for the reader.
const MAX_QUEUED_MESSAGES: usize = 256;

/// With this many barrier requests outstanding, new reads share the next request instead of sending more.
const MAX_PENDING_REQUESTS: u64 = 8;

/// The task yields after this many keys. Buffered messages are always ready, and Raft shares the runtime.
const KEYS_PER_YIELD: usize = 512;

/// Maximum barriers buffered until their epoch is applied. The oldest is discarded, which only delays reads.
const MAX_EARLY_BARRIERS: usize = 64;

/// The reader's messages.
type Incoming = BoxStream<'static, Result<wire::ReaderMessage, tonic::Status>>;

/// Keeps a stream open to the reader of the current view.
pub(super) struct Subscriber {
    pub(super) me: LocalId,
    pub(super) views: watch::Receiver<Arc<View>>,
    pub(super) from: Caller,
    pub(super) hub: Hub,
    pub(super) tracker: ChangeTracker,
    pub(super) invalidator: Invalidator,
    pub(super) lag: Lag,
}

/// The reader of one term.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Assignment {
    cluster: String,
    term: u64,
    name: Arc<str>,
    /// `None` if this node is the reader.
    target: Option<Target>,
}

/// Why a stream ended, or could not be opened.
#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error("{0}")]
    Failed(String),
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error("the reader closed the stream")]
    Closed,
    #[error("a certificate of the connection is being renewed")]
    Renewal,
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

impl From<tonic::Status> for StreamError {
    fn from(status: tonic::Status) -> Self {
        Self::Failed(status.message().to_owned())
    }
}

impl Subscriber {
    /// Runs until cancelled.
    pub(super) async fn run(&self) -> Infallible {
        let mut views = self.views.clone();
        let mut cluster = views.borrow().cluster().to_owned();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            if view.cluster() != cluster {
                // The epochs and terms of a recovered cluster can be lower than those already recorded.
                self.tracker.coverage().clear();
                view.cluster().clone_into(&mut cluster);
            }
            let assignment = self.assignment(&view);
            drop(view);
            let subscribed = async {
                match &assignment {
                    Some(assignment) => self.subscribe(assignment).await,
                    None => std::future::pending().await,
                }
            };
            let reassigned = async {
                let changed = views.wait_for(|view| {
                    view.cluster() != cluster || self.assignment(view) != assignment
                });
                if changed.await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                never = subscribed => return never,
                () = reassigned => self.tracker.disconnected(None),
            }
        }
    }

    fn assignment(&self, view: &View) -> Option<Assignment> {
        let changes = view.changes();
        let reader = view.member(changes.reader?.node)?;
        Some(Assignment {
            cluster: view.cluster().to_owned(),
            term: changes.term,
            name: Arc::clone(&reader.name),
            target: (reader.id != self.me.get()).then(|| Target::of(reader, &self.from)),
        })
    }

    /// The time from a periodic request that is sent now to the next one.
    fn request_interval(&self) -> Duration {
        let intervals = self.lag.groups().into_iter().map(|group| {
            let interval = (group.max_staleness / REQUESTS_PER_STALENESS)
                .clamp(MIN_REQUEST_INTERVAL, MAX_REQUEST_INTERVAL);
            let lag = group.lag_ms.map(Duration::from_millis);
            let is_prompt = lag.is_some_and(|lag| lag <= interval + MIN_REQUEST_INTERVAL);
            if is_prompt {
                interval
            } else {
                MIN_REQUEST_INTERVAL
            }
        });
        until_multiple(intervals.min().unwrap_or(MIN_REQUEST_INTERVAL), unix_ms())
    }

    /// Connects to one reader, and reconnects whenever the stream ends.
    async fn subscribe(&self, assignment: &Assignment) -> Infallible {
        let (mut backoff, mut max_silence) = (MIN_BACKOFF, SILENCE_TIMEOUT);
        loop {
            let error = match self.open(assignment).await {
                Ok(stream) => {
                    self.tracker.connected();
                    let opened_at = Instant::now();
                    let Err(error) = stream.run(&mut max_silence).await;
                    if opened_at.elapsed() >= MAX_BACKOFF {
                        backoff = MIN_BACKOFF;
                    }
                    error
                }
                Err(error) => error,
            };
            let reader = &*assignment.name;
            tracing::debug!(reader, %error, "no change stream from the reader");
            let error = format!("no stream from the reader {reader}: {error}");
            self.tracker.disconnected(Some(error));
            sleep(jittered(backoff)).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    async fn open(&self, assignment: &Assignment) -> Result<Stream<'_>, StreamError> {
        let (outbox, outgoing) = mpsc::channel(MAX_QUEUED_MESSAGES);
        let outgoing = ReceiverStream::new(outgoing);
        let (incoming, expiry) = match &assignment.target {
            Some(target) => {
                let (incoming, expiry) = self.connect(assignment, target, outgoing).await?;
                (incoming, Some(expiry))
            }
            None => (self.attach(assignment.term, outgoing).await?, None),
        };
        Ok(Stream {
            subscriber: self,
            term: assignment.term,
            outbox,
            incoming,
            expiry,
            batches: SelectAll::new(),
            early: VecDeque::new(),
            first_pending: self.tracker.coverage().next_request(),
            keys_since_yield: 0,
        })
    }

    /// Opens a stream to another node.
    async fn connect(
        &self,
        assignment: &Assignment,
        target: &Target,
        outgoing: ReceiverStream<wire::NodeMessage>,
    ) -> Result<(Incoming, Expiry), StreamError> {
        let opened = renewal::open(target, OPEN_TIMEOUT).await;
        let (connection, expiry) = opened.map_err(StreamError::Failed)?;
        let message = Some(Upstream::Hello(wire::Hello {
            cluster: assignment.cluster.clone(),
            node: self.me.get().0,
            term: assignment.term,
            highest: self.tracker.coverage().highest().map(Into::into),
        }));
        let hello = stream::iter([wire::NodeMessage { message }]);
        let mut client = ChangesClient::new(connection);
        let response = timeout(OPEN_TIMEOUT, client.subscribe(hello.chain(outgoing))).await;
        let response = response.map_err(|_| StreamError::Timeout(OPEN_TIMEOUT))??;
        Ok((response.into_inner().boxed(), expiry))
    }

    /// Opens a stream to this node's own reader, which needs no connection.
    async fn attach(
        &self,
        term: u64,
        outgoing: ReceiverStream<wire::NodeMessage>,
    ) -> Result<Incoming, StreamError> {
        let subscription = Subscription {
            node: self.me.get(),
            term,
            highest: self.tracker.coverage().highest(),
        };
        let accepted = (self.hub).accept(subscription, outgoing.map(NodeMessage::decode));
        let refused = || StreamError::Failed(format!("it is not streaming in term {term}"));
        let incoming = accepted.await.ok_or_else(refused)?;
        Ok(ReceiverStream::new(incoming).map(Ok).boxed())
    }
}

/// The time until the wall clock reaches a multiple of `interval`, so that the nodes' requests share a schema check.
fn until_multiple(interval: Duration, unix_ms: u64) -> Duration {
    let remaining = interval.saturating_sub(Duration::from_millis(unix_ms % as_millis(interval)));
    // The timer has another clock, and can expire just before the multiple.
    if remaining < interval / 16 {
        remaining + interval
    } else {
        remaining
    }
}

async fn send(
    outbox: &mpsc::Sender<wire::NodeMessage>,
    message: Upstream,
) -> Result<(), StreamError> {
    let message = Some(message);
    let sent = timeout(SILENCE_TIMEOUT, outbox.send(wire::NodeMessage { message })).await;
    let sent = sent.map_err(|_| StreamError::Timeout(SILENCE_TIMEOUT))?;
    sent.map_err(|_| StreamError::Closed)
}

/// Expires when the next periodic request is due.
struct RequestTimer {
    sleep: Pin<Box<Sleep>>,
    started_at: Instant,
}

impl RequestTimer {
    fn new() -> Self {
        Self {
            started_at: Instant::now(),
            sleep: Box::pin(sleep(Duration::ZERO)),
        }
    }

    /// Returns the length of the interval that has ended, without any delay of the timer.
    fn restart(&mut self, interval: Duration) -> Duration {
        let ended = self.sleep.deadline() - self.started_at;
        self.started_at = Instant::now();
        self.sleep.as_mut().reset(self.started_at + interval);
        ended
    }

    fn shorten(&mut self) {
        let deadline = self
            .sleep
            .deadline()
            .min(self.started_at + MIN_REQUEST_INTERVAL);
        self.sleep.as_mut().reset(deadline);
    }
}

/// An open stream. When it ends, the reader sends the unacknowledged keys again.
struct Stream<'a> {
    subscriber: &'a Subscriber,
    term: u64,
    outbox: mpsc::Sender<wire::NodeMessage>,
    incoming: Incoming,
    /// `None` within this process, where the reader sends no heartbeats.
    expiry: Option<Expiry>,
    /// The batches in progress.
    batches: SelectAll<BoxStream<'static, Acknowledge>>,
    /// Barriers whose epoch this node has not applied yet.
    early: VecDeque<Barrier>,
    first_pending: u64,
    keys_since_yield: usize,
}

impl Stream<'_> {
    /// `max_silence` carries the timeout to the next stream.
    async fn run(mut self, max_silence: &mut Duration) -> Result<Infallible, StreamError> {
        let tracker = &self.subscriber.tracker;
        let mut views = self.subscriber.views.clone();
        let mut spare_reports = tracker.spare_reports();
        spare_reports.mark_changed();
        let mut timer = RequestTimer::new();
        let expiry = self.expiry.clone();
        let mut renewal = pin!(async {
            match expiry {
                Some(expiry) => expiry.due().await,
                None => std::future::pending().await,
            }
        });
        // Counted in ticks, so that a pause of this process does not cause a false timeout.
        let mut silence = Duration::ZERO;
        loop {
            let next_request = tracker.coverage().next_request();
            let outstanding = next_request.saturating_sub(self.first_pending);
            let message = tokio::select! {
                message = self.incoming.next() => {
                    silence = Duration::ZERO;
                    self.receive(message.ok_or(StreamError::Closed)??)?;
                    // Only an idle link delivers the response to the latest request.
                    if self.first_pending >= next_request && outstanding > 0 {
                        *max_silence = SILENCE_TIMEOUT;
                    }
                    if self.keys_since_yield >= KEYS_PER_YIELD {
                        self.keys_since_yield = 0;
                        yield_now().await;
                    }
                    continue;
                }
                Some(acknowledge) = self.batches.next() => Upstream::Acknowledge(acknowledge),
                () = tracker.demand(), if outstanding < MAX_PENDING_REQUESTS => request(tracker, false),
                () = tracker.periodic_demand() => {
                    timer.shorten();
                    continue;
                }
                () = &mut timer.sleep => {
                    silence += timer.restart(self.subscriber.request_interval());
                    if silence > *max_silence && self.expiry.is_some() {
                        let doubled = MAX_SILENCE_TIMEOUT.min(*max_silence * 2);
                        return Err(StreamError::Timeout(std::mem::replace(max_silence, doubled)));
                    }
                    request(tracker, true)
                }
                Ok(()) = views.changed() => {
                    // It may start a group, which is behind until its first barrier.
                    timer.shorten();
                    for barrier in std::mem::take(&mut self.early) {
                        self.record(barrier);
                    }
                    continue;
                }
                Ok(()) = spare_reports.changed() => {
                    let report = spare_reports.borrow_and_update().clone();
                    let Some(report) = report.filter(|report| report.term == self.term) else {
                        continue;
                    };
                    Upstream::SpareStatus(report.status.into())
                }
                () = &mut renewal => return Err(StreamError::Renewal),
            };
            send(&self.outbox, message).await?;
        }
    }

    fn receive(&mut self, message: wire::ReaderMessage) -> Result<(), Malformed> {
        let Subscriber {
            tracker,
            invalidator,
            ..
        } = self.subscriber;
        match message.message {
            Some(Downstream::Invalidate(invalidate)) => {
                let batch = invalidate.batch;
                let keys = invalidate.into_keys()?;
                tracker.sample(&keys);
                self.keys_since_yield += keys.len();
                self.batches.push(invalidator.invalidate(batch, keys));
            }
            Some(Downstream::Barrier(barrier)) => {
                let completed = barrier.request.saturating_add(1);
                self.first_pending = self.first_pending.max(completed);
                self.record(barrier.into_barrier()?);
            }
            Some(Downstream::Session(session)) => tracker.set_session(session),
            None => {}
        }
        Ok(())
    }

    fn record(&mut self, barrier: Barrier) {
        let Subscriber { views, tracker, .. } = self.subscriber;
        let view = Arc::clone(&views.borrow());
        let applied = Applied {
            epoch: view.epoch(),
            term: view.changes().term,
        };
        match tracker.coverage().record(&barrier, applied) {
            BarrierOutcome::Counted => tracker.wake_waiters(),
            BarrierOutcome::Void => {}
            BarrierOutcome::Early => {
                if self.early.len() == MAX_EARLY_BARRIERS {
                    self.early.pop_front();
                }
                self.early.push_back(barrier);
            }
        }
    }
}

fn request(tracker: &ChangeTracker, is_periodic: bool) -> Upstream {
    let distrusted = is_periodic.then(|| tracker.distrusted());
    Upstream::BarrierRequest(wire::BarrierRequest {
        request: tracker.begin_request(is_periodic),
        is_periodic,
        needs_position: !is_periodic && tracker.take_needs_position(),
        distrusted: distrusted.into_iter().flatten().map(Into::into).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periodic_requests_align_and_an_early_timer_causes_no_second_one() {
        for (now_ms, expected_ms) in [(7_000, 1_000), (7_001, 999), (7_400, 600), (7_999, 1_001)] {
            let remaining = until_multiple(MAX_REQUEST_INTERVAL, now_ms);
            assert_eq!(remaining, Duration::from_millis(expected_ms));
        }
    }
}
