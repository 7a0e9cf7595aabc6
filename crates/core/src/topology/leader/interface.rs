//! Input events and output effects of the leader state machine. Pure.
//!
//! The driver of a [`Leader`](super::Leader) converts requests, ticks and outcomes into events, and executes the
//! effects. Leadership checks and steps carry their term, and outcomes from other terms are ignored.

use std::collections::BTreeSet;

use super::autopilot::Step;
use super::injected_bug::InjectedBug;
use crate::topology::commands::refusal::Refusal;
use crate::topology::lease::{Grant, LeaseRefusal, Renewal, Round};
use crate::topology::model::quorum::Progress;
use crate::topology::state::State;
use gcache_types::ids::{Epoch, Millis, NodeId};

/// Identifies a pending request. Assigned by the driver, and unique within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Caller(pub u64);

/// The status of the local Raft node.
#[derive(Clone, Debug, Default)]
pub struct RaftStatus {
    /// The term in which this node is the leader; `None` if it is not the leader.
    pub leads: Option<u64>,
    /// The last index that is known to be committed.
    pub commit: u64,
    /// The last index that was applied.
    pub applied: u64,
    /// The replication progress of each peer.
    pub progress: Vec<Progress>,
}

/// The read-only context for handling an event.
#[derive(Clone, Copy, Debug)]
pub struct EventContext<'a> {
    /// The current time on this process's clock.
    pub now: Millis,
    /// The locally applied state.
    pub state: &'a State,
    /// The status of the local Raft node.
    pub standing: &'a RaftStatus,
}

/// An input to the leader state machine.
#[derive(Clone, Debug)]
pub enum Event {
    /// The context ([`EventContext`]) may have changed, for example after an election.
    Changed,
    /// A periodic tick that plans the next step. Carries the down members that discovery no longer lists.
    Look(BTreeSet<NodeId>),
    /// A member requests a lease renewal.
    Renew(Caller, Renewal),
    /// An operator requests the permanent removal of a member.
    Remove(Caller, NodeId),
    /// The caller cancelled its removal request.
    Left(Caller),
    /// A leadership check completed. The outcome is [`Outcome::Applied`] if a quorum confirmed this node's leadership
    /// after the check started.
    Answered {
        /// The leadership check.
        question: LeadershipCheck,
        /// The result of the check.
        outcome: Outcome,
    },
    /// A step completed.
    Ended {
        /// The term of the step.
        term: u64,
        /// The result of the step.
        outcome: Outcome,
    },
}

/// A leadership check: a request for a quorum to confirm that this node is the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeadershipCheck {
    /// The term in which the check started.
    pub term: u64,
    /// The purpose of the check.
    pub about: CheckPurpose,
}

/// The purpose of a leadership check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckPurpose {
    /// A round of lease renewals.
    Renewals(Round),
    /// This caller's removal request, which must not be refused based on stale state.
    Removal(Caller),
}

/// The result of a step or a leadership check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The step was committed and applied, or leadership was confirmed.
    Applied,
    /// The step was committed but had no effect, because the state changed after it was planned.
    Void(Refusal),
    /// Raft rejected the proposal for this reason.
    Refused(&'static str),
    /// This node lost leadership, and the step will never be committed. Carries the new leader, if known.
    NotLeader(Option<NodeId>),
    /// The step may have been committed, or may still be.
    Unknown,
}

/// An action for the driver to execute.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Respond to a renewal.
    Answer(Caller, RenewalResponse),
    /// Run a leadership check, and deliver the result as [`Event::Answered`].
    Ask(LeadershipCheck),
    /// Execute a step in this term, and deliver the result as [`Event::Ended`]. At most one is in flight per term.
    Take(u64, Step),
    /// Publish the settled epoch.
    Publish(Settled),
    /// Respond to a removal request.
    Removal(Caller, Removal),
    /// Log an event for operators.
    Report(Report),
}

/// The response to a renewal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RenewalResponse {
    /// The lease is granted.
    Granted(Grant),
    /// The lease is refused for this reason.
    Refused(LeaseRefusal),
    /// The member was removed. Its ID is never reused.
    Removed,
    /// This node is not the confirmed leader, or a later renewal from the member superseded this one.
    NotLeader,
}

/// The settled epoch and related status. Empty on a node that is not the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settled {
    /// Every member that holds a lease has applied this epoch.
    pub epoch: Option<Epoch>,
    /// The members that hold a lease and have not applied the latest epoch.
    pub behind: Vec<NodeId>,
    /// Whether every lease holder has been notified that it may act as the owner of its partitions.
    pub all_act: bool,
}

impl Settled {
    /// Whether `epoch` is settled and every member acts as the owner of its partitions. Operator commands wait for
    /// this.
    #[must_use]
    pub fn covers(&self, epoch: Epoch) -> bool {
        self.epoch.is_some_and(|is| is >= epoch) && self.all_act
    }
}

/// The result of a member removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The member is removed.
    Removed {
        /// Whether the member had already been removed.
        was_gone: bool,
        /// Descriptions of the completed steps.
        done: Vec<String>,
        /// The epoch after the removal.
        epoch: Epoch,
    },
    /// The removal is not currently possible. The message gives the cause and the remedy.
    Refused(String),
    /// This node is not the leader and changed nothing. Carries the leader, if known.
    Elsewhere(Option<NodeId>),
    /// The removal is incomplete, and a retry resumes it. The message gives the cause and the completed steps.
    Unfinished(String),
}

/// An event to log for operators.
#[derive(Clone, Debug, PartialEq)]
pub enum Report {
    /// A member was failed over.
    Down(NodeId),
    /// Moves were aborted, because their targets are unreachable or leaving.
    MovesGivenUp {
        /// True if a target is unreachable; false if the targets are leaving.
        is_unreachable: bool,
    },
    /// A step completed with this outcome.
    Ended(Step, Outcome),
}

/// The settings of a leader.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The target number of voters. Odd, because one more voter would add no fault tolerance.
    pub voters: usize,
    /// Whether partitions move with their entries, instead of being reassigned immediately with a cold cache.
    pub is_warm: bool,
    /// The bug to inject, if any.
    #[cfg(feature = "simulation")]
    pub mistake: Option<InjectedBug>,
}

impl Settings {
    /// Creates settings with no injected bug.
    #[must_use]
    pub fn new(voters: usize, is_warm: bool) -> Self {
        Self {
            voters,
            is_warm,
            #[cfg(feature = "simulation")]
            mistake: None,
        }
    }

    /// Whether this bug is injected.
    #[cfg(feature = "simulation")]
    pub(super) fn is_injected(&self, bug: InjectedBug) -> bool {
        self.mistake == Some(bug)
    }

    /// Always false without the `simulation` feature.
    #[cfg(not(feature = "simulation"))]
    #[expect(clippy::unused_self, reason = "the simulation build uses self")]
    pub(super) fn is_injected(&self, _bug: InjectedBug) -> bool {
        false
    }
}
