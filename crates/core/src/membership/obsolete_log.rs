//! Detects that an intact Raft log is obsolete, because the cluster was recovered under a new ID or the member was
//! removed. Pure.
//!
//! Nodes that share a data directory see a recovery in its `CLUSTER` file. Other nodes detect it here, from the seeds'
//! states. Otherwise they would wait indefinitely for the old cluster, or form a quorum and run it alongside the new
//! one.

use std::fmt;

use crate::topology::state::State;
use gcache_types::ids::{ClusterId, Incarnation, NodeId};

/// The reason why a member's Raft log is obsolete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObsoleteReason {
    /// An operator recovered the cluster under another id.
    Superseded {
        /// The cluster ID in the log.
        old: ClusterId,
        /// The cluster ID after recovery.
        new: ClusterId,
    },
    /// The member was removed.
    Removed(NodeId),
    /// The log is an outdated copy.
    Stale {
        /// The member.
        node: NodeId,
        /// The evidence.
        why: Staleness,
    },
}

impl fmt::Display for ObsoleteReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Superseded { old, new } => {
                write!(f, "cluster {old} was recovered as cluster {new}")
            }
            Self::Removed(node) => write!(f, "member {node} was removed from the cluster"),
            Self::Stale {
                node,
                why: evidence,
            } => {
                write!(
                    f,
                    "the Raft log of member {node} is an outdated copy: {evidence}"
                )
            }
        }
    }
}

impl ObsoleteReason {
    /// The data directory's new cluster, or `None` if it is unchanged. Only an operator's recovery supersedes a
    /// cluster.
    #[must_use]
    pub fn successor(self) -> Option<ClusterId> {
        match self {
            Self::Superseded { new, .. } => Some(new),
            Self::Removed(_) | Self::Stale { .. } => None,
        }
    }
}

/// Checks this `incarnation` of member `node` in cluster `old` against the seeds' states. Returns `None` without
/// evidence that it is obsolete, including when no seed responds.
pub fn fate<'a, S>(
    old: ClusterId,
    (node, incarnation): (NodeId, Incarnation),
    states: S,
) -> Option<ObsoleteReason>
where
    S: IntoIterator<Item = &'a State>,
    S::IntoIter: Clone,
{
    let states = states.into_iter();
    // A recovery takes precedence over the states of peers that have not seen it.
    let successor = states
        .clone()
        .find(|state| state.supersedes().contains(&old));
    if let Some(successor) = successor {
        let new = successor.cluster();
        return Some(ObsoleteReason::Superseded { old, new });
    }
    let mut cluster_states = states.filter(|state| state.cluster() == old);
    if cluster_states.clone().any(|state| state.is_tombstone(node)) {
        return Some(ObsoleteReason::Removed(node));
    }
    let later = cluster_states.find_map(|state| {
        let committed = state.member(node)?.incarnation;
        (committed > incarnation).then_some(committed)
    });
    let evidence = Staleness::Agreed(later?);
    Some(ObsoleteReason::Stale {
        node,
        why: evidence,
    })
}

/// Evidence that a member's Raft log is an outdated copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Staleness {
    /// The cluster has already committed this incarnation.
    Agreed(Incarnation),
    /// Another process is running as this member, with this incarnation.
    Runs(Incarnation),
    /// A peer has already seen this incarnation.
    Started(Incarnation),
    /// A peer has seen a term, vote or acknowledgement that the log lacks.
    Forgotten {
        /// The term that the peer saw.
        term: u64,
        /// The last index acknowledged in that term.
        index: u64,
    },
    /// The log lists no other voter, but a peer has a later term or a committed entry that the log lacks.
    Outvoted {
        /// The peer's term.
        term: u64,
        /// The peer's commit index.
        commit: u64,
    },
}

impl fmt::Display for Staleness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agreed(incarnation) => write!(
                f,
                "the cluster has already committed its incarnation {incarnation}"
            ),
            Self::Runs(incarnation) => {
                write!(
                    f,
                    "another process is running as this member, with incarnation {incarnation}"
                )
            }
            Self::Started(incarnation) => {
                write!(f, "a peer has already seen its incarnation {incarnation}")
            }
            Self::Forgotten { term, index } => write!(
                f,
                "a peer has received votes or acknowledgments from it (term {term}, up to entry {index}) that the \
                 log does not contain"
            ),
            Self::Outvoted { term, commit } => write!(
                f,
                "the log lists no other voter, but a peer is at term {term} with entry {commit} committed"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::commands::{Command, Joiner, Resume};
    use crate::topology::fixtures::{cluster, named};
    use crate::topology::state::BootstrapParams;
    use gcache_types::ids::Incarnation;

    #[test]
    fn a_recovery_takes_precedence_over_a_removal_and_a_removal_over_a_restart() {
        let initial = cluster(3);
        let (old, node) = (initial.cluster(), NodeId(3));
        let removed = {
            let mut state = initial.clone();
            let fail_over = state.plan_fail_over(node).unwrap();
            state.apply(&fail_over).unwrap();
            state.apply(&Command::RemoveMember(node)).unwrap();
            state
        };
        let restarted = {
            let mut state = initial.clone();
            let joiner = Joiner {
                incarnation: Incarnation(2),
                ..named("node-3")
            };
            let resume = Resume {
                id: node,
                node: joiner,
            };
            state.apply(&Command::Resume(resume)).unwrap();
            state
        };
        let recovered = |supersedes| {
            State::found(BootstrapParams {
                cluster: ClusterId(9),
                supersedes,
                settings: named("x").settings,
                first: named("x"),
            })
        };
        let (successor, unrelated) = (recovered(vec![ClusterId(4), old]), recovered(Vec::new()));
        let new = successor.cluster();
        let superseded = Some(ObsoleteReason::Superseded { old, new });
        let evidence = Staleness::Agreed(Incarnation(2));
        let later = Some(ObsoleteReason::Stale {
            node,
            why: evidence,
        });
        for (case, states, expected) in [
            ("no seed responds", vec![], None),
            ("still a member", vec![&initial], None),
            ("another cluster", vec![&unrelated], None),
            ("a later incarnation", vec![&restarted], later),
            (
                "restarted, then removed",
                vec![&restarted, &removed],
                Some(ObsoleteReason::Removed(node)),
            ),
            (
                "removed",
                vec![&initial, &removed],
                Some(ObsoleteReason::Removed(node)),
            ),
            ("recovered", vec![&initial, &successor], superseded),
            ("both", vec![&removed, &successor], superseded),
        ] {
            assert_eq!(
                fate(old, (node, Incarnation(1)), states),
                expected,
                "{case}"
            );
        }
        // The latest incarnation itself is not stale.
        assert_eq!(fate(old, (node, Incarnation(2)), [&restarted]), None);
    }
}
