//! Queries the status of the seeds.
//!
//! Called before this node is a member (`open_log`), and while its cluster has no leader (`lifecycle`).

use std::time::Duration;

use super::{ActiveMember, MemberContext};
use crate::ids::{ClusterId, Incarnation, NodeId};
use crate::membership::founding::Candidate;
use crate::membership::obstacle::Obstacle;
use crate::membership::seen::SeedStatus;
use crate::raft::latch::Root;
use crate::raft::transport::Transport;
use crate::raft::transport::book::{Address, Listing};
use crate::rpc::control::{from_wire, status_and_host};

/// Timeout for one seed. It is short because most seeds are down while a cluster starts.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Queries all other seeds, omitting those that do not respond. Also returns an obstacle if a seed rejects this node's
/// cluster name. Cancel-safe.
pub(super) async fn query_seeds(shared: &MemberContext) -> (Vec<SeedStatus>, Option<Obstacle>) {
    let queries = shared.other_seeds().into_iter().map(|target| async move {
        let (status, host) = match status_and_host(&target, STATUS_TIMEOUT).await {
            Ok(response) => response,
            Err(error) => {
                tracing::debug!(%error, "failed to query seed");
                return Err(error.is_other_name.then(|| Obstacle::of_other_name(error)));
            }
        };
        Ok(SeedStatus {
            name: status.name,
            root: from_wire(&status.root),
            cluster: from_wire(&status.cluster).map(ClusterId),
            node: NodeId(status.node),
            incarnation: Incarnation(status.incarnation),
            host,
            raft_port: u16::try_from(status.raft_port).unwrap_or_default(),
        })
    });
    let results = futures_util::future::join_all(queries).await;
    let (mut seeds, mut name_mismatch) = (Vec::new(), None);
    for result in results {
        match result {
            Ok(seed) => seeds.push(seed),
            Err(obstacle) => name_mismatch = name_mismatch.or(obstacle),
        }
    }
    (seeds, name_mismatch)
}

/// Describes this node as a bootstrap candidate, based on the current discovery results.
pub(super) fn candidate<'a>(shared: &'a MemberContext, root: &Root) -> Candidate<'a> {
    let discovery = &shared.discovery;
    let (endpoints, unresolved) = (discovery.places(), discovery.unresolved());
    Candidate {
        name: &shared.joiner.name,
        root: root.id(),
        is_founder: shared.is_founder,
        is_seed: endpoints
            .iter()
            .any(|endpoint| shared.is_local_address(endpoint)),
        places: endpoints.len(),
        unresolved: unresolved.iter().map(ToString::to_string).collect(),
        is_fixed: discovery.is_fixed(),
    }
}

/// Queries the seeds for their Raft addresses, and passes those of peers to the transport. Cancel-safe.
pub(super) async fn discover_peers(
    shared: &MemberContext,
    active_member: &ActiveMember,
    transport: &Transport,
) {
    let ident = &active_member.ident;
    let (seeds, _) = query_seeds(shared).await;
    for seed in seeds {
        if seed.is_peer_of(ident.cluster, ident.node) {
            transport.learn_address(Listing {
                node: seed.node,
                incarnation: seed.incarnation,
                address: Address {
                    host: seed.host,
                    port: seed.raft_port,
                },
            });
        }
    }
}
