//! Tests of the member and leader sides of the lease protocol.

mod timing;

use super::grants::FROZEN_MS;
use super::*;
use crate::topology::commands::Command;
use crate::topology::connections::Connections;
use crate::topology::fixtures::{cluster, status};
use crate::topology::model::member::MemberStatus;
use crate::topology::state::State;

fn renewal(member: u64, sent_at: u64, epoch: Epoch) -> Renewal {
    Renewal {
        moves: MoveReport::default(),
        connections: Connections::default(),
        member: NodeId(member),
        incarnation: Incarnation(1),
        sent_at: Millis(sent_at),
        epoch,
    }
}

/// Runs one round for these members, which have all applied the state. Returns the members that were granted
/// a lease.
fn round(leases: &mut LeaseTable, now: u64, state: &State, members: &[u64]) -> Vec<u64> {
    for member in members {
        let _result = leases.arrived(renewal(*member, now, state.epoch()), state);
    }
    let round = leases.begin().unwrap();
    let responses = leases.confirmed(round, Millis(now), state);
    let granted = responses.iter().filter(|(_, response)| response.is_ok());
    granted.map(|(renewal, _)| renewal.member.0).collect()
}

/// The leader's lease state after a first commit and renewals from `members`, all at time 0.
fn leases(state: &State, members: &[u64]) -> LeaseTable {
    let mut leases = LeaseTable::default();
    leases.first_committed(Millis(0), state);
    assert_eq!(round(&mut leases, 0, state, members), members);
    leases
}

fn grant(sent_at: u64, epoch: u64) -> Grant {
    Grant {
        renewal: renewal(1, sent_at, Epoch(0)),
        epoch: Epoch(epoch),
        settled: Epoch(0),
        lease_ms: 2_000,
    }
}

#[test]
fn a_lease_counts_from_when_it_was_requested_and_is_never_shortened() {
    let mut lease = Lease::new(NodeId(1), Incarnation(1));
    assert!(!lease.is_valid(Millis(0)));
    // (grant arrival time, send time, expected expiry)
    let table = [
        (1_900, 100, 2_100),
        (1_950, 600, 2_600),
        (2_000, 100, 2_600),
        (9_000, 1_000, 3_000),
        (9_000, 9_001, 3_000),
    ];
    for (now, sent_at, until) in table {
        lease.granted(&grant(sent_at, 0), Millis(now));
        assert!(lease.is_valid(Millis(until - 1)), "{sent_at}");
        assert!(!lease.is_valid(Millis(until)), "{sent_at}");
    }
}

#[test]
fn a_grant_for_another_incarnation_or_member_is_ignored() {
    let mut lease = Lease::new(NodeId(1), Incarnation(2));
    lease.granted(&grant(500, 0), Millis(600));
    assert!(!lease.is_valid(Millis(600)));
    let mut lease = Lease::new(NodeId(2), Incarnation(1));
    lease.granted(&grant(500, 0), Millis(600));
    assert!(!lease.is_valid(Millis(600)));
}

#[test]
fn a_grant_counts_once_its_epoch_is_applied() {
    let mut lease = Lease::new(NodeId(1), Incarnation(1));
    lease.applied(Epoch(3), Epoch(0));
    lease.granted(&grant(100, 4), Millis(200));
    lease.granted(&grant(600, 5), Millis(700));
    assert!(!lease.is_valid(Millis(700)));
    lease.applied(Epoch(4), Epoch(0));
    assert!(lease.is_valid(Millis(2_099)) && !lease.is_valid(Millis(2_100)));
    lease.applied(Epoch(9), Epoch(0));
    assert!(lease.is_valid(Millis(2_599)) && !lease.is_valid(Millis(2_600)));
}

#[test]
fn pending_grants_are_limited() {
    let mut lease = Lease::new(NodeId(1), Incarnation(1));
    for sent_at in 0..100 {
        lease.granted(&grant(sent_at, 7), Millis(sent_at));
        assert!(lease.pending.len() <= MAX_PENDING_EPOCHS);
    }
}

#[test]
fn a_renewal_is_due_twice_a_second() {
    let mut lease = Lease::new(NodeId(1), Incarnation(1));
    lease.applied(Epoch(4), Epoch(0));
    let sent: Vec<_> = (0..2_000)
        .step_by(100)
        .filter_map(|now| lease.renew(Millis(now)))
        .map(|renewal| (renewal.sent_at.0, renewal.epoch.0))
        .collect();
    assert_eq!(sent, [(0, 4), (500, 4), (1_000, 4), (1_500, 4)]);
}

