//! Tests of graceful leave and the shutdown timeout.

use super::*;
use crate::topology::commands::{Joiner, Resume};
use crate::topology::fixtures::{cluster, named, status};
use crate::topology::model::quorum::Quorum;

const NODE_ID: NodeId = NodeId(3);

fn leaving() -> GracefulLeave {
    GracefulLeave::new(NODE_ID, Incarnation(1), Millis(0))
}

/// Combines `state` with the settled epoch and the known leader.
fn inputs(state: &State, settled: Epoch, leads: KnownLeader) -> LeaveInputs<'_> {
    LeaveInputs {
        state,
        settled,
        leads,
    }
}

/// A cluster of `count` members, of which the last leaves.
fn announced(count: u64) -> State {
    let mut state = cluster(count);
    state.apply(&status(count, MemberStatus::Leaving)).unwrap();
    state
}

/// Like [`announced`], after the last member's partitions have been reassigned.
fn drained(count: u64) -> State {
    let mut state = announced(count);
    let plan = state.plan_fail_over(NodeId(count)).unwrap();
    state.apply(&plan).unwrap();
    state
}

fn paused(mut state: State) -> State {
    state.apply(&Command::SetPaused(true)).unwrap();
    state
}

#[test]
fn a_member_has_left_once_its_partitions_have_moved_and_all_members_know_it() {
    use KnownLeader::{Another, Itself, Nobody};
    let (up, announced, drained) = (cluster(3), announced(3), drained(3));
    let old = Epoch(0);
    for (case, state, settled, leads, next) in [
        ("is the leader", &up, old, Itself, LeaveStep::CommitHere),
        ("is a follower", &up, old, Another, LeaveStep::AskOthers),
        ("no known leader", &up, old, Nobody, LeaveStep::AskOthers),
        (
            "still owns partitions",
            &announced,
            announced.epoch(),
            Another,
            LeaveStep::Wait,
        ),
        (
            "not settled",
            &drained,
            announced.epoch(),
            Another,
            LeaveStep::Wait,
        ),
        (
            "settled",
            &drained,
            drained.epoch(),
            Another,
            LeaveStep::HasLeft,
        ),
        (
            "settled, no leader",
            &drained,
            drained.epoch(),
            Nobody,
            LeaveStep::HasLeft,
        ),
    ] {
        let step = leaving().next(Millis(0), &inputs(state, settled, leads));
        assert_eq!(step, next, "{case}");
    }
}

/// A cluster of `count` members with `leave_on_term`. Members 1 to `voters` vote.
fn ephemeral_cluster(count: u64, voters: u64) -> State {
    let mut state = cluster(count);
    for id in 1..=count {
        let joiner = Joiner {
            incarnation: Incarnation(2),
            leaves_on_term: true,
            ..named(&format!("node-{id}"))
        };
        let id = NodeId(id);
        let resume = Command::Resume(Resume { id, node: joiner });
        state.apply(&resume).unwrap();
    }
    state.set_quorum(Quorum {
        voters: (1..=voters).map(NodeId).collect(),
        learners: (voters + 1..=count).map(NodeId).collect(),
        ..Quorum::default()
    });
    state
}

/// Sets the status of member `id` to `leaving`.
fn announce_leave(state: &mut State, id: u64) {
    let leaving = SetStatus {
        id: NodeId(id),
        status: MemberStatus::Leaving,
        incarnation: Incarnation(2),
    };
    state.apply(&Command::SetStatus(leaving)).unwrap();
}

#[test]
fn a_voter_that_leaves_permanently_waits_for_its_replacement() {
    use KnownLeader::{Another, Itself, Nobody};
    let scenario = |count, voters, leaving: &[u64]| {
        let mut state = ephemeral_cluster(count, voters);
        announce_leave(&mut state, 1);
        let drained = state.plan_fail_over(NodeId(1)).unwrap();
        state.apply(&drained).unwrap();
        leaving
            .iter()
            .for_each(|id| announce_leave(&mut state, *id));
        state
    };
    let mut voter_down = scenario(3, 3, &[]);
    let fail_over = voter_down.plan_fail_over(NodeId(2)).unwrap();
    voter_down.apply(&fail_over).unwrap();
    for (case, state, leads, next) in [
        (
            "a learner can vote",
            scenario(4, 3, &[]),
            Another,
            LeaveStep::Wait,
        ),
        (
            "a leader steps down",
            scenario(4, 3, &[]),
            Itself,
            LeaveStep::HandOver,
        ),
        (
            "without a leader",
            scenario(4, 3, &[]),
            Nobody,
            LeaveStep::Wait,
        ),
        (
            "a learner must be promoted first",
            scenario(2, 1, &[]),
            Itself,
            LeaveStep::Wait,
        ),
        (
            "two voters shrink to one",
            scenario(2, 2, &[]),
            Itself,
            LeaveStep::HandOver,
        ),
        (
            "three voters shrink to one",
            scenario(3, 3, &[2]),
            Another,
            LeaveStep::Wait,
        ),
        (
            "three voters shrink to one, with one down",
            voter_down,
            Another,
            LeaveStep::Wait,
        ),
        (
            "no replacement voter",
            scenario(3, 3, &[]),
            Another,
            LeaveStep::HasLeft,
        ),
        (
            "all members leave",
            scenario(3, 3, &[2, 3]),
            Another,
            LeaveStep::HasLeft,
        ),
        (
            "no longer a voter",
            scenario(4, 0, &[]),
            Another,
            LeaveStep::HasLeft,
        ),
    ] {
        let mut leaving = GracefulLeave::new(NodeId(1), Incarnation(2), Millis(0));
        // There is no timeout here, because `ShutdownTimer` enforces one.
        for now in [0, 60_000] {
            let inputs = inputs(&state, state.epoch(), leads);
            assert_eq!(leaving.next(Millis(now), &inputs), next, "{case}");
        }
    }
}

