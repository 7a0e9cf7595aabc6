//! Scale-in protection: decides when a deployment or scale-in should delay stopping this node.
//!
//! Protection is advisory. A node that is stopped anyway still attempts a graceful leave (`leaving`).

use super::leave::has_outgoing_move;
use crate::topology::model::member::MemberStatus;
use crate::topology::state::State;
use gcache_types::ids::NodeId;

/// Returns why member `node_id` currently needs protection, or `None` if it may be stopped.
#[must_use]
pub fn hold(state: &State, node_id: NodeId) -> Option<&'static str> {
    let member = state.member(node_id)?;
    if member.status == MemberStatus::Leaving {
        return None;
    }
    let quorum = state.quorum();
    // If all voters are up, a leaving voter is replaced first, or the others keep the quorum.
    let is_another_voter_down = quorum
        .voters
        .iter()
        .any(|&id| id != node_id && !state.is_up(id));
    let is_needed =
        quorum.is_voter(node_id) && !quorum.is_quorum(|id| id != node_id && state.is_up(id));
    if is_another_voter_down && is_needed {
        return Some("another voter is not up, and stopping this one would lose the quorum");
    }
    // The target of a move needs no protection, because the owner still has the entries. In a deployment, new tasks
    // would also exhaust ECS's protection limit, which is the desired task count.
    has_outgoing_move(state, node_id).then_some("partitions are being moved from this node")
}

/// Returns the rank of `node_id` among the voters (0 for a learner), so that they do not all become stoppable at once.
#[must_use]
pub fn turn(state: &State, node_id: NodeId) -> u32 {
    let voters = &state.quorum().voters;
    let rank = voters.iter().take_while(|&&id| id != node_id).count();
    if voters.contains(&node_id) {
        u32::try_from(rank).unwrap_or_default()
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::topology::fixtures::{cluster, status};
    use crate::topology::model::quorum::Quorum;

    const N1: NodeId = NodeId(1);

    fn voting(mut state: State, voters: &[u64]) -> State {
        let voters: BTreeSet<_> = voters.iter().copied().map(NodeId).collect();
        state.set_quorum(Quorum {
            voters,
            ..Quorum::default()
        });
        state
    }

    fn down(mut state: State, id: u64) -> State {
        state.apply(&status(id, MemberStatus::Down)).unwrap();
        state
    }

    #[test]
    fn a_voter_is_protected_while_another_is_down() {
        let four_members = || voting(cluster(4), &[1, 2, 3]);
        for (state, node_id, is_protected) in [
            (four_members(), N1, false),
            (down(four_members(), 2), N1, true),
            (down(four_members(), 2), NodeId(4), false),
            (down(four_members(), 4), N1, false),
            (down(four_members(), 2), NodeId(2), false),
            (voting(cluster(1), &[1]), N1, false),
            (voting(cluster(2), &[1, 2]), N1, false),
            (four_members(), NodeId(9), false),
        ] {
            assert_eq!(
                hold(&state, node_id).is_some(),
                is_protected,
                "{node_id}: {state:?}"
            );
        }
    }

    #[test]
    fn the_source_of_a_move_is_protected_until_it_completes() {
        let mut state = cluster(2);
        for n in [3, 4] {
            let join =
                crate::topology::commands::Command::Join(crate::topology::fixtures::joiner(n));
            state.apply(&join).unwrap();
            state.apply(&status(n, MemberStatus::Up)).unwrap();
        }
        let state = voting(state, &[1, 2, 3]);
        let plan = state
            .plan_moves(1)
            .expect("the new members own no partitions yet");
        let mut state = state;
        state.apply(&plan).unwrap();
        let (_, moved) = state
            .table()
            .iter()
            .find(|(_, assignment)| assignment.move_to.is_some())
            .unwrap();
        let from = moved.owner.unwrap();
        let protected: BTreeSet<_> = (1..=4)
            .map(NodeId)
            .filter(|&id| hold(&state, id).is_some())
            .collect();
        assert_eq!(protected, BTreeSet::from([from]));
    }
}
