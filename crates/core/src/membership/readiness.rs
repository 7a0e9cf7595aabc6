//! The membership checks of `/readyz`. Pure.
//!
//! A node is ready once it has been up in its cluster, so that an orchestrator may stop the nodes it replaces. After
//! that, Raft and lease problems are reported but do not affect readiness, because reads need no quorum.
//!
//! Bootstrapping and joining never depend on the readiness of other nodes.

use super::Reason;
use super::leave::Stage;
use crate::topology::model::member::MemberStatus;
use crate::topology::state::State;
use gcache_types::ids::{ClusterId, Incarnation, NodeId};

/// The membership of a node at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Membership {
    /// The node belongs to no cluster, for this reason if one is known.
    None(Option<Reason>),
    /// The node is a member.
    Member {
        /// The node's ID.
        node: NodeId,
        /// The node's cluster.
        cluster: ClusterId,
        /// The node's Raft term.
        term: u64,
        /// The leader, if known.
        leader: Option<NodeId>,
        /// Whether the node [was up](is_up) at some time since it started.
        has_been_up: bool,
        /// The reason why it is not up, if known.
        obstacle: Option<Reason>,
    },
    /// The node's control plane has ended.
    Ended {
        /// The cause.
        why: Reason,
        /// Whether the node [was up](is_up) at some time since it started.
        has_been_up: bool,
    },
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Healthy, with an optional detail.
    Well(Option<String>),
    /// Degraded, but still ready.
    Wrong(Reason),
    /// The node is unready.
    Unready(Reason),
}

impl Verdict {
    /// Whether the node is ready, as far as this check is concerned.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        !matches!(self, Self::Unready(_))
    }
}

/// A check's name and result.
pub type Check = (&'static str, Verdict);

/// Whether member `node` is up in `state`, with this `incarnation` or a later one.
#[must_use]
pub fn is_up(state: &State, node: NodeId, incarnation: Incarnation) -> bool {
    state.member(node).is_some_and(|member| {
        member.incarnation >= incarnation && member.status == MemberStatus::Up
    })
}

/// The checks of a node's membership.
#[must_use]
pub fn checks(membership: Membership, stage: Stage, is_isolated: bool) -> [Check; 3] {
    let ring = match stage {
        Stage::Stays => Verdict::Well(None),
        Stage::Leaves | Stage::HasLeft | Stage::GaveUp => Verdict::Unready("leaving".into()),
    };
    let lease = if is_isolated {
        Verdict::Wrong("none: isolated".into())
    } else {
        Verdict::Well(Some("valid".into()))
    };
    [("raft", raft(membership)), ("ring", ring), ("lease", lease)]
}

fn raft(membership: Membership) -> Verdict {
    match membership {
        Membership::None(Some(reason)) => {
            Verdict::Unready(format!("no cluster joined yet: {reason}"))
        }
        Membership::None(None) => Verdict::Unready("no cluster found yet".into()),
        Membership::Ended {
            why: reason,
            has_been_up: true,
        } => Verdict::Wrong(format!("ended: {reason}")),
        Membership::Ended { why: reason, .. } => Verdict::Unready(format!("ended: {reason}")),
        Membership::Member {
            node,
            cluster,
            term,
            leader,
            has_been_up,
            obstacle,
        } => {
            let leader_name = leader.map_or("none".into(), |leader| leader.to_string());
            let text = format!("member {node} of {cluster}, term {term}, leader {leader_name}");
            match (has_been_up, leader) {
                (true, Some(_)) => Verdict::Well(Some(text)),
                (true, None) => Verdict::Wrong(text),
                (false, _) => {
                    let reason = obstacle.map_or_else(String::new, |reason| format!(": {reason}"));
                    Verdict::Unready(format!("{text}, not up yet{reason}"))
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::commands::{Command, Joiner, Resume};
    use crate::topology::fixtures::{cluster, named};

    fn member(leader: Option<NodeId>, has_been_up: bool, obstacle: Option<&str>) -> Membership {
        Membership::Member {
            node: NodeId(3),
            cluster: ClusterId(7),
            term: 5,
            leader,
            has_been_up,
            obstacle: obstacle.map(str::to_owned),
        }
    }

    #[test]
    fn a_node_is_ready_from_first_being_up_until_it_leaves() {
        let text = format!("member 3 of {}, term 5, leader", ClusterId(7));
        let unready = |reason: &str| Verdict::Unready(reason.to_owned());
        let degraded = |reason: &str| Verdict::Wrong(reason.to_owned());
        let rejection = "refused by n1: too old";
        let ended = |has_been_up| Membership::Ended {
            why: "no space".into(),
            has_been_up,
        };
        for (membership, raft) in [
            (Membership::None(None), unready("no cluster found yet")),
            (
                Membership::None(Some(rejection.into())),
                unready(&format!("no cluster joined yet: {rejection}")),
            ),
            (
                member(Some(NodeId(1)), false, None),
                unready(&format!("{text} 1, not up yet")),
            ),
            (
                member(None, false, Some(rejection)),
                unready(&format!("{text} none, not up yet: {rejection}")),
            ),
            (
                member(Some(NodeId(1)), true, None),
                Verdict::Well(Some(format!("{text} 1"))),
            ),
            // Reads need no quorum.
            (member(None, true, None), degraded(&format!("{text} none"))),
            (ended(true), degraded("ended: no space")),
            (ended(false), unready("ended: no space")),
        ] {
            for (is_isolated, lease) in [
                (true, degraded("none: isolated")),
                (false, Verdict::Well(Some("valid".into()))),
            ] {
                for (stage, ring) in [
                    (Stage::Stays, Verdict::Well(None)),
                    (Stage::Leaves, unready("leaving")),
                    (Stage::HasLeft, unready("leaving")),
                    (Stage::GaveUp, unready("leaving")),
                ] {
                    let expected = [
                        ("raft", raft.clone()),
                        ("ring", ring),
                        ("lease", lease.clone()),
                    ];
                    assert_eq!(checks(membership.clone(), stage, is_isolated), expected);
                }
            }
        }
    }

    #[test]
    fn a_node_is_up_once_its_local_state_has_its_current_incarnation() {
        let mut state = cluster(3);
        let (node, first, second) = (NodeId(2), Incarnation(1), Incarnation(2));
        let is_node_up = |state: &State, incarnation| is_up(state, node, incarnation);
        assert!(!is_up(&State::unknown(ClusterId(1)), node, first));
        assert!(is_node_up(&state, first));
        assert!(
            !is_node_up(&state, second),
            "an earlier incarnation does not count"
        );
        let resume = Resume {
            id: node,
            node: Joiner {
                incarnation: second,
                ..named("node-2")
            },
        };
        state.apply(&Command::Resume(resume)).unwrap();
        assert!(is_node_up(&state, second));
        let fail_over = state.plan_fail_over(node).unwrap();
        state.apply(&fail_over).unwrap();
        assert!(!is_node_up(&state, second));
    }
}
