//! Leader-side handlers for operator requests: committing a command and transferring leadership.

use super::audit::audited;
use crate::member::ActiveMember;
use crate::member::proposals::{REQUEST_TIMEOUT, redirect};
use gcache_core::topology::commands::{Command, DatabaseCommand, IdentityCommand};
use gcache_raft::event::Outcome;
use gcache_rpc::control_proto::commit_reply::Outcome as CommitOutcome;
use gcache_rpc::control_proto::{Committed, TransferReply};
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
