//! Lets a member's background tasks commit commands through the current leader.

use std::sync::Arc;

use super::enter::{submit_command, submit_encoded};
use super::{ActiveMember, MemberContext};
use gcache_core::membership::Reason;
use gcache_core::membership::leave::Stage;
use gcache_core::membership::obstacle::Obstacle;
use gcache_core::membership::seed_status::KnownLeader;
use gcache_core::topology::commands::Command;
use gcache_core::topology::state::State;
use gcache_raft::log::Ident;
use gcache_rpc::control_proto::enter_reply::Outcome as Reply;
use gcache_rpc::pipeline::Target;
use gcache_types::ids::Epoch;

/// A handle to this node's membership, which can begin and end while the handle exists.
#[derive(Clone)]
pub(crate) struct Proposer(Arc<MemberContext>);

impl Proposer {
    pub(crate) fn new(shared: Arc<MemberContext>) -> Self {
        Self(shared)
    }

    /// The node's identity, while it is a member.
    pub(crate) fn ident(&self) -> Option<Ident> {
        Some(self.0.active_member()?.ident.clone())
    }

    /// The state that the node has applied, while it is a member.
    pub(crate) fn state(&self) -> Option<Arc<State>> {
        let states = self.0.active_member()?.raft.state();
        let state = states.borrow().clone();
        Some(state)
    }

    /// Makes one attempt to commit `command`. `Ok` does not imply a commit; check the replicated state for that.
    /// Cancel-safe, but the command may still be committed.
    ///
    /// # Errors
    /// The leader refused the command.
    pub(crate) async fn propose(&self, command: &Command) -> Result<(), Reason> {
        let Some(active_member) = self.0.active_member() else {
            return Ok(());
        };
        let refusal = match command {
            Command::Identity(_)
            | Command::UpdateFingerprint(_)
            | Command::StartStatements(_)
            | Command::ReviseStatements(_)
            | Command::LearnStatements(_) => {
                submit_report(&self.0, &active_member, command).await.err()
            }
            _ => propose(&self.0, &active_member, command).await,
        };
        refusal.map_or(Ok(()), |refusal| Err(refusal.why))
    }

    /// Resolves once all members with a lease have applied `epoch`. Cancel-safe.
    pub(crate) async fn settled(&self, epoch: Epoch) {
        self.0.renewer.until_settled(epoch).await;
    }

    /// Resolves once a graceful leave has been requested. Cancel-safe.
    pub(crate) async fn leaving(&self) {
        let mut stage = self.0.stage.subscribe();
        let _never_closed = stage.wait_for(|stage| *stage != Stage::Stays).await;
    }
}

/// Makes one attempt to commit `command`, and returns the refusal if there is one.
pub(super) async fn propose(
    shared: &MemberContext,
    active_member: &ActiveMember,
    command: &Command,
) -> Option<Obstacle> {
    match active_member.leadership() {
        KnownLeader::Itself => active_member
            .admit(command, active_member.ident.node)
            .await
            .err(),
        KnownLeader::Nobody => None,
        KnownLeader::Another => {
            let targets = leader_targets(shared, active_member);
            let response = submit_command(shared, active_member.ident.cluster, command, targets);
            response.await.err()
        }
    }
}

/// As [`propose`], for a command about the database. Returns whether it is known to be committed.
pub(super) async fn submit_report(
    shared: &MemberContext,
    member: &ActiveMember,
    command: &Command,
) -> Result<bool, Obstacle> {
    if member.leadership() == KnownLeader::Itself {
        let reply = member.commit_report(command, member.ident.node).await;
        reply.map(|reply| matches!(reply, Reply::Entered(_)))
    } else {
        let targets = leader_targets(shared, member);
        let reply = submit_encoded(shared, member.ident.cluster, command.encode(), targets).await;
        reply.map(|entered| entered.is_some())
    }
}

/// The leader if it is known, because another member may be frozen, which would cost a full timeout. Otherwise all nodes.
pub(super) fn leader_targets(shared: &MemberContext, active_member: &ActiveMember) -> Vec<Target> {
    let state = active_member.raft.state().borrow().clone();
    let leader = active_member.raft.standing().borrow().role.leader;
    match leader.and_then(|leader| state.member(leader)) {
        Some(leader) => vec![shared.target_for(leader)],
        None => shared.seeds_and_members(&state),
    }
}