#[test]
fn a_paused_ring_blocks_partition_moves_but_not_voter_changes() {
    // Other leaving members rely on the announcement, even if the vote cannot be transferred.
    let no_learner = paused(ephemeral_cluster(3, 3));
    let mut leaving = GracefulLeave::new(NodeId(1), Incarnation(2), Millis(0));
    let next = leaving.next(
        Millis(0),
        &inputs(&no_learner, Epoch(0), KnownLeader::Another),
    );
    assert_eq!(next, LeaveStep::AskOthers);
    let mut state = paused(ephemeral_cluster(4, 3));
    let owned = state.table().owned_by(NodeId(1));
    let mut leaving = GracefulLeave::new(NodeId(1), Incarnation(2), Millis(0));
    let mut next =
        |state: &State| leaving.next(Millis(0), &inputs(state, Epoch(0), KnownLeader::Another));
    assert_eq!(next(&state), LeaveStep::AskOthers);
    announce_leave(&mut state, 1);
    assert_eq!(next(&state), LeaveStep::Wait);
    state.set_quorum(Quorum {
        voters: [2, 3, 4].map(NodeId).into(),
        learners: [NodeId(1)].into(),
        ..Quorum::default()
    });
    assert_eq!(next(&state), LeaveStep::GiveUp(Obstacle::Paused(owned)));
}

#[test]
fn a_voter_that_will_return_keeps_its_vote() {
    let mut state = cluster(2);
    let node_id = NodeId(1);
    state.apply(&status(1, MemberStatus::Leaving)).unwrap();
    let plan = state.plan_fail_over(node_id).unwrap();
    state.apply(&plan).unwrap();
    assert!(state.quorum().voters.contains(&node_id));
    let mut leaving = GracefulLeave::new(node_id, Incarnation(1), Millis(0));
    let inputs = inputs(&state, state.epoch(), KnownLeader::Itself);
    assert_eq!(leaving.next(Millis(0), &inputs), LeaveStep::HasLeft);
}

#[test]
fn a_member_stops_waiting_if_no_partition_can_move() {
    let alone = announced(1);
    let all_leave = {
        let mut state = announced(2);
        state.apply(&status(1, MemberStatus::Leaving)).unwrap();
        state
    };
    let paused_state = paused(announced(3));
    let owned = paused_state.table().owned_by(NODE_ID);
    assert!(owned > 0);
    for (case, node_id, state, obstacle) in [
        ("alone", 1, &alone, Obstacle::NobodyElse),
        ("all leave", 2, &all_leave, Obstacle::NobodyElse),
        ("paused", 3, &paused_state, Obstacle::Paused(owned)),
    ] {
        let mut leaving = GracefulLeave::new(NodeId(node_id), Incarnation(1), Millis(0));
        let next = leaving.next(Millis(0), &inputs(state, Epoch(0), KnownLeader::Another));
        assert_eq!(next, LeaveStep::GiveUp(obstacle), "{case}");
    }
    // A pause blocks neither moves in progress nor a member without partitions.
    let moving = {
        let mut state = announced(3);
        let moves = state.plan_moves(64).unwrap();
        state.apply(&moves).unwrap();
        paused(state)
    };
    for state in [moving, paused(drained(3))] {
        let next = leaving().next(Millis(0), &inputs(&state, Epoch(0), KnownLeader::Another));
        assert_eq!(next, LeaveStep::Wait);
    }
}

