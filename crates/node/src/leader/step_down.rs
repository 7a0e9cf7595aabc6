//! Leadership transfer, for a leader that is shutting down or has the lowest voting priority.

use std::time::Duration;

use gcache_core::topology::leader::heir;
use gcache_raft::thread::Handle;
use gcache_types::ids::NodeId;

/// Timeout for the transfer, shorter than an election.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// If this node is the leader, transfers leadership to the successor chosen by [`heir`]. On failure, the other voters
/// hold an election. Cancellation does not stop a transfer in progress.
pub(crate) async fn step_down(me: NodeId, raft: &Handle) {
    let status = raft.standing().borrow().leading();
    let state = raft.state().borrow().clone();
    let Some(successor) = heir(me, &state, &status) else {
        return;
    };
    transfer_leadership(raft, successor).await;
}

/// Transfers leadership to a voter, and waits up to [`TRANSFER_TIMEOUT`] for this node to step down.
pub(super) async fn transfer_leadership(raft: &Handle, successor: NodeId) {
    let transferred = async {
        raft.transfer(successor, TRANSFER_TIMEOUT).await;
        let mut status = raft.standing();
        let lost = status.wait_for(|status| !status.role.is_leader).await;
        lost.is_ok()
    };
    match tokio::time::timeout(TRANSFER_TIMEOUT, transferred).await {
        Ok(true) => tracing::info!(to = %successor, "leadership transferred"),
        Ok(false) | Err(_) => tracing::warn!(to = %successor, "failed to transfer leadership"),
    }
}
