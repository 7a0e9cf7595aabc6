//! Graceful leave: a member hands off its partitions before it stops, which avoids a failover. Pure.
//!
//! Two state machines run concurrently. [`GracefulLeave`] announces the leave and waits until the handoff is settled.
//! [`ShutdownTimer`] enforces the process's shutdown timeout.
//!
//! The node remains a member, and regains its partitions and its vote when it restarts. A member that leaves
//! permanently (`leave_on_term`) also gives up its vote, as the last step: it votes until the leader has replaced it or
//! reduced the voter set. Otherwise several members stopping within seconds could lose the quorum (rule D13 of the Raft
//! driver).
//!
//! While rebalancing is paused, partitions cannot move and the standbys take over. A permanent leave still gives up the
//! vote.
//!
//! A leader transfers its leadership only after the handoff, because a new leader would need 3 s to learn the settled
//! epoch. The target is a voter that is not leaving; if there is none, the leader promotes one first.
//!
//! If the member is the change reader, it also waits until it has handed the stream to the spare.

use super::seed_status::KnownLeader;
use crate::topology::commands::{Command, SetStatus};
use crate::topology::leader::may_give_vote;
use crate::topology::model::member::MemberStatus;
use crate::topology::state::State;
use gcache_types::ids::{Epoch, Incarnation, Millis, NodeId};

/// The pause between two attempts to announce that a member is leaving, in milliseconds.
pub const SAY_EVERY_MS: u64 = 200;

/// How long a leaving member waits for a leader, in milliseconds: other nodes may be stopping too.
const LEADERLESS_TIMEOUT_MS: u64 = 3_000;

/// Time reserved for settling the handoff after entries are transferred, in milliseconds; capped at half the timeout.
/// Settling takes a few commits, which all members must apply.
const MAX_SETTLE_MS: u64 = 5_000;

/// How long a leaving change reader waits for a spare with a copy of its slot, in milliseconds.
pub const READER_HANDOVER_MS: u64 = 5_000;

/// How long it then waits for a view that marks it as leaving, without which the spare does not catch up, in milliseconds.
/// A leave is not announced while rebalancing is paused.
pub const READER_ANNOUNCE_MS: u64 = 3_000;

/// How long it then waits for the spare to decode the WAL that the copy retains, in milliseconds.
pub const READER_CATCH_UP_MS: u64 = 15_000;

/// The total time allowed for the change reader to resign, in milliseconds.
const READER_RESIGN_TIMEOUT_MS: u64 =
    READER_HANDOVER_MS + READER_ANNOUNCE_MS + READER_CATCH_UP_MS + 1_000;

/// The progress of a graceful leave.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// No leave has been requested.
    #[default]
    Stays,
    /// The handoff is in progress.
    Leaves,
    /// The handoff is complete.
    HasLeft,
    /// The handoff was abandoned; see [`Obstacle`].
    GaveUp,
}

/// The inputs to [`GracefulLeave::next`].
#[derive(Clone, Copy, Debug)]
pub struct LeaveInputs<'a> {
    /// The member's applied state.
    pub state: &'a State,
    /// The latest known settled epoch.
    pub settled: Epoch,
    /// The known leader.
    pub leads: KnownLeader,
}

/// The next step of a leaving member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaveStep {
    /// Commit [`GracefulLeave::command`] as the leader, then wait as for [`Wait`](Self::Wait).
    CommitHere,
    /// Submit [`GracefulLeave::command`] to the leader through the seeds and members, then wait.
    AskOthers,
    /// Wait until the state changes, for [`SAY_EVERY_MS`] at most.
    Wait,
    /// Transfer leadership to a remaining voter, then wait. The new leader demotes this member.
    HandOver,
    /// Stop: the handoff is settled, and there is no vote left to transfer.
    HasLeft,
    /// Stop without having left.
    GiveUp(Obstacle),
}

/// Why a member cannot leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// No other member is up.
    NobodyElse,
    /// Rebalancing is paused. Holds the number of partitions that the member owns.
    Paused(usize),
    /// The wait for a leader timed out.
    Leaderless,
}

