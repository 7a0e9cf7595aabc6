//! The Raft thread, which feeds ticks, messages and requests to a [`Driver`].
//!
//! One OS thread owns the driver, and another runs the watchdog. Neither is async, because a slow write on a network
//! file system must not block the tasks that serve reads. All input goes through one bounded inbox. When it is full,
//! messages are dropped and requests are rejected.
//!
//! The thread terminates permanently on a [`Fatal`] error, a panic, a write that blocks for
//! [`STALL_MAX`], or a stop request. It sends no messages afterwards, and [`ExitReason`] gives the reason.

mod handle;
mod metrics;
mod watchdog;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use self::handle::Input;
use self::metrics::Metrics;
use self::watchdog::Watchdog;
use super::disk::Disk;
use super::driver::{Driver, ELECTION_TICKS, Fatal};
use super::envelope::{Envelope, Lane, Sender};
use super::event::{Effect, Event, Outcome, RequestId};
use super::filter::MessageRefusal;
use gcache_core::topology::leader::TICK_MS;
use gcache_core::topology::state::State;
use gcache_runtime::metrics::Registry;

pub use self::handle::{Handle, Inbox};
pub use super::event::DriverStatus;

/// Time between two ticks of the driver.
pub(crate) const TICK: Duration = Duration::from_millis(TICK_MS);

/// Capacity of the inbox, in messages and requests.
pub(crate) const INBOX_MAX: usize = 4096;

/// Maximum number of events per turn, which limits the delay of ticks and responses.
const MAX_TURN_EVENTS: usize = 512;

/// Maximum number of missed ticks that a turn catches up on. A delayed thread must not start an election while the
/// leader's heartbeats are still in its inbox.
const MAX_CATCH_UP_TICKS: u32 = ELECTION_TICKS as u32 / 2;

/// The only member of a cluster sends no heartbeats. Once its log has not changed for [`IDLE_AFTER`], a turn catches up on
/// this many ticks.
const IDLE_TICKS: u32 = MAX_CATCH_UP_TICKS - 1;
const IDLE_AFTER: Duration = Duration::from_secs(2);

/// Starts the thread of `driver`, whose messages go to `post`.
///
/// # Errors
/// A thread could not be spawned.
pub fn start<D: Disk + 'static>(
    driver: Driver<D>,
    registry: &Registry,
    post: impl MessageSink + 'static,
) -> std::io::Result<Handle> {
    start_with_stall_timeout(driver, registry, post, STALL_MAX)
}

/// Like [`start`], with a custom stall timeout.
fn start_with_stall_timeout<D: Disk + 'static>(
    mut driver: Driver<D>,
    registry: &Registry,
    post: impl MessageSink + 'static,
    stall_timeout: Duration,
) -> std::io::Result<Handle> {
    driver.register(registry);
    let (inbox, events) = sync_channel(INBOX_MAX);
    let (state_tx, state) = watch::channel(driver.state().clone());
    let (status_tx, standing) = watch::channel(DriverStatus::default());
    let (end_tx, end) = watch::channel(None);
    let watchdog = Watchdog::start(end_tx.clone(), stall_timeout)?;
    let thread = Thread {
        driver,
        post: Box::new(post),
        pending: BTreeMap::new(),
        next_request: 0,
        metrics: Metrics::register(registry),
        state_tx,
        status_tx,
        watchdog: watchdog.clone(),
        active_at: Instant::now(),
    };
    let handle = Handle::new(inbox, state, standing, end);
    std::thread::Builder::new()
        .name("raft".into())
        .spawn(move || {
            let end = thread.run(events);
            watchdog.stop();
            match &end {
                ExitReason::Stopped => tracing::info!("raft thread stopped"),
                end => tracing::error!(%end, "raft thread failed"),
            }
            end_tx.send_if_modified(|current| {
                let is_first = current.is_none();
                current.get_or_insert(end);
                is_first
            });
        })?;
    Ok(handle)
}

/// A request that waits for its outcome.
struct PendingRequest {
    submitted_at: Instant,
    reply: oneshot::Sender<Outcome>,
}

struct Thread<D: Disk> {
    driver: Driver<D>,
    post: Box<dyn MessageSink>,
    pending: BTreeMap<RequestId, PendingRequest>,
    next_request: u64,
    metrics: Metrics,
    state_tx: watch::Sender<Arc<State>>,
    status_tx: watch::Sender<DriverStatus>,
    watchdog: Arc<Watchdog>,
    /// When this node last applied an entry, had a peer or was not the leader.
    active_at: Instant,
}

