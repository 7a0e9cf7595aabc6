//! Keeps the data directory's [standalone marker](gcache_raft::standalone) in line with the cluster's state.

use std::path::PathBuf;
use std::sync::Arc;

use super::ActiveMember;
use gcache_core::topology::state::State;
use gcache_raft::standalone::set_marked;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::spawn_blocking;
use gcache_types::ids::NodeId;

/// Marks `root` while the member is the only one that its cluster has ever had. Returns once there was another.
pub(super) async fn record_peers(root: PathBuf, member: Arc<ActiveMember>, shutdown: Shutdown) {
    let (ident, mut states) = (member.ident.clone(), member.raft.state());
    drop(member);
    let has_had_peers =
        |state: &Arc<State>| state.next_node() > NodeId(2) || !state.supersedes().is_empty();
    // An earlier state may lack a join that the log has not replayed yet.
    let is_current = |state: &Arc<State>| {
        state
            .member(ident.node)
            .is_some_and(|it| it.incarnation >= ident.incarnation)
    };
    let mark = async |is_standalone| {
        let root = root.clone();
        if let Ok(Err(error)) = spawn_blocking(move || set_marked(&root, is_standalone)).await {
            tracing::warn!(%error, "failed to record in the data directory whether this node has had peers");
        }
    };
    let record = async {
        let first = states
            .wait_for(|state| has_had_peers(state) || is_current(state))
            .await;
        if first.map(|state| !has_had_peers(&state)).ok()? {
            mark(true).await;
        }
        drop(states.wait_for(has_had_peers).await.ok()?);
        mark(false).await;
        Some(())
    };
    tokio::select! {
        _ = record => {}
        () = shutdown.begun() => {}
    }
}
