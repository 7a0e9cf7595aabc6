//! The autopilot, which chooses the leader's next membership or rebalancing step. Pure and deterministic.
//!
//! Steps are sequential: the next starts only after the previous one is applied. `vote` selects voters, and `removal`
//! removes members. Each file in tests/data/autopilot is a test case. The design is based on HashiCorp's
//! raft-autopilot.

use super::facts::{Facts, change};
use super::removal;
use super::vote::{hand_on, vote};
use crate::ids::NodeId;
use crate::topology::commands::{Command, SetStatus};
use crate::topology::model::member::{MemberRecord, MemberStatus};
use crate::topology::model::quorum::{QuorumChange, QuorumRole};
use crate::topology::moves::WAVE_MAX;

/// Ticks without contact after which a member that discovery no longer lists is removed: 120 s.
const REMOVED_AFTER: u64 = 1_200;

/// The delay between a failover and rebalancing, which lets a restarted process rejoin first. Including the down
/// timeout, rebalancing starts less than 10 s after the crash.
const SHARE_OUT_AFTER_MS: u64 = 5_500;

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
pub fn decide(facts: &Facts<'_>) -> Next {
    // The Raft driver leaves a joint configuration automatically.
    if facts.state.quorum().is_joint() || facts.is_frozen() {
        return Next::Wait;
    }
    // Add all eligible members to the ring before selecting voters.
    let listen = || listen(facts).map(Step::ChangeQuorum);
    let enter_ring = || enter_ring(facts).map(Step::Propose);
    let vote = || vote(facts).map(Step::ChangeQuorum);
    let hand_on = || hand_on(facts).map(Step::HandOver);
    let leave = || facts.leave();
    match listen()
        .or_else(enter_ring)
        .or_else(vote)
        .or_else(hand_on)
        .or_else(leave)
    {
        Some(Step::ChangeQuorum(change)) if !facts.can_decide_after(&change) => Next::Wait,
        Some(step) => Next::Step(step),
        None if facts.waits_to_share_out() || facts.state.table().is_moving() => Next::Wait,
        None => {
            let command = facts.share_out();
            command.map_or(Next::SharedOut, |command| {
                Next::Step(Step::Propose(command))
            })
        }
    }
}

/// The autopilot's decision.
#[derive(Clone, Debug, PartialEq)]
pub enum Next {
    /// Take this step.
    Step(Step),
    /// No step is needed: the partitions are balanced.
    SharedOut,
    /// No step is possible yet.
    Wait,
}

/// Adds a member that is not in the Raft configuration as a learner.
fn listen(facts: &Facts<'_>) -> Option<QuorumChange> {
    let quorum = facts.state.quorum();
    let may_hear =
        |member: &&MemberRecord| member.status != MemberStatus::Down || facts.is_back(member);
    let mut members = facts.state.members().filter(may_hear);
    let outside = members.find(|member| !quorum.contains(member.id))?;
    Some(change([(outside.id, QuorumRole::Learner)]))
}

/// Marks a caught-up member as up if it is joining, or is down and renewing again.
fn enter_ring(facts: &Facts<'_>) -> Option<Command> {
    let may_enter = |member: &&MemberRecord| match member.status {
        MemberStatus::Joining => facts.has_caught_up(member.id) && facts.may_connect(member),
        MemberStatus::Down => {
            facts.is_back(member) && facts.has_caught_up(member.id) && facts.may_connect(member)
        }
        MemberStatus::Up | MemberStatus::Leaving => false,
    };
    let joining = facts.state.members().find(may_enter)?;
    Some(Command::SetStatus(SetStatus {
        id: joining.id,
        status: MemberStatus::Up,
        incarnation: joining.incarnation,
    }))
}

impl Facts<'_> {
    /// Plans the next rebalancing command.
    fn share_out(&self) -> Option<Command> {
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
    fn waits_to_share_out(&self) -> bool {
        let is_recent = |at| self.noted.now.since(at) < SHARE_OUT_AFTER_MS;
        self.noted.failed_over.is_some_and(is_recent)
    }

    /// Returns the next step to remove a member that was replaced, has left, or is no longer listed by discovery.
    fn leave(&self) -> Option<Step> {
        let is_gone = |member: &&MemberRecord| {
            // A `leaves_on_term` member never returns under the same name, even if discovery lists its address.
            let is_nowhere = self.noted.unlisted.contains(&member.id) || member.leaves_on_term;
            let is_forgotten = is_nowhere && self.silence(member.id) >= REMOVED_AFTER;
            let has_left = member.leaves_on_term && member.has_left;
            let is_gone = member.replaced_by.is_some() || has_left || is_forgotten;
            member.status == MemberStatus::Down && !self.is_back(member) && is_gone
        };
        let gone = self.state.members().filter(is_gone);
        let mut steps = gone.filter_map(|member| match removal::next(self, member.id) {
            removal::Step::Propose(command, _) | removal::Step::Remove(command) => {
                Some(Step::Propose(command))
            }
            removal::Step::ChangeQuorum(change, _) => Some(Step::ChangeQuorum(change)),
            removal::Step::Gone | removal::Step::Refuse(_) | removal::Step::Wait(_) => None,
        });
        steps.next()
    }
}

#[cfg(test)]
mod tests;
