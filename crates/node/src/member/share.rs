//! Limits the origin pool to this node's share of the cluster's connections, and reports compliance to the leader.
//!
//! The rules are in [`gcache_core::topology::connections`].

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{ActiveMember, MemberContext};
use gcache_core::membership::obstacle::Obstacle;
use gcache_core::membership::origin_gate::Verdict;
use gcache_core::topology::connections::{Connections, allowed};
use gcache_core::topology::model::connections::Share;
use gcache_core::topology::state::State;
use gcache_postgres::Administration;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::{Epoch, NodeId};

/// How long a node waits for its first connections before it reports that it is ready to become `up`.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long to wait for other members to release connections before reporting a problem.
const SHARE_TIMEOUT: Duration = Duration::from_secs(5);

/// Enforces the share until shutdown.
pub(super) async fn enforce(
    shared: Arc<MemberContext>,
    active_member: Arc<ActiveMember>,
    shutdown: Shutdown,
) {
    let (origin, node) = (shared.origin.as_ref(), active_member.ident.node);
    let mut states = active_member.raft.state();
    let (mut reported, mut is_ready, mut has_warned) = (None, false, false);
    let wanted = origin.map_or(0, |origin| origin.desired_connections());
    shared.renewer.report_connections(Connections {
        keeps_to: Epoch(0),
        wanted,
    });
    loop {
        // Read the lease first: a state that predates it may have a larger share.
        let has_had_lease = shared.renewer.has_had_lease();
        let quota = Quota::new(&states.borrow_and_update(), node, has_had_lease);
        if let Some(origin) = origin {
            origin.set_cluster_size(quota.members, quota.reserved);
            origin.limit_connections(quota.allowed, quota.cluster_limit);
        }
        let enforce_limit = async {
            if let Some(origin) = origin {
                origin.wait_for_connection_limit().await;
                if quota.allowed != Some(0) && !is_ready {
                    prepare(&**origin).await;
                    // The report lets the leader mark this node as up.
                    let mut verdicts = shared.origin_gate.subscribe();
                    let _never_closed = verdicts.wait_for(|it| *it == Verdict::Open).await.is_err();
                }
            }
        };
        tokio::select! {
            () = enforce_limit, if has_had_lease && reported != Some(quota.share) => {
                reported = Some(quota.share);
                is_ready |= quota.allowed != Some(0);
                shared.renewer.report_connections(Connections {
                    keeps_to: quota.share.since,
                    wanted,
                });
            }
            // Unrelated state changes must not interrupt a login.
            is_closed = async {
                let has_changed = |state: &Arc<State>| Quota::new(state, node, has_had_lease) != quota;
                states.wait_for(has_changed).await.is_err()
            } => if is_closed {
                return shutdown.begun().await;
            },
            () = shared.renewer.first_lease(), if !has_had_lease => {}
            () = sleep(SHARE_TIMEOUT), if quota.is_zero() && !has_warned => {
                has_warned = true;
                shared.obstacles.record(Obstacle::of_no_share(quota.cluster_limit));
            }
            () = shutdown.begun() => return,
        }
    }
}

/// This node's connection quota in the replicated state.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Quota {
    share: Share,
    allowed: Option<u32>,
    /// The cluster-wide limit.
    cluster_limit: u32,
    members: usize,
    /// The connections of the change reader and its spare.
    reserved: u32,
}

impl Quota {
    fn new(state: &State, node: NodeId, has_had_lease: bool) -> Self {
        let share = state.member(node).map(|record| record.share);
        let reserved = state
            .members()
            .map(|it| state.changes().reserved_connections(it.id));
        Self {
            members: state.members().len(),
            reserved: reserved.sum(),
            share: share.unwrap_or_default(),
            allowed: allowed(state, node, has_had_lease),
            cluster_limit: state.connections(),
        }
    }

    /// Whether this member's share is zero.
    fn is_zero(&self) -> bool {
        self.share.since > Epoch(0) && self.share.most == 0
    }
}

/// Opens origin connections before the node is `up`, so that the first requests do not wait for a login. An unavailable
/// origin does not prevent startup.
async fn prepare(origin: &dyn Administration) {
    match timeout(PREPARE_TIMEOUT, origin.prepare()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%error, "failed to prepare origin connections"),
        Err(_) => {
            tracing::warn!(patience = ?PREPARE_TIMEOUT, "timed out preparing origin connections")
        }
    }
}