/// The state machine of a leaving member.
#[derive(Clone, Debug)]
pub struct GracefulLeave {
    node_id: NodeId,
    incarnation: Incarnation,
    started_at: Millis,
    /// When a leader was last known.
    leader_seen_at: Millis,
    /// The first epoch in which the member owned no partitions. Only this epoch must settle, because newer epochs can
    /// keep arriving.
    drained_at: Option<Epoch>,
}

impl GracefulLeave {
    /// Starts the leave of this `incarnation` of member `node_id`.
    #[must_use]
    pub fn new(node_id: NodeId, incarnation: Incarnation, now: Millis) -> Self {
        Self {
            node_id,
            incarnation,
            started_at: now,
            leader_seen_at: now,
            drained_at: None,
        }
    }

    /// The command that announces the leave.
    #[must_use]
    pub fn command(&self) -> Command {
        Command::SetStatus(SetStatus {
            id: self.node_id,
            status: MemberStatus::Leaving,
            incarnation: self.incarnation,
        })
    }

    /// The next step.
    pub fn next(&mut self, now: Millis, inputs: &LeaveInputs<'_>) -> LeaveStep {
        let state = inputs.state;
        let can_transfer_vote = may_give_vote(state, self.node_id);
        let handoff = self.handoff(inputs);
        if inputs.leads != KnownLeader::Nobody {
            self.leader_seen_at = now;
        }
        // Announce a permanent leave even while paused, because other leaving members rely on it.
        let should_announce = match handoff {
            Handoff::Blocked(Obstacle::NobodyElse) => can_transfer_vote,
            Handoff::Blocked(_) => leaves_permanently(state, self.node_id),
            Handoff::InProgress | Handoff::Complete => true,
        };
        if !is_announced(state, self.node_id) && should_announce {
            // A long time without a leader suggests that others are stopping too. Give up, unless that would lose a
            // vote.
            return match inputs.leads {
                KnownLeader::Itself => LeaveStep::CommitHere,
                KnownLeader::Nobody if !can_transfer_vote && self.is_leaderless(now) => {
                    LeaveStep::GiveUp(Obstacle::Leaderless)
                }
                KnownLeader::Another | KnownLeader::Nobody => LeaveStep::AskOthers,
            };
        }
        match handoff {
            Handoff::InProgress if can_transfer_vote || !self.is_leaderless(now) => LeaveStep::Wait,
            Handoff::InProgress => LeaveStep::GiveUp(Obstacle::Leaderless),
            _ if can_transfer_vote
                && inputs.leads == KnownLeader::Itself
                && is_another_voter_up(state, self.node_id) =>
            {
                LeaveStep::HandOver
            }
            _ if can_transfer_vote => LeaveStep::Wait,
            _ if self.is_handing_stream_over(now, state) => LeaveStep::Wait,
            Handoff::Blocked(obstacle) => LeaveStep::GiveUp(obstacle),
            Handoff::Complete => LeaveStep::HasLeft,
        }
    }

    /// Returns the progress of the partition handoff.
    fn handoff(&mut self, inputs: &LeaveInputs<'_>) -> Handoff {
        let state = inputs.state;
        let owned = state.table().owned_by(self.node_id);
        let is_drained = is_announced(state, self.node_id) && owned == 0;
        self.drained_at = is_drained.then(|| self.drained_at.unwrap_or(state.epoch()));
        if self.drained_at.is_some_and(|epoch| inputs.settled >= epoch) {
            return Handoff::Complete;
        }
        if !is_another_up(state, self.node_id) {
            return Handoff::Blocked(Obstacle::NobodyElse);
        }
        if state.is_paused() && owned > 0 && !has_outgoing_move(state, self.node_id) {
            return Handoff::Blocked(Obstacle::Paused(owned));
        }
        Handoff::InProgress
    }

    /// Whether the member is still the change reader, and another can soon succeed it.
    fn is_handing_stream_over(&self, now: Millis, state: &State) -> bool {
        let reader = state.changes().reader;
        reader.is_some_and(|reader| reader.node == self.node_id)
            && is_another_up(state, self.node_id)
            && !self.is_leaderless(now)
            && now.since(self.started_at) < READER_RESIGN_TIMEOUT_MS
    }