#[test]
fn a_renewal_that_arrives_during_a_round_waits_for_the_next() {
    let state = cluster(3);
    let mut leases = LeaseTable::default();
    let result = leases.arrived(renewal(1, 0, state.epoch()), &state);
    assert_eq!(result, Ok(()));
    let first = leases.begin().unwrap();
    let result = leases.arrived(renewal(2, 0, state.epoch()), &state);
    assert_eq!(result, Ok(()));
    assert_eq!(leases.begin(), None);
    let responses = leases.confirmed(first, Millis(5), &state);
    assert_eq!(responses.len(), 1);
    assert_eq!(responses[0].0.member, NodeId(1));
    assert_eq!(leases.confirmed(first, Millis(6), &state), []);
    let second = leases.begin().unwrap();
    leases.failed(second);
    assert_eq!(leases.confirmed(second, Millis(7), &state), []);
    assert_eq!(leases.begin(), None);
}

#[test]
fn a_member_that_may_not_hold_a_lease_gets_the_reason() {
    let mut state = cluster(4);
    state.apply(&status(2, MemberStatus::Down)).unwrap();
    let mut leases = leases(&state, &[1, 3]);
    leases.failing(NodeId(3), state.epoch());
    let epoch = state.epoch();
    let other = Renewal {
        incarnation: Incarnation(2),
        ..renewal(4, 0, epoch)
    };
    let table = [
        (renewal(1, 0, epoch), None),
        (renewal(2, 0, epoch), Some(LeaseRefusal::Down)),
        (renewal(3, 0, epoch), Some(LeaseRefusal::Failing)),
        (other, Some(LeaseRefusal::OtherIncarnation(Incarnation(1)))),
    ];
    for (renewal, refusal) in table {
        leases.arrived(renewal, &state).unwrap();
        let round = leases.begin().unwrap();
        let responses = leases.confirmed(round, Millis(10), &state);
        assert_eq!(responses[0].1.err(), refusal);
    }
    let unknown = leases.arrived(renewal(9, 0, epoch), &state);
    assert_eq!(unknown, Err(LeaseRefusal::NoMember));
    leases.resolved(NodeId(3));
    assert_eq!(round(&mut leases, 20, &state, &[3]), [3]);
}

#[test]
fn a_member_that_is_behind_gets_no_lease_unless_it_joins() {
    let mut state = cluster(3);
    let old = state.epoch();
    let mut leases = leases(&state, &[1, 2, 3]);
    state.apply(&status(3, MemberStatus::Leaving)).unwrap();
    round(&mut leases, 500, &state, &[1, 2]);
    // The member still reports the old epoch one down timeout after the first round at the new one.
    for (now, refusal) in [
        (3_499, None),
        (3_500, Some(LeaseRefusal::Behind(state.epoch()))),
    ] {
        leases.arrived(renewal(3, now, old), &state).unwrap();
        let round = leases.begin().unwrap();
        let responses = leases.confirmed(round, Millis(now), &state);
        assert_eq!(responses[0].1.err(), refusal, "{now}");
    }
}

#[test]
fn a_member_is_down_after_three_silent_seconds() {
    let state = cluster(3);
    let mut leases = leases(&state, &[1, 2, 3]);
    for now in [1_000, 2_000, 3_000, 3_500] {
        round(&mut leases, now, &state, &[1, 2]);
    }
    for (now, down) in [(0, None), (2_999, None), (3_000, Some(3)), (3_500, Some(3))] {
        assert_eq!(leases.down(Millis(now), &state), down.map(NodeId), "{now}");
    }
}

#[test]
fn a_new_leader_waits_three_seconds_from_its_first_commit() {
    let state = cluster(3);
    let mut leases = LeaseTable::default();
    assert_eq!(leases.down(Millis(90_000), &state), None);
    leases.first_committed(Millis(10_000), &state);
    leases.first_committed(Millis(1), &state);
    for now in [11_000, 12_900] {
        round(&mut leases, now, &state, &[1, 2]);
    }
    assert_eq!(leases.down(Millis(12_999), &state), None);
    assert_eq!(leases.down(Millis(13_000), &state), Some(NodeId(3)));
}

#[test]
fn a_new_member_gets_three_seconds_from_joining() {
    let mut state = cluster(4);
    state.apply(&status(4, MemberStatus::Down)).unwrap();
    let mut leases = leases(&state, &[1, 2, 3]);
    for now in [3_000, 5_000, 7_000] {
        round(&mut leases, now, &state, &[1, 2, 3]);
    }
    state.apply(&status(4, MemberStatus::Up)).unwrap();
    assert_eq!(leases.down(Millis(7_000), &state), None);
    round(&mut leases, 9_000, &state, &[1, 2, 3]);
    assert_eq!(leases.down(Millis(9_999), &state), None);
    assert_eq!(leases.down(Millis(10_000), &state), Some(NodeId(4)));
}

