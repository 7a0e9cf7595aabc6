//! The Raft configuration, as stored in the replicated state. Pure.
//!
//! The `raft` module converts it to and from its own type when a change is applied. In a joint configuration, every
//! decision needs a majority of both voter sets.

use std::collections::BTreeSet;

use gcache_types::ids::NodeId;

/// The Raft configuration: voters and learners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quorum {
    /// The voters; in a joint configuration, the incoming set.
    pub voters: BTreeSet<NodeId>,
    /// The outgoing voters of a joint configuration; otherwise empty.
    pub outgoing: BTreeSet<NodeId>,
    /// Members that replicate the Raft log but do not vote.
    pub learners: BTreeSet<NodeId>,
    /// Members of `outgoing` that become learners when the change completes.
    pub learners_next: BTreeSet<NodeId>,
}

impl Quorum {
    /// Whether a configuration change is in progress.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether `id` is the only voter, and so the only possible leader.
    #[must_use]
    pub fn is_alone(&self, id: NodeId) -> bool {
        !self.is_joint() && self.voters.iter().eq([&id])
    }

    /// Whether `id` is in either voter set.
    #[must_use]
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Whether `id` is a voter or a learner.
    #[must_use]
    pub fn contains(&self, id: NodeId) -> bool {
        self.is_voter(id) || self.learners.contains(&id) || self.learners_next.contains(&id)
    }

    /// The role of `id` for status output: `voter`, `learner` or `none`.
    #[must_use]
    pub fn role_of(&self, id: NodeId) -> &'static str {
        if self.is_voter(id) {
            "voter"
        } else if self.contains(id) {
            "learner"
        } else {
            "none"
        }
    }

    /// Whether the `alive` members are a majority of each voter set. False if there are no voters.
    #[must_use]
    pub fn is_quorum(&self, alive: impl Fn(NodeId) -> bool) -> bool {
        let is_majority = |voter_set: &BTreeSet<NodeId>| {
            voter_set.iter().filter(|id| alive(**id)).count() * 2 > voter_set.len()
        };
        is_majority(&self.voters) && (!self.is_joint() || is_majority(&self.outgoing))
    }

    /// The voters after `change` is applied.
    #[must_use]
    pub fn voters_after(&self, change: &QuorumChange) -> BTreeSet<NodeId> {
        let mut voters = self.voters.clone();
        for &(id, role) in &change.changes {
            if role == QuorumRole::Voter {
                voters.insert(id);
            } else {
                voters.remove(&id);
            }
        }
        voters
    }
}

/// A member's role in the Raft configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumRole {
    /// Replicates the Raft log and votes.
    Voter,
    /// Replicates the Raft log but does not vote.
    Learner,
    /// Not in the configuration.
    Removed,
}

/// A Raft configuration change. An empty change leaves the joint configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuorumChange {
    /// The members that change, each with its new role.
    pub changes: Vec<(NodeId, QuorumRole)>,
}

/// A peer's replication progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The peer, which may be this node.
    pub node: NodeId,
    /// The highest index known to be replicated on the peer.
    pub matched: u64,
    /// Whether the peer is in the replicate state, rather than the probe or snapshot state.
    pub is_replicating: bool,
    /// Ticks since the last contact; `None` if there has been none.
    pub silent_ticks: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn a_quorum_is_a_majority_of_both_halves() {
        let plain = Quorum {
            voters: ids(&[1, 2, 3]),
            learners: ids(&[4]),
            ..Quorum::default()
        };
        let alive = |alive: &[u64], quorum: &Quorum| {
            let alive = ids(alive);
            quorum.is_quorum(|id| alive.contains(&id))
        };
        assert!(alive(&[1, 3], &plain) && !alive(&[1, 4], &plain));
        let joint = Quorum {
            outgoing: ids(&[3, 4, 5]),
            ..plain.clone()
        };
        assert!(joint.is_joint() && !plain.is_joint());
        assert!(alive(&[2, 3, 4], &joint));
        assert!(!alive(&[1, 2, 3], &joint) && !alive(&[3, 4, 5], &joint));
        assert!(!Quorum::default().is_quorum(|_| true));
    }

    #[test]
    fn a_member_of_either_half_votes_and_a_learner_does_not() {
        let quorum = Quorum {
            voters: ids(&[1]),
            outgoing: ids(&[2]),
            learners: ids(&[3]),
            learners_next: ids(&[2]),
        };
        assert!([1, 2].into_iter().all(|id| quorum.is_voter(NodeId(id))));
        assert!(!quorum.is_voter(NodeId(3)) && quorum.contains(NodeId(3)));
        assert!(!quorum.contains(NodeId(4)));
    }
}