    /// Whether the wait for a leader has timed out.
    fn is_leaderless(&self, now: Millis) -> bool {
        now.since(self.leader_seen_at) > LEADERLESS_TIMEOUT_MS
    }
}

/// The progress of a member's partition handoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Handoff {
    InProgress,
    /// The member owns no partitions as of a settled epoch.
    Complete,
    Blocked(Obstacle),
}

/// Whether member `node_id` is leaving, down or removed.
fn is_announced(state: &State, node_id: NodeId) -> bool {
    let member = state.member(node_id);
    member.is_none_or(|member| matches!(member.status, MemberStatus::Leaving | MemberStatus::Down))
}

/// Whether member `node_id` has `leave_on_term`.
fn leaves_permanently(state: &State, node_id: NodeId) -> bool {
    state
        .member(node_id)
        .is_some_and(|member| member.leaves_on_term)
}

/// Whether a voter other than `node_id` is up.
fn is_another_voter_up(state: &State, node_id: NodeId) -> bool {
    let mut voters = state.quorum().voters.iter();
    voters.any(|voter| *voter != node_id && state.is_up(*voter))
}

/// Whether a partition is moving from member `node_id`. Moves in progress continue while rebalancing is paused.
pub(super) fn has_outgoing_move(state: &State, node_id: NodeId) -> bool {
    let mut table = state.table().iter();
    table.any(|(_, assignment)| assignment.owner == Some(node_id) && assignment.move_to.is_some())
}

fn is_another_up(state: &State, node_id: NodeId) -> bool {
    let mut others = state.members().filter(|member| member.id != node_id);
    others.any(|member| member.status == MemberStatus::Up)
}

/// Enforces the leave timeout during shutdown.
#[derive(Clone, Debug)]
pub struct ShutdownTimer {
    started_at: Millis,
    timeout_ms: u64,
    has_reported: bool,
}

/// The next step of a process that is shutting down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownStep {
    /// Wait until this moment, or until the stage changes.
    Wait(Millis),
    /// Report that shutdown is imminent. The new owners reload any entries that were not transferred.
    StopsSoon,
    /// Stop: the member has left.
    HasLeft,
    /// Stop: the member could not leave.
    GaveUp,
    /// Stop: the timeout expired before the handoff completed.
    TimeIsUp,
}

impl ShutdownTimer {
    /// Starts the shutdown at `now`. Returns `None` if there is nothing to wait for: the node is not a member, its
    /// control plane has stopped, or the timeout is zero.
    #[must_use]
    pub fn begin(now: Millis, timeout_ms: u64, is_member: bool, has_ended: bool) -> Option<Self> {
        let should_leave = is_member && !has_ended && timeout_ms > 0;
        should_leave.then_some(Self {
            started_at: now,
            timeout_ms,
            has_reported: false,
        })
    }

    /// Returns the next step. Transfers may use all but the last few seconds of the timeout.
    pub fn next(&mut self, now: Millis, stage: Stage) -> ShutdownStep {
        let reserved = MAX_SETTLE_MS.min(self.timeout_ms / 2);
        let transfer_deadline = self.started_at.plus(self.timeout_ms - reserved);
        let deadline = self.started_at.plus(self.timeout_ms);
        match stage {
            Stage::HasLeft => ShutdownStep::HasLeft,
            Stage::GaveUp => ShutdownStep::GaveUp,
            Stage::Stays | Stage::Leaves if !self.has_reported => {
                if now < transfer_deadline {
                    return ShutdownStep::Wait(transfer_deadline);
                }
                self.has_reported = true;
                ShutdownStep::StopsSoon
            }
            Stage::Stays | Stage::Leaves if now < deadline => ShutdownStep::Wait(deadline),
            Stage::Stays | Stage::Leaves => ShutdownStep::TimeIsUp,
        }
    }
}

#[cfg(test)]
mod tests;
