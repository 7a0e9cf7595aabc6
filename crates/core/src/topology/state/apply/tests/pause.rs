//! Tests of a paused ring.

use super::*;
use crate::topology::model::member::MemberStatus;
use gcache_types::ids::NodeId;

fn set_paused(state: &mut State, is_paused: bool) {
    apply_change(state, &Command::SetPaused(is_paused));
    assert_eq!(state.is_paused(), is_paused);
}

#[test]
fn a_paused_ring_can_be_paused_again_and_nothing_changes() {
    let mut state = cluster(3);
    set_paused(&mut state, true);
    apply_noop(&mut state, &Command::SetPaused(true));
    set_paused(&mut state, false);
    apply_noop(&mut state, &Command::SetPaused(false));
}

#[test]
fn a_plan_that_was_made_before_the_pause_is_refused() {
    let mut state = cluster(3);
    apply_change(&mut state, &Command::Join(joiner(4)));
    apply_change(&mut state, &status(4, MemberStatus::Up));
    let (moves, assign) = (state.plan_moves(64).unwrap(), state.plan_assign().unwrap());
    let expected = state.epoch();
    set_paused(&mut state, true);
    let found = state.epoch();
    for plan in [moves, assign] {
        let refusal = apply_refused(&mut state, &plan);
        assert_eq!(refusal, Refusal::StaleEpoch { expected, found });
    }
}

#[test]
fn moves_prepared_before_the_pause_can_complete() {
    let mut state = cluster(3);
    apply_change(&mut state, &Command::Join(joiner(4)));
    apply_change(&mut state, &status(4, MemberStatus::Up));
    let prepare = state.plan_moves(64).unwrap();
    apply_change(&mut state, &prepare);
    set_paused(&mut state, true);
    let mut scheduler = crate::topology::moves::MoveTracker::default();
    let settled = state.epoch();
    let now = gcache_types::ids::Millis;
    assert_eq!(scheduler.next(now(0), &state, settled), None);
    let activate = scheduler.next(now(u64::MAX >> 1), &state, settled).unwrap();
    apply_change(&mut state, &activate);
    assert_eq!(state.table().owned_by(NodeId(4)), 64);
}

#[test]
fn only_partitions_without_a_serving_owner_are_reassigned() {
    let mut state = cluster(3);
    apply_change(&mut state, &Command::Join(joiner(4)));
    apply_change(&mut state, &status(4, MemberStatus::Up));
    set_paused(&mut state, true);
    assert_eq!(state.plan_rescue(), None, "every owner is up");
    let before: Vec<_> = state
        .table()
        .iter()
        .map(|(_, assignment)| assignment.owner)
        .collect();
    // No member is up during the failover. Member 4, which owns nothing, comes up afterwards.
    for n in [1, 2, 3] {
        apply_change(&mut state, &status(n, MemberStatus::Leaving));
    }
    assert_eq!(state.plan_rescue(), None, "leaving owners still serve");
    apply_change(&mut state, &status(4, MemberStatus::Down));
    let fail_over = state.plan_fail_over(NodeId(3)).unwrap();
    apply_change(&mut state, &fail_over);
    assert_eq!(state.plan_rescue(), None, "no member is up");
    apply_change(&mut state, &status(4, MemberStatus::Up));
    let rescue = state.plan_rescue().unwrap();
    apply_change(&mut state, &rescue);
    for ((_, assignment), previous) in state.table().iter().zip(before) {
        let owner = match previous {
            Some(NodeId(3)) => Some(NodeId(4)),
            previous => previous,
        };
        assert_eq!(assignment.owner, owner);
    }
    assert_eq!(state.plan_rescue(), None, "all partitions have live owners");
}
