//! Handles member removal requests: delegates to the leader task and encodes the result.

use super::audit::audit_record;
use crate::member::ActiveMember;
use crate::member::proposals::REQUEST_TIMEOUT;
use gcache_core::topology::leader::interface::Removal;
use gcache_rpc::control_proto::Removed;
use gcache_rpc::control_proto::remove_reply::Outcome as Reply;
use gcache_types::ids::NodeId;

/// On the leader, removes member `id`. Takes up to [`REMOVAL_MAX_MS`](gcache_core::topology::leader::REMOVAL_MAX_MS), plus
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
