//! A node's stream to the reader: applies its invalidations, requests barriers and records them.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, SelectAll};
use tokio::sync::{mpsc, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::lag::Lag;
use crate::changes::{Applied, Barrier, BarrierOutcome};
use crate::net::{Caller, Expiry, jittered};
use crate::node::change_tracker::ChangeTracker;
use crate::node::local_id::LocalId;
use crate::node::request::invalidate::Invalidator;
use crate::rpc::changes::wire::changes_client::ChangesClient;
use crate::rpc::changes::wire::node_message::Message as Upstream;
use crate::rpc::changes::wire::reader_message::Message as Downstream;
use crate::rpc::changes::{Acknowledge, Malformed, wire};
use crate::rpc::control::renewal;
use crate::rpc::pipeline::Target;
use crate::topology::view::View;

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

/// Keeps a stream open to the reader of the current view.
pub(super) struct Subscriber {
    pub(super) me: LocalId,
    pub(super) views: watch::Receiver<Arc<View>>,
    pub(super) from: Caller,
    /// The bind address of this node's gRPC port.
    pub(super) bind_address: Option<SocketAddr>,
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
    target: Target,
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
            target: match self.bind_address {
                Some(bind_address) if reader.id == self.me.get() => self.local_target(bind_address),
                _ => Target::of(reader, &self.from),
            },
        })
    }

    /// The target for this node's own bind address. Behind NAT, a node often cannot connect to its advertised address.
    fn local_target(&self, bind_address: SocketAddr) -> Target {
        let address = match bind_address.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            address => address,
        };
        Target::new(address.to_string(), bind_address.port(), self.from.clone())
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
        intervals.min().unwrap_or(MIN_REQUEST_INTERVAL)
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
        let opened = renewal::open(&assignment.target, OPEN_TIMEOUT).await;
        let (connection, expiry) = opened.map_err(StreamError::Failed)?;
        let coverage = self.tracker.coverage();
        let hello = Upstream::Hello(wire::Hello {
            cluster: assignment.cluster.clone(),
            node: self.me.get().0,
            term: assignment.term,
            highest: coverage.highest().map(Into::into),
        });
        let (outbox, outgoing) = mpsc::channel(MAX_QUEUED_MESSAGES);
        send(&outbox, hello).await?;
        let mut client = ChangesClient::new(connection);
        let call = client.subscribe(ReceiverStream::new(outgoing));
        let response = timeout(OPEN_TIMEOUT, call).await;
        let response = response.map_err(|_| StreamError::Timeout(OPEN_TIMEOUT))??;
        Ok(Stream {
            subscriber: self,
            term: assignment.term,
            outbox,
            incoming: response.into_inner(),
            expiry,
            batches: SelectAll::new(),
            early: VecDeque::new(),
            first_pending: coverage.next_request(),
            keys_since_yield: 0,
        })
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
    incoming: Streaming<wire::ReaderMessage>,
    expiry: Expiry,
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
        let mut renewal = pin!(expiry.due());
        // Counted in ticks, so that a pause of this process does not cause a false timeout.
        let mut silence = Duration::ZERO;
        loop {
            let next_request = tracker.coverage().next_request();
            let outstanding = next_request.saturating_sub(self.first_pending);
            let message = tokio::select! {
                message = self.incoming.message() => {
                    silence = Duration::ZERO;
                    self.receive(message?.ok_or(StreamError::Closed)?)?;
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
                    if silence > *max_silence {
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
