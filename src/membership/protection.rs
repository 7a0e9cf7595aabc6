//! When a node should not be stopped by choice, as for a deployment or to scale in: when its end would cost something
//! that it does not cost a moment later.
//!
//! It is advice. A node that is stopped all the same gives away what it can (`leaving`).

use crate::ids::NodeId;
use crate::topology::model::member::MemberStatus;
use crate::topology::state::State;

/// Why the member `own` should stay for now, by a state that it has applied; none if it may go.
#[must_use]
pub fn hold(state: &State, own: NodeId) -> Option<&'static str> {
    let member = state.member(own)?;
    if member.status == MemberStatus::Leaving {
        return None;
    }
    let quorum = state.quorum();
    // Where all are up, a voter that leaves hands its vote on first, or the others do without.
    let is_another_missed = quorum
        .voters
        .iter()
        .any(|&id| id != own && !state.is_up(id));
    let is_needed = quorum.is_voter(own) && !quorum.is_quorum(|id| id != own && state.is_up(id));
    if is_another_missed && is_needed {
        return Some("another voter is not up, and stopping this one would lose the quorum");
    }
    // Who receives may go: the owner still has all of it. And in a deployment the newcomers would take up the
    // protection that ECS grants, which is for no more tasks than are wanted.
    let mut table = state.table().iter();
    let gives = table.any(|(_, it)| it.owner == Some(own) && it.move_to.is_some());
    gives.then_some("partitions are being moved from this node")
}

/// How many voters come before `own`, so that not all of them may be stopped at the same moment.
#[must_use]
pub fn turn(state: &State, own: NodeId) -> u32 {
    let voters = &state.quorum().voters;
    let before = voters.iter().take_while(|&&id| id != own).count();
    match voters.contains(&own) {
        true => u32::try_from(before).unwrap_or_default(),
        false => 0,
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
    fn a_voter_stays_while_another_is_missed() {
        let four = || voting(cluster(4), &[1, 2, 3]);
        for (state, own, stays) in [
            (four(), N1, false),
            (down(four(), 2), N1, true),
            (down(four(), 2), NodeId(4), false),
            (down(four(), 4), N1, false),
            (down(four(), 2), NodeId(2), false),
            (voting(cluster(1), &[1]), N1, false),
            (voting(cluster(2), &[1, 2]), N1, false),
            (four(), NodeId(9), false),
        ] {
            assert_eq!(hold(&state, own).is_some(), stays, "{own}: {state:?}");
        }
    }

    #[test]
    fn who_gives_partitions_stays_until_they_are_moved() {
        let mut state = cluster(2);
        for n in [3, 4] {
            let joins =
                crate::topology::commands::Command::Join(crate::topology::fixtures::joiner(n));
            state.apply(&joins).unwrap();
            state.apply(&status(n, MemberStatus::Up)).unwrap();
        }
        let state = voting(state, &[1, 2, 3]);
        let plan = state.plan_moves(1).expect("the newcomers own nothing yet");
        let mut state = state;
        state.apply(&plan).unwrap();
        let (_, moved) = state
            .table()
            .iter()
            .find(|(_, one)| one.move_to.is_some())
            .unwrap();
        let from = moved.owner.unwrap();
        let held: BTreeSet<_> = (1..=4)
            .map(NodeId)
            .filter(|&id| hold(&state, id).is_some())
            .collect();
        assert_eq!(held, BTreeSet::from([from]));
    }
}