#[test]
fn no_member_is_down_while_most_members_are_silent() {
    // (member count, members that still renew, member expected to be down)
    let table: [(u64, &[u64], Option<u64>); 6] = [
        (5, &[1, 2, 3], Some(4)),
        (4, &[1, 2, 3], Some(4)),
        (4, &[1, 2], Some(3)),
        (4, &[1], None),
        (5, &[1, 2], None),
        (1, &[], None),
    ];
    for (count, renewing, down) in table {
        let state = cluster(count);
        let all: Vec<u64> = (1..=count).collect();
        let mut leases = leases(&state, &all);
        if !renewing.is_empty() {
            round(&mut leases, 2_500, &state, renewing);
        }
        let actual = leases.down(Millis(3_100), &state);
        assert_eq!(actual, down.map(NodeId), "{count} {renewing:?}");
    }
}

#[test]
fn a_leader_confirmed_for_thirty_seconds_is_not_considered_partitioned() {
    let state = cluster(5);
    let mut leases = leases(&state, &[1, 2, 3, 4, 5]);
    for now in (500..40_000).step_by(500) {
        round(&mut leases, now, &state, &[1, 2]);
        let down = leases.down(Millis(now), &state);
        // Three members last renewed at 0, which is detected at 3,000.
        assert_eq!(down.is_some(), now >= 3_000 + FROZEN_MS, "{now}");
    }
    // Without a recently confirmed round, the leader may be partitioned.
    assert_eq!(leases.down(Millis(60_000), &state), None);
}

#[test]
fn a_bootstrap_node_waits_for_no_earlier_leases() {
    let state = cluster(1);
    let mut leases = LeaseTable::default();
    leases.first_committed(Millis(0), &state);
    round(&mut leases, 10, &state, &[1]);
    assert_eq!(leases.settled(Millis(10), &state), state.epoch());
    // A removed member may have been the leader.
    let mut after_removal = cluster(2);
    after_removal.apply(&status(2, MemberStatus::Down)).unwrap();
    if let Some(fail_over) = after_removal.plan_fail_over(NodeId(2)) {
        after_removal.apply(&fail_over).unwrap();
    }
    after_removal
        .apply(&Command::RemoveMember(NodeId(2)))
        .unwrap();
    let mut leases = LeaseTable::default();
    leases.first_committed(Millis(0), &after_removal);
    round(&mut leases, 10, &after_removal, &[1]);
    assert_eq!(leases.settled(Millis(10), &after_removal), Epoch(0));
}

#[test]
fn a_renewal_is_urgent_when_there_is_something_to_report_or_to_learn() {
    let mut lease = Lease::new(NodeId(1), Incarnation(1));
    let sent = |lease: &mut Lease, from: u64, to: u64| -> Vec<u64> {
        let times = (from..to).step_by(10);
        let sent = times.filter_map(|now| lease.renew(Millis(now)));
        sent.map(|renewal| renewal.sent_at.0).collect()
    };
    assert_eq!(sent(&mut lease, 0, 600), [0, 500]);
    lease.applied(Epoch(7), Epoch(0));
    assert_eq!(sent(&mut lease, 600, 1_100), [600]);
    // The member acquired a partition in epoch 8, which is not settled.
    lease.applied(Epoch(8), Epoch(8));
    assert_eq!(sent(&mut lease, 1_100, 1_210), [1_100, 1_150, 1_200]);
    let settled = Grant {
        settled: Epoch(8),
        ..grant(1_200, 8)
    };
    lease.granted(&settled, Millis(1_210));
    assert_eq!(sent(&mut lease, 1_210, 1_800), [1_700]);
    lease.hurry();
    assert_eq!(sent(&mut lease, 1_800, 2_000), [1_800]);
}

#[test]
fn an_epoch_is_settled_when_every_member_reports_it_or_holds_no_lease() {
    let mut state = cluster(3);
    let old = state.epoch();
    let mut leases = leases(&state, &[1, 2, 3]);
    round(&mut leases, 3_100, &state, &[1, 2, 3]);
    assert_eq!(leases.settled(Millis(3_100), &state), old);
    let reset = status(3, MemberStatus::Leaving);
    state.apply(&reset).unwrap();
    // Two members have reported the epoch, the third has not.
    round(&mut leases, 3_200, &state, &[1, 2]);
    assert_eq!(leases.settled(Millis(3_200), &state), old);
    // The epoch settles when the third member's lease expires.
    assert_eq!(leases.settled(Millis(6_100), &state), state.epoch());
    // It also settles when the third member reports it.
    round(&mut leases, 3_300, &state, &[3]);
    assert_eq!(leases.settled(Millis(3_300), &state), state.epoch());
}

