//! Enforces [`MIN_CLUSTER_VERSION`] on a node: keeps it out of an older release's cluster, and finalizes older stored
//! state.
//!
//! Below that version, a member takes part in Raft, so that members can be added and removed, but it publishes no view.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::proposals::REQUEST_TIMEOUT;
use super::{ActiveMember, MemberContext, pause};
use gcache_core::membership::obstacle::{Kind, Obstacle};
use gcache_core::membership::seed_status::KnownLeader;
use gcache_core::topology::commands::{Command, Joiner};
use gcache_core::topology::state::State;
use gcache_core::topology::state::versions::MIN_CLUSTER_VERSION;
use gcache_raft::event::Outcome;
use gcache_rpc::control::{shown, status};
use gcache_rpc::pipeline::Target;
use gcache_runtime::net::race;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::{ClusterId, Epoch};

/// Timeout for one request to a peer.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay before the next peer is also asked. Each request costs both ends a TLS handshake.
const PEER_STAGGER: Duration = Duration::from_millis(200);

/// How long a member may stay below the version before it reports that. It covers an election and the restarts of the
/// other members.
const REPORT_AFTER: Duration = Duration::from_secs(5);

impl MemberContext {
    /// The version that a peer's executable must support. It is lower only if a test simulates an older release.
    fn min_peer_version(&self) -> u32 {
        MIN_CLUSTER_VERSION.min(self.joiner.version)
    }

    /// Rejects the join or restart of an older release while `state` is too old to do so itself.
    pub(crate) fn check_peer_version(&self, state: &State, peer: &Joiner) -> Result<(), Obstacle> {
        if peer.version >= self.min_peer_version() || peer.version < state.version() {
            return Ok(());
        }
        let reason = format!(
            "the node's executable supports command versions up to {}, but this release requires version \
             {MIN_CLUSTER_VERSION}: upgrade the node",
            peer.version
        );
        Err(Obstacle::new(Kind::TooOld, reason))
    }
}

/// Returns an obstacle if one of `peers` runs `cluster` below the minimum version, with a release that does not finalize
/// by itself. This node would own partitions there without serving them. Cancel-safe.
pub(super) async fn find_older_cluster(
    shared: &MemberContext,
    cluster: ClusterId,
    peers: &[Target],
) -> Option<Obstacle> {
    // One finalized peer is enough, because the others may be replaying their logs.
    let outcome = race(peers, PEER_STAGGER, async |peer| {
        let state = shown(peer, PEER_TIMEOUT).await.ok();
        let state = state.filter(|it| it.cluster() == cluster).ok_or(None)?;
        let Err(reason) = state.check_minimum_version() else {
            return Ok(());
        };
        let status = status(peer, PEER_TIMEOUT).await;
        let is_older = status.is_ok_and(|it| it.command_version < shared.min_peer_version());
        Err(is_older.then(|| Obstacle::new(Kind::TooOld, reason)))
    });
    outcome.await.err()?.into_iter().flatten().next()
}

/// Runs until the cluster has the minimum version, or until shutdown. The leader finalizes that version once every member
/// has restarted with an executable that supports it.
pub(super) async fn finalize_stored_state(
    shared: Arc<MemberContext>,
    member: Arc<ActiveMember>,
    shutdown: Shutdown,
) {
    let finalized = async {
        let (mut states, started_at) = (member.raft.state(), Instant::now());
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            let Err(reason) = state.check_minimum_version() else {
                return;
            };
            if member.leadership() == KnownLeader::Itself
                && let Some(finalize) = state.minimum_finalization(shared.from.cluster.as_str())
            {
                let command = Command::Finalize(finalize);
                let outcome = member.raft.propose(&command, REQUEST_TIMEOUT).await;
                if matches!(outcome, Outcome::Applied { result: Ok(_), .. }) {
                    let (before, version) = (state.version(), MIN_CLUSTER_VERSION);
                    return tracing::info!(before, version, "finalized the stored cluster state");
                }
            } else if state.epoch() > Epoch(0) && started_at.elapsed() >= REPORT_AFTER {
                shared.obstacles.record(Obstacle::new(Kind::TooOld, reason));
            }
            tokio::select! {
                Ok(()) = states.changed() => {}
                () = pause() => {}
            }
        }
    };
    tokio::select! {
        () = finalized => {}
        () = shutdown.begun() => {}
    }
}
