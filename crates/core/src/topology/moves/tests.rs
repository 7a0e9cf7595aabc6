//! Tests of planning, activating and aborting moves.

use super::*;
use crate::topology::commands::Joiner;
use crate::topology::fixtures::{cluster, joiner, status};
use gcache_types::ids::{Epoch, Millis};

/// A cluster of `count` members, plus a new member that is up but owns no partitions.
fn cluster_with_new_member(count: u64) -> State {
    let mut state = cluster(count);
    let next = Joiner {
        ..joiner(count + 1)
    };
    state.apply(&Command::Join(next)).unwrap();
    state.apply(&status(count + 1, MemberStatus::Up)).unwrap();
    state
}

fn apply_plan(state: &mut State, plan: impl FnOnce(&State) -> Option<Command>) {
    let command = plan(state).expect("a command is planned");
    state.apply(&command).unwrap();
}

fn moving(state: &State) -> usize {
    let moves = state
        .table()
        .iter()
        .filter(|(_, assignment)| assignment.move_to.is_some());
    moves.count()
}

const NEW_MEMBER: NodeId = NodeId(4);

#[test]
fn a_new_member_gets_its_fair_share_in_waves_and_no_other_partition_moves() {
    let mut state = cluster_with_new_member(3);
    let before = PartitionTable::clone(state.table());
    let mut scheduler = MoveTracker::default();
    let mut waves = 0;
    while let Some(prepare) = state.plan_moves(512) {
        state.apply(&prepare).unwrap();
        assert_eq!(moving(&state), 512);
        assert_eq!(state.plan_moves(512), None, "one wave at a time");
        let tenure = Tenure(state.epoch().0);
        let warmed = MoveReport {
            warmed: tenure,
            ..MoveReport::default()
        };
        scheduler.reported(NEW_MEMBER, warmed);
        apply_plan(&mut state, |state| {
            scheduler.next(Millis(0), state, state.epoch())
        });
        assert_eq!(moving(&state), 0);
        waves += 1;
    }
    assert_eq!(waves, 2);
    assert_eq!(state.table().owned_by(NEW_MEMBER), 1_024);
    for (partition, assignment) in state.table().iter() {
        let previous = before[partition];
        if assignment.owner == Some(NEW_MEMBER) {
            assert!(assignment.since.0 > assignment.tenure.0 && assignment.inherits.is_none());
            assert!(
                assignment
                    .standby
                    .is_some_and(|standby| standby != NEW_MEMBER)
            );
        } else {
            assert_eq!(
                (assignment.owner, assignment.tenure),
                (previous.owner, previous.tenure)
            );
        }
    }
}

#[test]
fn a_move_ends_once_all_members_know_of_it_and_it_is_warm_or_timed_out() {
    let mut state = cluster_with_new_member(3);
    apply_plan(&mut state, |state| state.plan_moves(WAVE_MAX));
    let tenure = Tenure(state.epoch().0);
    let (unsettled, settled) = (Epoch(tenure.0 - 1), state.epoch());
    let report = |warmed| MoveReport {
        warmed,
        ..MoveReport::default()
    };
    let mut scheduler = MoveTracker::default();
    scheduler.reported(NEW_MEMBER, report(tenure));
    assert_eq!(scheduler.next(Millis(9_000), &state, unsettled), None);
    scheduler.reported(NEW_MEMBER, report(Tenure(tenure.0 - 1)));
    assert_eq!(scheduler.next(Millis(10_000), &state, settled), None);
    assert_eq!(scheduler.next(Millis(11_999), &state, settled), None);
    let timed_out = scheduler.next(Millis(12_000), &state, settled);
    assert!(matches!(timed_out, Some(Command::ActivateMoves(_))));
    scheduler.reported(NEW_MEMBER, report(tenure));
    let warm = scheduler.next(Millis(10_001), &state, settled);
    assert_eq!(warm, timed_out);
}

#[test]
fn a_move_whose_owner_cannot_send_is_aborted_and_the_others_continue() {
    let mut state = cluster_with_new_member(3);
    apply_plan(&mut state, |state| state.plan_moves(WAVE_MAX));
    let tenure = Tenure(state.epoch().0);
    let mut scheduler = MoveTracker::default();
    let broken = MoveReport {
        broken: tenure,
        ..MoveReport::default()
    };
    scheduler.reported(NodeId(1), broken);
    let settled = state.epoch();
    let abort = scheduler.next(Millis(0), &state, Epoch(0));
    assert!(matches!(abort, Some(Command::AbortMoves(_))));
    apply_plan(&mut state, |_| abort);
    assert!(moving(&state) > 0);
    for (_, assignment) in state.table().iter() {
        assert!(assignment.owner != Some(NodeId(1)) || assignment.move_to.is_none());
    }
    assert_eq!(scheduler.next(Millis(1), &state, settled), None);
}

#[test]
fn a_move_to_a_leaving_member_is_aborted() {
    let mut state = cluster_with_new_member(3);
    apply_plan(&mut state, |state| state.plan_moves(WAVE_MAX));
    state.apply(&status(4, MemberStatus::Leaving)).unwrap();
    let abort = MoveTracker::default().next(Millis(0), &state, state.epoch());
    apply_plan(&mut state, |_| abort);
    assert_eq!(moving(&state), 0);
    assert_eq!(
        state.plan_moves(WAVE_MAX),
        None,
        "no other member should have them"
    );
}