#[test]
fn a_member_that_is_down_or_was_removed_long_ago_is_not_waited_for() {
    let mut state = cluster(3);
    let mut leases = leases(&state, &[1, 2, 3]);
    let old = state.epoch();
    round(&mut leases, 3_000, &state, &[1, 2, 3]);
    let fail_over = state.plan_fail_over(NodeId(3)).unwrap();
    state.apply(&fail_over).unwrap();
    round(&mut leases, 3_100, &state, &[1, 2]);
    // A down member delays settlement until its lease expires. A real leader would not mark it down this early.
    assert!(leases.settled(Millis(3_100), &state) < state.epoch());
    round(&mut leases, 6_000, &state, &[1, 2]);
    assert_eq!(leases.settled(Millis(6_000), &state), state.epoch());
    // A removed member also delays settlement until its lease expires.
    let mut removed = cluster(4);
    removed.apply(&status(4, MemberStatus::Down)).unwrap();
    if let Some(fail_over) = removed.plan_fail_over(NodeId(4)) {
        removed.apply(&fail_over).unwrap();
    }
    let mut other = self::leases(&cluster(4), &[1, 2, 3, 4]);
    removed.apply(&Command::RemoveMember(NodeId(4))).unwrap();
    round(&mut other, 1_000, &removed, &[1, 2, 3]);
    round(&mut other, 2_900, &removed, &[1, 2, 3]);
    assert_eq!(other.settled(Millis(2_999), &removed), Epoch(0));
    assert_eq!(other.settled(Millis(3_000), &removed), removed.epoch());
    assert!(old < removed.epoch());
}

#[test]
fn a_new_leader_settles_nothing_while_grants_of_the_previous_one_may_run() {
    let state = cluster(3);
    let mut leases = leases(&state, &[1, 2, 3]);
    assert_eq!(leases.settled(Millis(2_999), &state), Epoch(0));
    round(&mut leases, 2_999, &state, &[1, 2, 3]);
    assert_eq!(leases.settled(Millis(3_000), &state), state.epoch());
    assert_eq!(
        LeaseTable::default().settled(Millis(9_000), &state),
        Epoch(0)
    );
}

#[test]
fn a_failover_that_can_never_be_applied_is_discarded() {
    let mut state = cluster(3);
    let mut leases = leases(&state, &[1, 2, 3]);
    leases.failing(NodeId(3), state.epoch());
    assert_eq!(round(&mut leases, 3_500, &state, &[1, 2, 3]), [1, 2]);
    // Another command commits first, so the failover planned for the previous epoch can no longer apply.
    state.apply(&status(2, MemberStatus::Leaving)).unwrap();
    assert_eq!(round(&mut leases, 3_600, &state, &[1, 2, 3]), [1, 2, 3]);
}

#[test]
fn a_failover_without_an_outcome_is_proposed_again_and_blocks_grants_meanwhile() {
    let mut state = cluster(3);
    let mut leases = leases(&state, &[1, 2, 3]);
    round(&mut leases, 3_000, &state, &[1, 2]);
    assert_eq!(leases.down(Millis(3_000), &state), Some(NodeId(3)));
    leases.failing(NodeId(3), state.epoch());
    leases.unresolved(NodeId(3));
    // The first proposal may have been lost.
    assert_eq!(leases.down(Millis(3_100), &state), Some(NodeId(3)));
    leases.failing(NodeId(3), state.epoch());
    // The second was refused, but the first may still be applied.
    leases.resolved(NodeId(3));
    assert_eq!(round(&mut leases, 3_200, &state, &[1, 2, 3]), [1, 2]);
    state.apply(&status(2, MemberStatus::Leaving)).unwrap();
    assert_eq!(round(&mut leases, 3_300, &state, &[1, 2, 3]), [1, 2, 3]);
}

#[test]
fn a_member_that_never_applies_anything_does_not_delay_settlement() {
    let mut state = cluster(3);
    let mut leases = leases(&state, &[1, 2]);
    let joiner_renewal = |now| Renewal {
        moves: MoveReport::default(),
        connections: Connections::default(),
        epoch: Epoch(0),
        ..renewal(3, now, Epoch(0))
    };
    state.apply(&status(3, MemberStatus::Down)).unwrap();
    for now in [3_100, 3_200] {
        round(&mut leases, now, &state, &[1, 2]);
    }
    let new_node = crate::topology::fixtures::joiner(4);
    state.apply(&Command::Join(new_node)).unwrap();
    let member = state.members().last().unwrap().id;
    for now in [4_000, 4_100] {
        let renewal = Renewal {
            member,
            ..joiner_renewal(now)
        };
        leases.arrived(renewal, &state).unwrap();
        round(&mut leases, now, &state, &[1, 2]);
    }
    // The member's lease takes effect only once it has applied this epoch.
    assert_eq!(leases.settled(Millis(4_100), &state), state.epoch());
    assert_eq!(leases.behind(Millis(4_100), &state).count(), 0);
}
