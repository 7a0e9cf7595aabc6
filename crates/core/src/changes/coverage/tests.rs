//! Tests of barrier coverage and of the read plans derived from it.

use super::*;
use crate::changes::{After, GroupStart, Lsn, Read, ReadPlan};

const GROUP: GroupId = GroupId(1);
const APPLIED: Applied = Applied {
    epoch: Epoch(5),
    term: 2,
};
const SCOPE: KeyScope = KeyScope {
    epoch: APPLIED.epoch,
    group: GROUP,
    start: Start { id: 7, term: 1 },
    partition: Partition(3),
    staleness_limit_ms: 1000,
    on_behind: OnBehind::Serve,
    consistency: Consistency::Bounded,
};
const OTHER_PARTITION: KeyScope = KeyScope {
    partition: Partition(4),
    ..SCOPE
};

fn position(lsn: u64) -> Position {
    Position {
        timeline: 1,
        lsn: Lsn(lsn),
    }
}

/// Returns the response to a periodic request sent at `time`. The barrier's LSN also equals `time`.
fn barrier(coverage: &Coverage, time: u64, pending: &[Partition]) -> Barrier {
    Barrier {
        request: coverage.request(Millis(time), true),
        is_periodic: true,
        term: APPLIED.term,
        epoch: APPLIED.epoch,
        position: position(time),
        groups: starts(GROUP, SCOPE.start.id),
        pending: pending.iter().copied().collect(),
    }
}

fn starts(group: GroupId, start: u64) -> std::sync::Arc<[GroupStart]> {
    [GroupStart { group, start }].into()
}

fn covered_at(time: u64) -> Coverage {
    let coverage = Coverage::new(100);
    let recorded = coverage.record(&barrier(&coverage, time, &[]), APPLIED);
    assert_eq!(recorded, BarrierOutcome::Counted);
    coverage
}

#[test]
fn a_key_is_current_until_the_bound_after_the_request_was_sent() {
    assert!(!Coverage::new(1).is_current(&SCOPE, Millis(0)));
    let coverage = covered_at(0);
    assert!(coverage.is_current(&SCOPE, Millis(1000)));
    assert!(!coverage.is_current(&SCOPE, Millis(1001)));
    assert_eq!(coverage.current_until(&SCOPE), Some(Millis(1000)));
}

#[test]
fn an_immediate_barrier_advances_the_position_but_not_the_time() {
    let coverage = covered_at(0);
    let mut immediate = barrier(&coverage, 900, &[]);
    immediate.is_periodic = false;
    coverage.record(&immediate, APPLIED);
    assert!(coverage.covers(&SCOPE, position(900)));
    assert!(coverage.covers_request(&SCOPE, immediate.request));
    assert!(!coverage.covers_periodic(&SCOPE, immediate.request));
    assert_eq!(coverage.age(&SCOPE, Millis(950)), Some(950));
}

#[test]
fn a_further_barrier_for_one_request_only_advances_the_position() {
    let coverage = covered_at(0);
    let mut shared = barrier(&coverage, 900, &[]);
    shared.is_periodic = false;
    for lsn in [900, 950, 920] {
        shared.position = position(lsn);
        coverage.record(&shared, APPLIED);
    }
    assert!(coverage.covers(&SCOPE, position(950)));
    assert!(!coverage.covers_request(&SCOPE, coverage.next_request()));
}

#[test]
fn a_pending_partition_keeps_its_last_barrier() {
    let coverage = covered_at(0);
    coverage.record(&barrier(&coverage, 250, &[Partition(9)]), APPLIED);
    let mut stuck = barrier(&coverage, 500, &[SCOPE.partition, Partition(9)]);
    coverage.record(&stuck, APPLIED);
    assert_eq!(coverage.current_until(&SCOPE), Some(Millis(1250)));
    assert!(coverage.is_current(&OTHER_PARTITION, Millis(1500)));
    assert!(!coverage.is_group_current(&OTHER_PARTITION, Millis(1500)));
    stuck.pending = [Partition(9)].into_iter().collect();
    coverage.record(&stuck, APPLIED);
    assert_eq!(coverage.current_until(&SCOPE), Some(Millis(1500)));
}

#[test]
fn a_successor_that_does_not_follow_a_group_finishes_none_of_its_partitions() {
    let coverage = covered_at(0);
    coverage.record(&barrier(&coverage, 250, &[SCOPE.partition]), APPLIED);
    let mut successor = barrier(&coverage, 500, &[]);
    // Groups 1 and 257 share a hash bucket.
    (successor.term, successor.groups) = (3, starts(GroupId(257), 9));
    coverage.record(&successor, APPLIED);
    assert_eq!(coverage.current_until(&SCOPE), Some(Millis(1000)));
    let other = KeyScope {
        group: GroupId(257),
        start: Start { id: 9, term: 1 },
        ..SCOPE
    };
    assert_eq!(coverage.current_until(&other), Some(Millis(1500)));
}

#[test]
fn a_barrier_covers_only_its_start_and_views_from_its_epoch_on() {
    let coverage = covered_at(0);
    for (epoch, start) in [(4, 7), (5, 0), (5, 8)] {
        let scope = KeyScope {
            epoch: Epoch(epoch),
            start: Start { id: start, term: 1 },
            ..SCOPE
        };
        assert!(!coverage.is_current(&scope, Millis(0)), "{scope:?}");
        assert!(!coverage.covers(&scope, position(0)), "{scope:?}");
    }
}