impl<D: Disk> Thread<D> {
    /// Runs the driver until termination, then drops it and the inbox. This releases the disk's lock.
    fn run(mut self, inbox: Receiver<Input>) -> ExitReason {
        let mut last_tick = Instant::now();
        loop {
            let is_idle = self.active_at.elapsed() >= IDLE_AFTER;
            let ticks = if is_idle { IDLE_TICKS } else { 1 };
            let timeout = (last_tick + TICK * ticks).saturating_duration_since(Instant::now());
            let first = match inbox.recv_timeout(timeout) {
                Ok(input) => Some(input),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return ExitReason::Stopped,
            };
            let mut events = Vec::new();
            for input in first
                .into_iter()
                .chain(inbox.try_iter())
                .take(MAX_TURN_EVENTS)
            {
                match self.event(input) {
                    Some(event) => events.push(event),
                    None => return ExitReason::Stopped,
                }
            }
            let due = last_tick.elapsed().as_millis() / TICK.as_millis();
            let due = u32::try_from(due).unwrap_or(u32::MAX);
            if due > MAX_CATCH_UP_TICKS {
                // Discard the excess ticks.
                last_tick = Instant::now();
            } else {
                last_tick += TICK * due;
            }
            events.extend((0..due.min(MAX_CATCH_UP_TICKS)).map(|_| Event::Tick));
            if let Err(end) = self.turn(events) {
                return end;
            }
        }
    }

    /// Converts `input` to an event. Returns `None` for a stop request.
    fn event(&mut self, input: Input) -> Option<Event> {
        match input {
            Input::Event(event) => Some(event),
            Input::Operation(operation, reply) => {
                let request = RequestId(self.next_request);
                self.next_request += 1;
                let submitted_at = Instant::now();
                self.pending.insert(
                    request,
                    PendingRequest {
                        submitted_at,
                        reply,
                    },
                );
                Some(operation.event(request))
            }
            Input::Stop => None,
        }
    }

    fn turn(&mut self, events: Vec<Event>) -> Result<(), ExitReason> {
        let Self {
            driver,
            post,
            pending,
            metrics,
            state_tx,
            watchdog,
            ..
        } = self;
        let started_at = Instant::now();
        let mut effects = |effect| match effect {
            // A write returned after the watchdog declared the thread failed. Suppress all effects.
            _ if watchdog.has_timed_out() => {}
            Effect::Send(lane, envelope) => post.send(lane, envelope),
            Effect::Resolved(request, outcome) => {
                if let Some(PendingRequest {
                    submitted_at,
                    reply,
                }) = pending.remove(&request)
                {
                    metrics.resolved(&outcome, submitted_at.elapsed());
                    // The caller may have stopped waiting.
                    let _result = reply.send(outcome);
                }
            }
            Effect::Applied(state) => {
                state_tx.send_replace(state);
            }
            Effect::Role(role) => {
                metrics.record_leader_change(role.is_leader);
                let leader = role.leader.unwrap_or_default();
                tracing::info!(term = role.term, %leader, "raft leader changed");
            }
            Effect::Refused(sender, refusal) => {
                metrics.refused(refusal);
                tracing::debug!(peer = %sender.node, %refusal, "raft message rejected");
                post.refuse(sender, refusal);
            }
            Effect::Diverged(peer, index) => {
                metrics.diverged();
                tracing::error!(%peer, index, "peer state diverges at the same raft index");
            }
        };
        watchdog.begin();
        let result = catch_unwind(AssertUnwindSafe(|| {
            driver.turn(&mut events.into_iter(), &mut effects)
        }));
        watchdog.finish();
        if watchdog.has_timed_out() {
            return Err(ExitReason::Stalled);
        }
        result.map_err(|panic| ExitReason::Panicked(panic_message(panic.as_ref())))??;
        self.metrics.record_turn(&self.driver, started_at.elapsed());
        self.publish();
        Ok(())
    }

    fn publish(&mut self) {
        let (status, state) = (self.driver.standing(), self.driver.state());
        let quorum = state.quorum();
        let has_one_member = state.members().count() == 1;
        let is_alone = has_one_member && quorum.voters.len() + quorum.learners.len() == 1;
        let leads_alone = is_alone && status.role.is_leader;
        if !leads_alone || status.applied != self.status_tx.borrow().applied {
            self.active_at = Instant::now();
        }
        // A heartbeat changes nothing that a task waits for. Only the leader of a single member plans on these ticks.
        self.status_tx.send_if_modified(|current| {
            let state = |it: &DriverStatus| (it.role, it.applied, it.commit);
            let is_news =
                has_one_member && status.role.is_leader || state(&status) != state(current);
            *current = status;
            is_news
        });
    }
}

/// The message of a panic.
fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    text.unwrap_or_else(|| "no message".into())
}

#[cfg(test)]
mod tests;

/// The outbound message sink. Its methods must not block.
pub trait MessageSink: Send {
    /// Sends a message, or reports the failure to the [`Inbox`].
    fn send(&mut self, lane: Lane, envelope: Envelope);

    /// Notifies a sender that its messages are rejected.
    fn refuse(&mut self, sender: Sender, refusal: MessageRefusal);
}

/// Maximum duration of a turn.
pub const STALL_MAX: Duration = Duration::from_secs(30);

/// The reason why a Raft thread terminated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExitReason {
    /// A stop was requested.
    #[error("the raft thread was stopped")]
    Stopped,
    /// The driver failed.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// The thread panicked.
    #[error("the raft thread panicked: {0}")]
    Panicked(String),
    /// A turn exceeded the stall timeout, typically on a hung disk.
    #[error("the raft thread stalled for more than {} seconds", STALL_MAX.as_secs())]
    Stalled,
}
