//! Inputs to membership decisions: seed statuses and the known leader. Pure.

use gcache_types::ids::{ClusterId, Incarnation, NodeId};

/// The status that a seed reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeedStatus {
    /// The node's name.
    pub name: String,
    /// The ID of its data directory, once opened.
    pub root: Option<u128>,
    /// The cluster that it is a member of.
    pub cluster: Option<ClusterId>,
    /// The node's ID in that cluster.
    pub node: NodeId,
    /// The node's incarnation in that cluster.
    pub incarnation: Incarnation,
    /// The host at which it was queried.
    pub host: String,
    /// The port of its Raft listener; 0 if not reported.
    pub raft_port: u16,
}

impl SeedStatus {
    /// Whether the seed is a member of `cluster` other than `node_id`, and has a Raft port.
    #[must_use]
    pub fn is_peer_of(&self, cluster: ClusterId, node_id: NodeId) -> bool {
        self.cluster == Some(cluster) && self.node != node_id && self.raft_port != 0
    }
}

/// The current leader, from one member's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KnownLeader {
    /// No leader is known.
    Nobody,
    /// Another member is the leader.
    Another,
    /// This member is the leader.
    Itself,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::fixtures::seed;

    #[test]
    fn a_peer_is_another_member_of_the_same_cluster_with_a_port() {
        let (cluster, node_id) = (ClusterId(7), NodeId(1));
        let peer = SeedStatus {
            cluster: Some(cluster),
            node: NodeId(2),
            ..seed("b")
        };
        let (mut other_cluster, mut same_member, mut portless) =
            (peer.clone(), peer.clone(), peer.clone());
        other_cluster.cluster = Some(ClusterId(8));
        same_member.node = node_id;
        portless.raft_port = 0;
        for (status, is_peer) in [
            (peer, true),
            (other_cluster, false),
            (same_member, false),
            (portless, false),
            (seed("b"), false),
        ] {
            assert_eq!(status.is_peer_of(cluster, node_id), is_peer, "{status:?}");
        }
    }
}