#[test]
fn a_new_start_forgets_the_positions_of_the_old_one() {
    let coverage = covered_at(900);
    let mut rewound = barrier(&coverage, 950, &[]);
    (rewound.term, rewound.position, rewound.groups) = (3, position(10), starts(GROUP, 8));
    coverage.record(&rewound, APPLIED);
    let scope = KeyScope {
        start: Start { id: 8, term: 1 },
        ..SCOPE
    };
    assert!(coverage.covers(&scope, position(10)));
    assert!(!coverage.covers(&scope, position(11)));
    assert_eq!(coverage.highest(), Some(position(10)));
}

#[test]
fn foreign_outdated_and_early_barriers_do_not_count() {
    let coverage = Coverage::new(100);
    let valid = barrier(&coverage, 0, &[]);
    for (request, term, epoch, expected) in [
        (99, 2, 5, BarrierOutcome::Void),
        (101, 2, 5, BarrierOutcome::Void),
        (100, 1, 5, BarrierOutcome::Void),
        (100, 2, 6, BarrierOutcome::Early),
    ] {
        let barrier = Barrier {
            request,
            term,
            epoch: Epoch(epoch),
            ..valid.clone()
        };
        assert_eq!(coverage.record(&barrier, APPLIED), expected);
    }
    assert!(!coverage.is_current(&SCOPE, Millis(0)));
}

#[test]
fn a_cleared_coverage_accepts_lower_epochs_and_starts() {
    let coverage = covered_at(0);
    coverage.clear();
    assert!(!coverage.is_current(&SCOPE, Millis(0)));
    let mut recovered = barrier(&coverage, 0, &[]);
    (recovered.epoch, recovered.groups) = (Epoch(1), starts(GROUP, 1));
    coverage.record(&recovered, APPLIED);
    let scope = KeyScope {
        epoch: Epoch(1),
        start: Start { id: 1, term: 1 },
        ..SCOPE
    };
    assert!(coverage.is_current(&scope, Millis(0)));
}

#[test]
fn the_plan_follows_the_header_and_the_options() {
    use Consistency::{Bounded, Strict};
    use OnBehind::{Origin, Serve};
    use ReadPlan::{AwaitBarrier, Behind, Primary};
    let current = |serves_retained| ReadPlan::Current { serves_retained };
    let token = |timeline, lsn| Some(After::Position(Position { timeline, lsn }));
    let (covered, ahead) = (token(1, Lsn(50)), token(1, Lsn(51)));
    let coverage = covered_at(50);
    for (consistency, on_behind, after, is_owner, now, expected) in [
        (Bounded, Serve, None, true, 60, current(true)),
        (Bounded, Origin, None, true, 60, current(false)),
        (Bounded, Serve, None, true, 2000, Behind),
        (Bounded, Origin, None, true, 2000, Primary),
        (Bounded, Serve, covered, true, 60, current(false)),
        (Bounded, Serve, covered, false, 60, Primary),
        (Bounded, Serve, covered, true, 2000, Primary),
        (Bounded, Serve, ahead, true, 60, AwaitBarrier),
        (Bounded, Serve, token(2, Lsn(1)), true, 60, AwaitBarrier),
        (Bounded, Serve, Some(After::Now), true, 60, AwaitBarrier),
        (Strict, Serve, None, true, 60, AwaitBarrier),
        (Strict, Serve, covered, true, 60, AwaitBarrier),
        (Strict, Serve, None, true, 2000, Primary),
    ] {
        let scope = KeyScope {
            consistency,
            on_behind,
            ..SCOPE
        };
        let read = Read { after, is_owner };
        let plan = coverage.plan(&scope, read, Millis(now));
        assert_eq!(plan, expected, "{scope:?} {read:?} {now}");
    }
    let request = coverage.next_request();
    let plan = |is_owner| coverage.plan_after_barrier(&SCOPE, request, is_owner, Millis(70));
    assert_eq!(plan(true), Primary);
    coverage.record(&barrier(&coverage, 60, &[]), APPLIED);
    assert_eq!([plan(true), plan(false)], [current(false), Primary]);
}

#[test]
fn several_partitions_are_current_as_long_as_the_one_that_is_furthest_behind() {
    let until = |coverage: &Coverage, partitions: &[u16]| {
        coverage.all_current_until(&SCOPE, partitions.iter().copied().map(Partition))
    };
    let coverage = Coverage::new(100);
    coverage.record(&barrier(&coverage, 100, &[Partition(4)]), APPLIED);
    assert_eq!(until(&coverage, &[3, 5]), Some(Millis(1100)));
    assert_eq!(until(&coverage, &[3, 4, 5]), None);
    coverage.record(&barrier(&coverage, 200, &[]), APPLIED);
    assert_eq!(until(&coverage, &[3, 4]), Some(Millis(1200)));
    coverage.record(&barrier(&coverage, 300, &[Partition(5)]), APPLIED);
    assert_eq!(until(&coverage, &[3, 4]), Some(Millis(1300)));
    assert_eq!(until(&coverage, &[3, 5, 4]), Some(Millis(1200)));
    let restarted = KeyScope {
        start: Start { id: 8, term: 1 },
        ..SCOPE
    };
    assert_eq!(
        coverage.all_current_until(&restarted, [Partition(3)].into_iter()),
        None
    );
}

#[test]
fn a_barrier_from_before_the_term_of_a_revision_covers_nothing() {
    let (coverage, mut scope) = (covered_at(0), SCOPE);
    scope.start.term = APPLIED.term + 1;
    let checks = || {
        [
            coverage.is_current(&scope, Millis(1)),
            coverage.covers(&scope, position(0)),
            coverage
                .all_current_until(&scope, [scope.partition].into_iter())
                .is_some(),
        ]
    };
    assert_eq!(checks(), [false; 3]);
    let mut successor = barrier(&coverage, 1, &[]);
    successor.term = scope.start.term;
    coverage.record(&successor, APPLIED);
    assert_eq!(checks(), [true; 3]);
}
