//! The autopilot, which chooses the leader's next membership or rebalancing step. Pure and deterministic.
//!
//! Steps are sequential: the next starts only after the previous one is applied. `voters` selects voters, and `removal`
//! removes members. Each file in tests/data/autopilot is a test case. The design is based on HashiCorp's
//! raft-autopilot.

use super::inputs::{AutopilotInputs, change};
use super::removal;
use super::voters::{leadership_transfer_target, next_voter_change};
use crate::topology::commands::{Command, SetStatus};
use crate::topology::model::member::{MemberRecord, MemberStatus};
use crate::topology::model::quorum::{QuorumChange, QuorumRole};
use crate::topology::moves::WAVE_MAX;
use gcache_types::ids::NodeId;

/// Ticks without contact after which a member that discovery no longer lists is removed: 120 s.
const REMOVE_AFTER_TICKS: u64 = 1_200;

/// The delay between a failover and rebalancing, which lets a restarted process rejoin first. Including the down
/// timeout, rebalancing starts less than 10 s after the crash.
pub(super) const REBALANCE_DELAY_MS: u64 = 5_500;

/// An action that the leader submits to Raft.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Propose a command.
    Propose(Command),
    /// Propose a Raft configuration change.
    ChangeQuorum(QuorumChange),
    /// Transfer leadership to this voter, which ends the term.
    HandOver(NodeId),
}

/// Chooses the next step, if any.
///
/// A new member starts as a learner and enters the ring once it has caught up. Learners are promoted when the ring has
/// enough members. The cluster goes from one voter to three in a single change, because two voters are less available
/// than one. A permanently departed member is removed from the Raft configuration and then from the member list. While
/// the ring is paused, only partitions without a live owner are assigned.
///
/// A configuration change is deferred unless the responsive voters form a quorum both before and after it. Nothing
/// changes while most members are unresponsive.
pub(crate) fn decide(inputs: &AutopilotInputs<'_>) -> Decision {
    // The Raft driver leaves a joint configuration automatically.
    if inputs.state.quorum().is_joint() || inputs.is_majority_unresponsive() {
        return Decision::Wait;
    }
    // Add all eligible members to the ring before selecting voters.
    let add_learner = || add_learner(inputs).map(Step::ChangeQuorum);
    let enter_ring = || enter_ring(inputs).map(Step::Propose);
    let next_voter_change = || next_voter_change(inputs).map(Step::ChangeQuorum);
    let leadership_transfer_target = || leadership_transfer_target(inputs).map(Step::HandOver);
    let remove_departed = || inputs.remove_departed();
    match add_learner()
        .or_else(enter_ring)
        .or_else(next_voter_change)
        .or_else(leadership_transfer_target)
        .or_else(remove_departed)
    {
        Some(Step::ChangeQuorum(change)) if !inputs.has_quorum_after(&change) => Decision::Wait,
        Some(step) => Decision::Step(step),
        None if inputs.is_rebalance_delayed() || inputs.state.table().is_moving() => Decision::Wait,
        None => {
            let command = inputs.rebalance();
            command.map_or(Decision::SharedOut, |command| {
                Decision::Step(Step::Propose(command))
            })
        }
    }
}

/// The autopilot's decision.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Decision {
    /// Take this step.
    Step(Step),
    /// No step is needed: the partitions are balanced.
    SharedOut,
    /// No step is possible yet.
    Wait,
}

/// Adds a member that is not in the Raft configuration as a learner.
fn add_learner(inputs: &AutopilotInputs<'_>) -> Option<QuorumChange> {
    let quorum = inputs.state.quorum();
    let is_eligible = |member: &&MemberRecord| {
        member.status != MemberStatus::Down || inputs.has_recovered(member)
    };
    let mut members = inputs.state.members().filter(is_eligible);
    let missing_member = members.find(|member| !quorum.contains(member.id))?;
    Some(change([(missing_member.id, QuorumRole::Learner)]))
}

/// Marks a caught-up member as up if it is joining, or is down and renewing again.
fn enter_ring(inputs: &AutopilotInputs<'_>) -> Option<Command> {
    let is_eligible = |member: &&MemberRecord| match member.status {
        MemberStatus::Joining => {
            inputs.has_caught_up(member.id) && inputs.has_origin_connections(member)
        }
        MemberStatus::Down => {
            inputs.has_recovered(member)
                && inputs.has_caught_up(member.id)
                && inputs.has_origin_connections(member)
        }
        MemberStatus::Up | MemberStatus::Leaving => false,
    };
    let eligible_member = inputs.state.members().find(is_eligible)?;
    Some(Command::SetStatus(SetStatus {
        id: eligible_member.id,
        status: MemberStatus::Up,
        incarnation: eligible_member.incarnation,
    }))
}

impl AutopilotInputs<'_> {
    /// Plans the next rebalancing command.
    fn rebalance(&self) -> Option<Command> {
        if self.noted.is_shared_out {
            return None;
        }
        if self.state.is_paused() {
            return self.state.plan_rescue();
        }
        let moves = self.noted.is_warm.then(|| self.state.plan_moves(WAVE_MAX));
        moves.flatten().or_else(|| self.state.plan_assign())
    }

    /// Whether rebalancing is delayed after a failover. If the member returns soon, partitions rebalanced in the
    /// meantime would move twice.
    fn is_rebalance_delayed(&self) -> bool {
        let is_recent = |failed_over_at| self.noted.now.since(failed_over_at) < REBALANCE_DELAY_MS;
        self.noted.failed_over.is_some_and(is_recent)
    }

    /// Returns the next step to remove a member that was replaced, has left, or is no longer listed by discovery.
    fn remove_departed(&self) -> Option<Step> {
        let has_departed = |member: &&MemberRecord| {
            // A `leaves_on_term` member never returns under the same name, even if discovery lists its address.
            let cannot_return = self.noted.unlisted.contains(&member.id) || member.leaves_on_term;
            let has_timed_out =
                cannot_return && self.ticks_since_contact(member.id) >= REMOVE_AFTER_TICKS;
            let has_left = member.leaves_on_term && member.has_left;
            let has_departed = member.replaced_by.is_some() || has_left || has_timed_out;
            member.status == MemberStatus::Down && !self.has_recovered(member) && has_departed
        };
        let departed = self.state.members().filter(has_departed);
        let mut steps = departed.filter_map(|member| match removal::next(self, member.id) {
            removal::Step::Propose(command, _) | removal::Step::Remove(command) => {
                Some(Step::Propose(command))
            }
            removal::Step::ChangeQuorum(change, _) => Some(Step::ChangeQuorum(change)),
            removal::Step::AlreadyRemoved | removal::Step::Refuse(_) | removal::Step::Wait(_) => {
                None
            }
        });
        steps.next()
    }
}

#[cfg(test)]
mod tests;