#[test]
fn a_member_waits_three_seconds_for_a_leader() {
    let state = announced(3);
    let mut leaving = leaving();
    for (now, leads, next) in [
        (0, KnownLeader::Nobody, LeaveStep::Wait),
        (3_000, KnownLeader::Nobody, LeaveStep::Wait),
        (3_100, KnownLeader::Another, LeaveStep::Wait),
        (6_100, KnownLeader::Nobody, LeaveStep::Wait),
        (
            6_101,
            KnownLeader::Nobody,
            LeaveStep::GiveUp(Obstacle::Leaderless),
        ),
    ] {
        let step = leaving.next(Millis(now), &inputs(&state, Epoch(0), leads));
        assert_eq!(step, next, "at {now} ms");
    }
}

#[test]
fn later_epochs_are_not_waited_for() {
    let mut state = drained(3);
    let mut leaving = leaving();
    let first = state.epoch();
    let next = leaving.next(Millis(0), &inputs(&state, Epoch(0), KnownLeader::Another));
    assert_eq!(next, LeaveStep::Wait);
    state.apply(&Command::SetPaused(true)).unwrap();
    assert!(state.epoch() > first);
    let next = leaving.next(Millis(0), &inputs(&state, first, KnownLeader::Another));
    assert_eq!(next, LeaveStep::HasLeft);
}

#[test]
fn a_process_waits_only_for_a_member_whose_control_plane_works() {
    for (timeout, is_member, has_ended, should_wait) in [
        (90_000, true, false, true),
        (90_000, false, false, false),
        (90_000, true, true, false),
        (0, true, false, false),
    ] {
        let stopping = ShutdownTimer::begin(Millis(5), timeout, is_member, has_ended);
        assert_eq!(
            stopping.is_some(),
            should_wait,
            "{timeout} {is_member} {has_ended}"
        );
    }
}

#[test]
fn a_process_reserves_time_for_the_agreement() {
    use ShutdownStep::{StopsSoon, TimeIsUp, Wait};
    for (timeout, transfer_deadline) in [(90_000, 85_000), (10_000, 5_000), (4_000, 2_000), (1, 1)]
    {
        let (transfer_deadline, deadline) = (Millis(7 + transfer_deadline), Millis(7 + timeout));
        let mut stopping = ShutdownTimer::begin(Millis(7), timeout, true, false).unwrap();
        let last = if deadline > transfer_deadline {
            Wait(deadline)
        } else {
            TimeIsUp
        };
        for (now, next) in [
            (Millis(7), Wait(transfer_deadline)),
            (transfer_deadline, StopsSoon),
            (transfer_deadline, last),
            (deadline, TimeIsUp),
        ] {
            assert_eq!(
                stopping.next(now, Stage::Leaves),
                next,
                "{timeout} at {now:?}"
            );
        }
    }
    for (stage, next) in [
        (Stage::HasLeft, ShutdownStep::HasLeft),
        (Stage::GaveUp, ShutdownStep::GaveUp),
    ] {
        for now in [0, 86_000, 90_000] {
            let mut stopping = ShutdownTimer::begin(Millis(0), 90_000, true, false).unwrap();
            assert_eq!(stopping.next(Millis(now), stage), next, "at {now} ms");
        }
    }
}

#[test]
fn a_change_reader_leaves_once_it_has_resigned_or_its_time_is_up() {
    use crate::topology::commands::FollowCommand;
    use crate::topology::fixtures::following;
    use crate::topology::model::changes::Assignee;

    let assignee = |node| {
        let incarnation = Incarnation(1);
        Some(Assignee { node, incarnation })
    };
    let mut state = following(3);
    let assign = FollowCommand::SetReader {
        expected_term: 0,
        reader: assignee(NODE_ID),
        spare: assignee(NodeId(1)),
    };
    state.apply(&assign.into()).unwrap();
    state.apply(&status(3, MemberStatus::Leaving)).unwrap();
    let plan = state.plan_fail_over(NODE_ID).unwrap();
    state.apply(&plan).unwrap();
    let next = |state: &State, now, leads| {
        leaving().next(Millis(now), &inputs(state, state.epoch(), leads))
    };
    assert_eq!(
        next(&state, READER_HANDOVER_MS, KnownLeader::Another),
        LeaveStep::Wait
    );
    assert_eq!(
        next(&state, READER_HANDOVER_MS, KnownLeader::Nobody),
        LeaveStep::HasLeft
    );
    assert_eq!(
        next(&state, READER_RESIGN_TIMEOUT_MS, KnownLeader::Another),
        LeaveStep::HasLeft
    );

    let resign = FollowCommand::Resign {
        node: NODE_ID,
        term: 1,
    };
    state.apply(&resign.into()).unwrap();
    assert_eq!(next(&state, 0, KnownLeader::Another), LeaveStep::HasLeft);
}