/// A three-member cluster in which member 2 is leaving and all its partitions are moving. Also returns the tenure of
/// the moves.
fn cluster_with_leaving_member() -> (State, Tenure) {
    let mut state = cluster(3);
    state.apply(&status(2, MemberStatus::Leaving)).unwrap();
    apply_plan(&mut state, |state| state.plan_moves(1));
    assert_eq!(moving(&state), state.table().owned_by(NodeId(2)));
    let tenure = Tenure(state.epoch().0);
    (state, tenure)
}

#[test]
fn moves_from_a_leaving_member_have_a_longer_timeout() {
    let (mut state, tenure) = cluster_with_leaving_member();
    let total = moving(&state);
    let mut scheduler = MoveTracker::default();
    for now in [0, MOVE_MAX_MS, LEAVE_MOVE_MAX_MS - 1] {
        assert_eq!(
            scheduler.next(Millis(now), &state, state.epoch()),
            None,
            "{now}"
        );
    }
    let mut timed_out = scheduler.clone();
    let timed_out = timed_out.next(Millis(LEAVE_MOVE_MAX_MS), &state, state.epoch());
    let mut other = state.clone();
    apply_plan(&mut other, |_| timed_out);
    assert_eq!(other.table().owned_by(NodeId(2)), 0);
    // Each target's moves are activated independently, once it has received its entries.
    for target in [NodeId(1), NodeId(3)] {
        assert!(moving(&state) > 0);
        let warmed = MoveReport {
            warmed: tenure,
            ..MoveReport::default()
        };
        scheduler.reported(target, warmed);
        apply_plan(&mut state, |state| {
            scheduler.next(Millis(9), state, state.epoch())
        });
        assert!(moving(&state) < total);
    }
    assert_eq!(state.table().owned_by(NodeId(2)), 0);
}

#[test]
fn a_leaving_member_reports_when_its_time_is_up() {
    let (mut state, _) = cluster_with_leaving_member();
    let mut scheduler = MoveTracker::default();
    let stops_soon = MoveReport {
        stops_soon: true,
        ..MoveReport::default()
    };
    scheduler.reported(NodeId(2), stops_soon);
    let unsettled = Epoch(state.epoch().0 - 1);
    assert_eq!(scheduler.next(Millis(0), &state, unsettled), None);
    apply_plan(&mut state, |state| {
        scheduler.next(Millis(0), state, state.epoch())
    });
    assert_eq!(state.table().owned_by(NodeId(2)), 0);
    // The same report from a member that is not leaving has no effect.
    let mut state = cluster_with_new_member(3);
    apply_plan(&mut state, |state| state.plan_moves(WAVE_MAX));
    for id in 1..=4 {
        scheduler.reported(NodeId(id), stops_soon);
    }
    assert_eq!(scheduler.next(Millis(0), &state, state.epoch()), None);
}

#[test]
fn moves_from_others_do_not_wait_for_a_leaving_member() {
    let mut state = cluster_with_new_member(3);
    state.apply(&Command::Join(joiner(5))).unwrap();
    state.apply(&status(5, MemberStatus::Up)).unwrap();
    state.apply(&status(2, MemberStatus::Leaving)).unwrap();
    let owned = state.table().owned_by(NodeId(2));
    apply_plan(&mut state, |state| state.plan_moves(64));
    assert_eq!(moving(&state), owned + 64);
    let mut scheduler = MoveTracker::default();
    assert_eq!(scheduler.next(Millis(0), &state, state.epoch()), None);
    apply_plan(&mut state, |state| {
        scheduler.next(Millis(MOVE_MAX_MS), state, state.epoch())
    });
    assert_eq!(moving(&state), owned);
    assert_eq!(state.table().owned_by(NodeId(2)), owned);
    apply_plan(&mut state, |state| state.plan_fail_over(NodeId(2)));
    assert_eq!((moving(&state), state.table().owned_by(NodeId(2))), (0, 0));
}

#[test]
fn the_next_owner_of_a_moving_partition_takes_it_warm_when_its_owner_dies() {
    let mut state = cluster_with_new_member(3);
    apply_plan(&mut state, |state| state.plan_moves(WAVE_MAX));
    let tenure = Tenure(state.epoch().0);
    let before = PartitionTable::clone(state.table());
    apply_plan(&mut state, |state| state.plan_fail_over(NodeId(1)));
    let mut warm = 0;
    for (partition, assignment) in state.table().iter() {
        let previous = before[partition];
        assert_ne!(assignment.owner, Some(NodeId(1)));
        if previous.owner == Some(NodeId(1)) && previous.move_to.is_some() {
            assert_eq!(
                (assignment.owner, assignment.inherits),
                (Some(NEW_MEMBER), Some(tenure))
            );
            assert!(assignment.move_to.is_none() && assignment.tenure > tenure);
            warm += 1;
        } else if previous.owner == Some(NodeId(1)) {
            assert_eq!(
                (assignment.owner, assignment.inherits),
                (previous.standby, None)
            );
        }
    }
    assert!(warm > 100, "{warm}");
}
