//! Validates and submits leader requests: proposals, configuration changes and reads.

use bytes::Bytes;
use raft::Error;

use super::injected_bug::InjectedBug;
use super::{Driver, Sink};
use crate::disk::Disk;
use crate::event::{Effect, Outcome, RequestId};
use crate::quorum::conf_change;
use gcache_core::topology::commands::Command;
use gcache_core::topology::model::quorum::{QuorumChange, QuorumRole};
use gcache_types::ids::NodeId;

/// The reasons for which raft-rs drops a proposal.
const DROPPED: &str = "a leadership transfer is in progress, or too many entries are uncommitted";

impl<D: Disk> Driver<D> {
    pub(super) fn propose(&mut self, request: RequestId, command: Bytes, effects: Sink<'_>) {
        if let Err(outcome) = self.try_propose(request, command, effects) {
            effects(Effect::Resolved(request, outcome));
        }
    }

    fn try_propose(
        &mut self,
        request: RequestId,
        command: Bytes,
        effects: Sink<'_>,
    ) -> Result<(), Outcome> {
        self.check_can_propose()?;
        let decoded = Command::decode(&command).map_err(|error| {
            tracing::warn!(%error, "failed to decode a proposed command");
            Outcome::Refused("failed to decode the command")
        })?;
        let is_unsupported = self.state.check_version(&decoded).is_err();
        if is_unsupported && !self.has_bug(InjectedBug::UnknownCommandApplied) {
            return Err(Outcome::Refused(
                "not every member supports this command yet, or its version is not finalized",
            ));
        }
        self.raw
            .propose(Vec::new(), command.to_vec())
            .map_err(|error| self.rejection_outcome(&error))?;
        self.track_proposal(request, effects);
        Ok(())
    }

    /// Checks that this node is the leader and has capacity for another proposal.
    fn check_can_propose(&self) -> Result<(), Outcome> {
        if !self.is_leader() {
            return Err(Outcome::NotLeader(self.leader()));
        }
        if self.requests.is_full() {
            return Err(Outcome::Refused("too many pending proposals"));
        }
        Ok(())
    }

    fn rejection_outcome(&self, error: &Error) -> Outcome {
        match error {
            Error::ProposalDropped => Outcome::Refused(DROPPED),
            _ => Outcome::NotLeader(self.leader()),
        }
    }

    /// Associates `request` with the entry that was just appended.
    fn track_proposal(&mut self, request: RequestId, effects: Sink<'_>) {
        let (index, term) = (self.last_index(), self.term());
        if let Some(displaced) = self.requests.proposed(index, term, request) {
            // Until this index commits, a follower that has the displaced entry can win an election and commit it.
            effects(Effect::Resolved(displaced, Outcome::Unknown));
        }
    }

    pub(super) fn change_quorum(
        &mut self,
        request: RequestId,
        change: &QuorumChange,
        effects: Sink<'_>,
    ) {
        if let Err(outcome) = self.try_change_quorum(request, change, effects) {
            effects(Effect::Resolved(request, outcome));
        }
    }

    fn try_change_quorum(
        &mut self,
        request: RequestId,
        change: &QuorumChange,
        effects: Sink<'_>,
    ) -> Result<(), Outcome> {
        self.check_can_propose()?;
        if self.has_bug(InjectedBug::ConfChangeWhilePending) {
            self.raw.raft.pending_conf_index = 0;
        } else if self.raw.raft.has_pending_conf() {
            return Err(Outcome::Refused("another voter change is in progress"));
        }
        self.check_quorum_change(change).map_err(Outcome::Refused)?;
        self.raw
            .propose_conf_change(Vec::new(), conf_change(change))
            .map_err(|error| self.rejection_outcome(&error))?;
        self.track_proposal(request, effects);
        Ok(())
    }

    fn check_quorum_change(&self, change: &QuorumChange) -> Result<(), &'static str> {
        let quorum = self.state.quorum();
        if change.changes.is_empty() != quorum.is_joint() {
            return Err(if quorum.is_joint() {
                "the cluster must leave the joint configuration first"
            } else {
                "the voter change is empty"
            });
        }
        if self.state.may_change_quorum(change).is_err() {
            return Err("the voter change names a node that is not a member, or leaves no voters");
        }
        if self.has_bug(InjectedBug::LeaderRemovesItself) {
            return Ok(());
        }
        let removes_self = |(node, role): &(NodeId, QuorumRole)| {
            *node == self.ident.node && *role != QuorumRole::Voter
        };
        if change.changes.iter().any(removes_self) {
            return Err("the leader cannot remove itself: transfer leadership first");
        }
        let voters = quorum.voters_after(change);
        let active = voters
            .iter()
            .filter(|voter| self.is_recently_active(**voter))
            .count();
        if active * 2 <= voters.len() {
            return Err("too many of the remaining voters are unresponsive");
        }
        Ok(())
    }

    /// Whether `peer` is this node or has sent a message recently.
    fn is_recently_active(&self, peer: NodeId) -> bool {
        let activity = self.activity.get(&peer);
        let max_idle_ticks = 2 * self.settings.election_ticks as u64;
        peer == self.ident.node
            || activity.is_some_and(|activity| self.ticks - activity.tick <= max_idle_ticks)
    }

    /// Leaves a joint configuration as soon as possible. Any leader does this, because the one that entered it may have
    /// failed. A leader that would stop being a voter transfers leadership first.
    pub(super) fn leave_joint(&mut self) {
        let quorum = self.state.quorum();
        let is_busy = self.raw.raft.has_pending_conf() || self.raw.raft.lead_transferee.is_some();
        if !self.is_leader()
            || !quorum.is_joint()
            || is_busy
            || self.has_bug(InjectedBug::JointNeverLeft)
        {
            return;
        }
        if quorum.voters.contains(&self.ident.node)
            || self.has_bug(InjectedBug::LeaderRemovesItself)
        {
            let leave = conf_change(&QuorumChange::default());
            // Tried again on the next turn if it is dropped.
            let _result = self.raw.propose_conf_change(Vec::new(), leave);
            return;
        }
        let candidates = quorum
            .voters
            .iter()
            .filter(|voter| self.is_recently_active(**voter));
        let matched = |voter: &NodeId| self.raw.raft.prs().get(voter.0).map(|peer| peer.matched);
        if let Some(successor) = candidates.max_by_key(|voter| matched(voter)).copied() {
            self.raw.transfer_leader(successor.0);
        }
    }

    pub(super) fn read(&mut self, request: RequestId, effects: Sink<'_>) {
        let outcome = if !self.is_leader() {
            Outcome::NotLeader(self.leader())
        } else if !self.raw.raft.commit_to_current_term() {
            // raft-rs would silently drop the read request.
            Outcome::Refused("the leader has not committed an entry in its term yet")
        } else if self.requests.queue_read(request) {
            return;
        } else {
            Outcome::Refused("too many pending reads")
        };
        effects(Effect::Resolved(request, outcome));
    }

    /// Issues one read index request for all reads of this turn.
    pub(super) fn request_read_index(&mut self, effects: Sink<'_>) {
        if !self.is_leader() {
            for request in self.requests.abort_reads() {
                let outcome = Outcome::NotLeader(self.leader());
                effects(Effect::Resolved(request, outcome));
            }
            return;
        }
        let is_reused = self.has_bug(InjectedBug::ContextReused);
        if let Some(context) = self.requests.batch_reads(self.ticks, is_reused) {
            self.raw.read_index(context);
        }
    }
}
