//! The handle through which a node sends requests to the Raft thread and watches its status.

use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError};
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use super::ExitReason;
use crate::envelope::Envelope;
use crate::event::{DriverStatus, Event, Outcome, RequestId};
use gcache_core::topology::commands::Command;
use gcache_core::topology::model::quorum::QuorumChange;
use gcache_core::topology::state::State;
use gcache_types::ids::NodeId;

/// Retry interval for a stop request while the inbox is full.
const STOP_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The sending side of an inbox.
type InboxSender = SyncSender<Input>;

/// An item in the Raft thread's inbox.
pub(super) enum Input {
    Event(Event),
    Operation(Operation, oneshot::Sender<Outcome>),
    Stop,
}

/// A request that has not been assigned an ID yet.
pub(super) enum Operation {
    Propose(bytes::Bytes),
    ChangeQuorum(QuorumChange),
    Read,
    Transfer(NodeId),
    Compact,
}

impl Operation {
    pub(super) fn event(self, request: RequestId) -> Event {
        match self {
            Self::Propose(command) => Event::Propose(request, command),
            Self::ChangeQuorum(change) => Event::ChangeQuorum(request, change),
            Self::Read => Event::Read(request),
            Self::Transfer(to) => Event::Transfer(request, to),
            Self::Compact => Event::Compact(request),
        }
    }
}

/// Passes incoming messages and delivery reports from the transport to the Raft thread.
#[derive(Clone)]
pub struct Inbox(InboxSender);

impl std::fmt::Debug for Inbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Inbox")
    }
}

impl Inbox {
    /// Enqueues a message. Returns false if the inbox is full or the thread has terminated.
    #[must_use]
    pub fn offer(&self, envelope: Envelope) -> bool {
        self.put(Event::Receive(envelope))
    }

    /// Reports that a message to `peer` was lost. If the inbox is full, the report is dropped; the next loss repeats
    /// it.
    pub fn unreachable(&self, peer: NodeId) {
        let _is_queued = self.put(Event::Unreachable(peer));
    }

    /// Reports the outcome of a snapshot transfer to `peer`.
    ///
    /// Returns false if the inbox is full. The caller must then retry, because Raft pauses replication to the peer
    /// until it gets the report. Returns true if the thread has terminated.
    #[must_use]
    pub fn snapshot_sent(&self, peer: NodeId, is_sent: bool) -> bool {
        let sent = Input::Event(Event::SnapshotSent(peer, is_sent));
        !matches!(self.0.try_send(sent), Err(TrySendError::Full(_)))
    }

    fn put(&self, event: Event) -> bool {
        self.0.try_send(Input::Event(event)).is_ok()
    }
}

/// A handle to the Raft thread. The thread stops when the last clone is dropped.
#[derive(Clone)]
pub struct Handle {
    inbox: InboxSender,
    state: watch::Receiver<Arc<State>>,
    standing: watch::Receiver<DriverStatus>,
    end: watch::Receiver<Option<ExitReason>>,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle")
            .field("standing", &*self.standing.borrow())
            .finish_non_exhaustive()
    }
}

impl Handle {
    pub(super) fn new(
        inbox: InboxSender,
        state: watch::Receiver<Arc<State>>,
        standing: watch::Receiver<DriverStatus>,
        end: watch::Receiver<Option<ExitReason>>,
    ) -> Self {
        Self {
            inbox,
            state,
            standing,
            end,
        }
    }

    /// Returns the inbox for the transport.
    #[must_use]
    pub fn inbox(&self) -> Inbox {
        Inbox(self.inbox.clone())
    }

    /// Watches the applied state.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<Arc<State>> {
        self.state.clone()
    }

    /// Watches the leadership and replication status.
    #[must_use]
    pub fn standing(&self) -> watch::Receiver<DriverStatus> {
        self.standing.clone()
    }

    /// Watches the termination reason, which is `None` while the thread runs.
    #[must_use]
    pub fn end(&self) -> watch::Receiver<Option<ExitReason>> {
        self.end.clone()
    }

    /// Proposes `command`, and waits up to `timeout` for the outcome.
    ///
    /// Dropping the future does not cancel the proposal, which may still commit.
    pub async fn propose(&self, command: &Command, timeout: Duration) -> Outcome {
        self.submit(Operation::Propose(command.encode()), timeout)
            .await
    }

    /// Like [`propose`](Self::propose), for a configuration change.
    pub async fn change_quorum(&self, change: QuorumChange, timeout: Duration) -> Outcome {
        self.submit(Operation::ChangeQuorum(change), timeout).await
    }

    /// Waits until [`state`](Self::state) includes every previously acknowledged change. Succeeds only on the leader.
    pub async fn read(&self, timeout: Duration) -> Outcome {
        self.submit(Operation::Read, timeout).await
    }

    /// Starts a leadership transfer to `to`. Watch the [`DriverStatus`] for its completion.
    pub async fn transfer(&self, to: NodeId, timeout: Duration) -> Outcome {
        self.submit(Operation::Transfer(to), timeout).await
    }

    /// Takes a snapshot and drops the entries before it.
    pub async fn compact(&self, timeout: Duration) -> Outcome {
        self.submit(Operation::Compact, timeout).await
    }

    async fn submit(&self, operation: Operation, timeout: Duration) -> Outcome {
        let (reply, response) = oneshot::channel();
        match self.inbox.try_send(Input::Operation(operation, reply)) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => {
                return Outcome::Refused("too many pending Raft requests");
            }
            Err(TrySendError::Disconnected(_)) => {
                return Outcome::Refused("Raft has stopped on this node");
            }
        }
        let response = tokio::time::timeout(timeout, response).await;
        // The outcome is unknown after a timeout, or if the thread terminated with the request pending.
        response.map_or(Outcome::Unknown, |reply| reply.unwrap_or(Outcome::Unknown))
    }

    /// Stops the thread after its current work, and waits until the log is closed and unlocked. Returns after
    /// `timeout` if the thread is stuck in a write.
    pub async fn stop(&self, timeout: Duration) {
        let mut end = self.end.clone();
        let stopped = async {
            while self.inbox.try_send(Input::Stop).is_err() && end.borrow().is_none() {
                tokio::time::sleep(STOP_RETRY_INTERVAL).await;
            }
            let _result = end.wait_for(Option::is_some).await;
        };
        let _timeout_result = tokio::time::timeout(timeout, stopped).await;
    }
}
