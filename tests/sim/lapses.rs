//! Lease bugs that can be injected into members and leaders, and tests that each is detected.

use gcache_core::topology::leader::injected_bug::InjectedBug;

use crate::run::{self, Flaw, Kind};
use crate::violation::Promise;
use crate::wild;

/// The number of seeds within which a bug must be detected.
const SEEDS: u64 = 400;

/// An injected lease bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lapse {
    /// A lease is counted from the arrival of its grant.
    CountedFromArrival,
    /// A renewal is granted without consulting a quorum.
    NoQuorum,
    /// A member is marked down after one second.
    DownAfterOneSecond,
    /// A member gets a grant while its failover is in progress.
    GrantWhileFailing,
    /// A new leader immediately marks down the members that have not contacted it.
    NoWaitOfNewLeader,
    /// A grant takes effect before its epoch is applied.
    EpochNotAwaited,
    /// A reset is acknowledged before it is settled.
    ResetNotAwaited,
    /// The lease clock stops while its machine is suspended.
    ClockStandsStill,
    /// The down timeout is lowered together with the lease duration, while longer leases are still valid.
    LoweredAtOnce,
    /// A member gets connections that another has not released yet.
    SharedTwice,
    /// A restarted process uses its whole share before it holds a lease.
    ShareBeforeLease,
}

impl Lapse {
    /// The corresponding bug in the production leader, if this is a leader bug.
    pub(crate) fn of_leader(self) -> Option<InjectedBug> {
        match self {
            Self::DownAfterOneSecond => Some(InjectedBug::DownAfterOneSecond),
            Self::GrantWhileFailing => Some(InjectedBug::GrantWhileFailing),
            Self::NoWaitOfNewLeader => Some(InjectedBug::NoWaitOfNewLeader),
            Self::ResetNotAwaited => Some(InjectedBug::SettledAtOnce),
            Self::LoweredAtOnce => Some(InjectedBug::LoweredAtOnce),
            Self::SharedTwice => Some(InjectedBug::SharedTwice),
            Self::CountedFromArrival
            | Self::NoQuorum
            | Self::EpochNotAwaited
            | Self::ShareBeforeLease
            | Self::ClockStandsStill => None,
        }
    }
}

/// The first seed to try: just before one known to detect the bug, where that saves half a minute. If the histories
/// change, the test only becomes slower again.
fn begin(lapse: Lapse) -> u64 {
    match lapse {
        Lapse::CountedFromArrival => 330,
        Lapse::GrantWhileFailing => 150,
        _ => 0,
    }
}

/// Asserts that one of the seeds detects the bug.
fn is_caught(lapse: Lapse, promises: &[Promise]) {
    let flaw = Some(Flaw::Lease(lapse));
    let mut first = begin(lapse);
    let end = first + SEEDS;
    while first < end {
        let batch = run::run_many(first, end - first, flaw);
        let Some(seed) = batch.broken else {
            break;
        };
        let violation = run::run_as(Kind::Plain, seed, flaw)
            .violation
            .expect("the seed violated an invariant before");
        if promises.contains(&violation.promise) {
            return;
        }
        // The bug may also violate other invariants: nodes without a lease do nothing wrong.
        first = seed + 1;
    }
    panic!("in {SEEDS} seeds, {lapse:?} violates none of {promises:?}");
}

#[test]
fn the_checker_catches_a_lease_that_is_counted_from_arrival() {
    is_caught(
        Lapse::CountedFromArrival,
        &[Promise::OneOwner, Promise::ResetsAreKnown],
    );
}

#[test]
fn the_checker_catches_a_renewal_granted_without_a_quorum() {
    is_caught(
        Lapse::NoQuorum,
        &[Promise::OneOwner, Promise::ResetsAreKnown],
    );
}

#[test]
fn the_checker_catches_a_member_that_is_down_after_one_second() {
    is_caught(
        Lapse::DownAfterOneSecond,
        &[Promise::OneOwner, Promise::ResetsAreKnown],
    );
}

#[test]
fn the_checker_catches_a_grant_during_a_failover() {
    is_caught(
        Lapse::GrantWhileFailing,
        &[Promise::OneOwner, Promise::ResetsAreKnown],
    );
}

#[test]
fn the_checker_catches_a_new_leader_that_does_not_wait() {
    is_caught(
        Lapse::NoWaitOfNewLeader,
        &[Promise::OneOwner, Promise::ResetsAreKnown],
    );
}

#[test]
fn the_checker_catches_a_lease_on_an_old_state() {
    is_caught(
        Lapse::EpochNotAwaited,
        &[Promise::OneOwner, Promise::ResetsAreKnown],
    );
}

#[test]
fn the_checker_catches_a_reset_that_is_acknowledged_too_early() {
    is_caught(Lapse::ResetNotAwaited, &[Promise::ResetsAreKnown]);
}

#[test]
fn the_checker_catches_a_down_timeout_lowered_too_early() {
    is_caught(
        Lapse::LoweredAtOnce,
        &[Promise::OneOwner, Promise::ResetsAreKnown],
    );
}

#[test]
fn the_checker_catches_connections_that_are_shared_twice() {
    is_caught(Lapse::SharedTwice, &[Promise::SharesAreKept]);
}

#[test]
fn the_checker_catches_a_whole_share_on_an_old_state() {
    is_caught(Lapse::ShareBeforeLease, &[Promise::SharesAreKept]);
}

#[test]
fn the_checker_catches_a_clock_that_stops_during_suspension() {
    let flaw = Some(Flaw::Lease(Lapse::ClockStandsStill));
    // The other seeds suspend no lease holder.
    let seeds = (0..).filter(|seed| wild::suspends_holders(*seed));
    let mut broken = seeds.take(SEEDS as usize).filter_map(|seed| {
        let violation = run::run_as(Kind::Wild, seed, flaw).violation?;
        Some(violation.promise)
    });
    assert!(broken.any(|promise| [Promise::OneOwner, Promise::ResetsAreKnown].contains(&promise)));
}
