//! The driver's inputs (events) and outputs (effects).

use std::sync::Arc;

use bytes::Bytes;

use super::envelope::{Envelope, Lane, Sender};
use super::filter::MessageRefusal;
use gcache_core::membership::rollback::AckedState;
use gcache_core::membership::seed_status::KnownLeader;
use gcache_core::topology::commands::Change;
use gcache_core::topology::model::quorum::{Progress, QuorumChange};
use gcache_core::topology::state::State;
use gcache_core::topology::{Refusal, leader};
use gcache_types::ids::NodeId;

/// Identifies a request to the driver. Chosen by the caller, and unique within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// An input to the driver.
#[derive(Clone, Debug)]
pub enum Event {
    /// A tick of the clock has passed.
    Tick,
    /// A message arrived. It is untrusted, and the driver validates it.
    Receive(Envelope),
    /// Commit this encoded command.
    Propose(RequestId, Bytes),
    /// Change the voters or the learners.
    ChangeQuorum(RequestId, QuorumChange),
    /// Linearizable read: resolves once the applied state includes every previously acknowledged change.
    Read(RequestId),
    /// Transfer leadership to this voter.
    Transfer(RequestId, NodeId),
    /// Take a snapshot now and drop the entries before it.
    Compact(RequestId),
    /// A message to this node was lost, or may have been.
    Unreachable(NodeId),
    /// A snapshot transfer to this node finished. The flag is true if it succeeded.
    SnapshotSent(NodeId, bool),
}

/// An output of the driver. Effects must be handled in order.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Send a message. Report a failure with [`Event::Unreachable`], and the outcome of every snapshot with
    /// [`Event::SnapshotSent`].
    Send(Lane, Envelope),
    /// The outcome of a request, emitted once. An unresolved request has an unknown outcome.
    Resolved(RequestId, Outcome),
    /// The state changed.
    Applied(Arc<State>),
    /// The leader or the term changed.
    Role(Role),
    /// A message was rejected for this reason.
    Refused(Sender, MessageRefusal),
    /// This peer's state differs from the local state at this index. Either may be wrong.
    Diverged(NodeId, u64),
}

/// A node's view of the current leadership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The term.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// Whether this node is the leader.
    pub is_leader: bool,
}

impl From<Role> for KnownLeader {
    fn from(role: Role) -> Self {
        match role.leader {
            _ if role.is_leader => Self::Itself,
            Some(_) => Self::Another,
            None => Self::Nobody,
        }
    }
}

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The command or configuration change was committed and applied.
    Applied {
        /// The entry's index.
        index: u64,
        /// The state machine's result. A rejected entry changes nothing.
        result: Result<Change, Refusal>,
    },
    /// The state at this applied index includes every change acknowledged before the read began.
    Readable(u64),
    /// The leadership transfer has started, or the snapshot was taken.
    Done,
    /// This node is not the leader, or the proposed entry was overwritten and can never commit. Contains the leader, if
    /// known.
    NotLeader(Option<NodeId>),
    /// The request was rejected for this reason, and had no effect.
    Refused(&'static str),
    /// The proposal may or may not be committed, now or later.
    Unknown,
}

impl Outcome {
    /// Converts the outcome of a leadership check for the leader's planning. `Readable` maps to `Applied`.
    #[must_use]
    pub fn of_question(self) -> leader::interface::Outcome {
        match self {
            Self::Readable(_) => leader::interface::Outcome::Applied,
            other => other.into(),
        }
    }
}

impl From<Outcome> for leader::interface::Outcome {
    /// Converts the outcome of a step that the leader proposed.
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Applied { result: Ok(_), .. } => Self::Applied,
            Outcome::Applied {
                result: Err(refusal),
                ..
            } => Self::Void(refusal),
            Outcome::Refused(why) => Self::Refused(why),
            Outcome::NotLeader(leader) => Self::NotLeader(leader),
            Outcome::Unknown | Outcome::Done | Outcome::Readable(_) => Self::Unknown,
        }
    }
}

/// The driver's published status.
#[derive(Clone, Debug, Default)]
pub struct DriverStatus {
    /// The current leader and term.
    pub role: Role,
    /// The last index that was applied.
    pub applied: u64,
    /// The last index that is known to be committed.
    pub commit: u64,
    /// Each peer's replication progress. Empty unless this node is the leader.
    pub progress: Vec<Progress>,
    /// The votes and acknowledgments received from each peer since this node started.
    pub promised: Vec<(NodeId, AckedState)>,
}

impl DriverStatus {
    /// Returns the part of the status that the leader's planning uses.
    #[must_use]
    pub fn leading(&self) -> leader::RaftStatus {
        leader::RaftStatus {
            leads: self.role.is_leader.then_some(self.role.term),
            commit: self.commit,
            applied: self.applied,
            progress: self.progress.clone(),
        }
    }
}
