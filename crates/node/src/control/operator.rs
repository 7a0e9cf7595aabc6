//! Leader-side handlers for operator requests: committing a command, transferring leadership and removing a member.

use super::audit::{audit_record, audited};
use crate::member::ActiveMember;
use crate::member::proposals::{REQUEST_TIMEOUT, redirect};
use gcache_core::topology::commands::{Command, DatabaseCommand, IdentityCommand};
use gcache_core::topology::leader::interface::Removal;
use gcache_raft::event::Outcome;
use gcache_rpc::control_proto::commit_reply::Outcome as CommitOutcome;
use gcache_rpc::control_proto::remove_reply::Outcome as Reply;
use gcache_rpc::control_proto::{Committed, Removed, TransferReply};
use gcache_types::ids::NodeId;

/// Whether operators may commit this command. Only the leader changes member status and ownership.
pub(super) fn is_for_operators(command: &Command) -> bool {
    matches!(
        command,
        Command::SetGroups(_)
            | Command::Identity(IdentityCommand::Adopt(_))
            | Command::ResetGroup(_)
            | Command::SetPaused(_)
            | Command::Finalize(_)
            | Command::SetTiming(_)
            | Command::SetConnections(_)
            | Command::Database(DatabaseCommand::AcceptRestore)
    )
}

/// On the leader, commits an operator's command with an audit record. If cancelled, the outcome is unknown.
pub(super) async fn commit(
    active_member: &ActiveMember,
    command: &Command,
    actor: &str,
) -> CommitOutcome {
    let state = active_member.raft.state().borrow().clone();
    let is_leader = active_member.raft.standing().borrow().role.is_leader;
    if let (true, Err(reason)) = (is_leader, state.check_members_support(command)) {
        return CommitOutcome::Refused(reason);
    }
    if let (true, Err(refusal)) = (is_leader, state.check_version(command)) {
        return CommitOutcome::Refused(refusal.to_string());
    }
    match active_member
        .raft
        .propose(&audited(&state, command, actor), REQUEST_TIMEOUT)
        .await
    {
        Outcome::Applied { index, result } => match result {
            Ok(_) => CommitOutcome::Committed(Committed {
                index,
                epoch: active_member.raft.state().borrow().epoch().0,
            }),
            Err(refusal) => CommitOutcome::Refused(refusal.to_string()),
        },
        Outcome::NotLeader(leader) => CommitOutcome::Redirect(active_member.redirect(leader)),
        // Nothing was proposed, so the client can safely retry on any node.
        Outcome::Refused(_) => CommitOutcome::Redirect(redirect(None)),
        Outcome::Unknown | Outcome::Done | Outcome::Readable(_) => CommitOutcome::Unknown(format!(
            "the change was not confirmed: it timed out after {REQUEST_TIMEOUT:?}, or the leader changed"
        )),
    }
}

/// Transfers leadership to `to` and waits for it to take over. Cancellation does not stop the transfer.
pub(super) async fn transfer(active_member: &ActiveMember, to: NodeId) -> TransferReply {
    let mut reply = TransferReply::default();
    match active_member.raft.transfer(to, REQUEST_TIMEOUT).await {
        Outcome::Done => {
            let mut status = active_member.raft.standing();
            let elected = status.wait_for(|status| status.role.leader == Some(to));
            if tokio::time::timeout(REQUEST_TIMEOUT, elected)
                .await
                .is_err()
            {
                reply.refused =
                    format!("member {to} did not become leader within {REQUEST_TIMEOUT:?}");
            }
        }
        Outcome::NotLeader(leader) => reply.redirect = Some(active_member.redirect(leader)),
        Outcome::Refused(reason) => reply.refused = reason.into(),
        Outcome::Unknown | Outcome::Applied { .. } | Outcome::Readable(_) => {
            reply.refused =
                format!("no response to the leadership transfer within {REQUEST_TIMEOUT:?}");
        }
    }
    reply
}

/// On the leader, removes member `id`. Takes up to `REMOVAL_MAX_MS`, plus
/// the time to finish a step in progress.
///
/// Cancellation stops the removal without undoing any step; a second request resumes it.
pub(super) async fn remove(active_member: &ActiveMember, id: NodeId, actor: &str) -> Reply {
    let role = active_member.raft.standing().borrow().role;
    if !role.is_leader {
        return Reply::Redirect(active_member.redirect(role.leader));
    }
    let state = active_member.raft.state().borrow().clone();
    if let Some(member) = state.member(id) {
        // Recorded before the first step, so that a partial removal is audited too.
        let request = audit_record(
            actor,
            &format!("member {} to be removed", member.name),
            None,
        );
        let _outcome = active_member.raft.propose(&request, REQUEST_TIMEOUT).await;
    }
    match active_member.leader.remove(id).await {
        Removal::Removed {
            was_gone,
            done,
            epoch,
        } => Reply::Removed(Removed {
            was_gone,
            done,
            epoch: epoch.0,
        }),
        Removal::Refused(reason) => Reply::Refused(reason),
        Removal::Elsewhere(leader) => {
            let leader = leader.or_else(|| active_member.raft.standing().borrow().role.leader);
            Reply::Redirect(active_member.redirect(leader))
        }
        Removal::Unfinished(reason) => Reply::Unfinished(reason),
    }
}
