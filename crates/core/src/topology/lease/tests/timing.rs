//! Lease tests for timing changes.

use super::*;
use crate::topology::model::timing::Timing;

/// Sets the timing in `state`, as `Command::SetTiming` does.
fn set(state: &mut State, lease_ms: u64, down_ms: u64) {
    let epoch = Epoch(state.epoch.0 + 1);
    state.timing = state.timing.set(lease_ms, down_ms, epoch);
    state.epoch = epoch;
}

fn lower_down(state: &mut State) {
    state.timing = state.timing.lowered();
    state.epoch = Epoch(state.epoch.0 + 1);
}

/// Runs a round, and returns the member and lease duration of each grant.
fn granted(leases: &mut LeaseTable, now: u64, state: &State, members: &[u64]) -> Vec<(u64, u64)> {
    for member in members {
        let result = leases.arrived(renewal(*member, now, state.epoch()), state);
        assert_eq!(result, Ok(()));
    }
    let round = leases.begin().unwrap();
    let responses = leases.confirmed(round, Millis(now), state);
    let granted = responses.iter().filter_map(|(_, response)| response.ok());
    granted
        .map(|grant| (grant.renewal.member.0, grant.lease_ms))
        .collect()
}

#[test]
fn a_lease_has_the_duration_of_its_grant() {
    let mut lease = Lease::new(NodeId(1), Incarnation(1));
    // (send time, lease duration, expected expiry)
    let table = [
        (100, 2_000, 2_100),
        (200, 10_000, 10_200),
        (300, 1_000, 10_200),
        (9_500, 1_000, 10_500),
    ];
    for (sent_at, lease_ms, until) in table {
        let grant = Grant {
            lease_ms,
            ..grant(sent_at, 0)
        };
        lease.granted(&grant, Millis(9_900));
        assert_eq!(lease.until(), Millis(until), "{sent_at}");
    }
}

#[test]
fn a_short_lease_has_a_shorter_renewal_interval_and_wait() {
    // (lease duration, renewal interval, renewal timeout)
    let table = [
        (1_000, 250, 1_000),
        (1_500, 375, 1_500),
        (2_000, 500, 2_000),
        (3_000, 500, 2_000),
        (10_000, 500, 2_000),
        (60_000, 500, 2_000),
    ];
    for (lease_ms, interval_ms, timeout_ms) in table {
        let mut lease = Lease::new(NodeId(1), Incarnation(1));
        let grant = Grant {
            lease_ms,
            ..grant(0, 0)
        };
        assert!(lease.renew(Millis(0)).is_some());
        lease.granted(&grant, Millis(10));
        assert_eq!(lease.due(), Millis(interval_ms), "{lease_ms}");
        assert_eq!(lease.patience_ms(), timeout_ms, "{lease_ms}");
    }
}

#[test]
fn the_latest_pending_grant_for_an_epoch_wins() {
    let mut lease = Lease::new(NodeId(1), Incarnation(1));
    for (sent_at, epoch) in [(100, 4), (600, 4), (200, 4), (700, 5)] {
        lease.granted(&grant(sent_at, epoch), Millis(800));
    }
    assert_eq!(lease.pending.len(), 2);
    lease.applied(Epoch(4), Epoch(0));
    assert_eq!(lease.until(), Millis(2_600));
}

#[test]
fn a_member_is_down_after_the_effective_down_time() {
    let mut state = cluster(3);
    let mut leases = leases(&state, &[1, 2, 3]);
    round(&mut leases, 2_900, &state, &[1, 2]);
    set(&mut state, 5_000, 6_000);
    let last = granted(&mut leases, 3_500, &state, &[1, 2]);
    assert_eq!(last, [(1, 5_000), (2, 5_000)]);
    for now in [4_000, 5_999] {
        round(&mut leases, now, &state, &[1, 2]);
        assert_eq!(leases.down(Millis(now), &state), None, "{now}");
    }
    assert_eq!(leases.down(Millis(6_000), &state), Some(NodeId(3)));
}

#[test]
fn the_down_time_is_lowered_once_every_longer_lease_has_expired() {
    let mut state = cluster(3);
    set(&mut state, 8_000, 10_000);
    let mut leases = LeaseTable::default();
    assert!(
        !leases.are_older_over(Millis(90_000), &state),
        "nothing committed"
    );
    leases.first_committed(Millis(0), &state);
    for now in [0, 5_000, 9_999] {
        round(&mut leases, now, &state, &[1, 2, 3]);
        assert!(!leases.are_older_over(Millis(now), &state), "{now}");
    }
    // A round at the epoch was confirmed ten seconds ago.
    assert!(leases.are_older_over(Millis(10_000), &state));
    set(&mut state, 1_000, 2_000);
    assert_eq!(state.timing.down_ms, 10_000);
    assert!(!leases.are_older_over(Millis(10_000), &state));
    assert_eq!(
        granted(&mut leases, 12_000, &state, &[1, 2]),
        [(1, 1_000), (2, 1_000)]
    );
    for now in [15_000, 18_000, 21_999] {
        round(&mut leases, now, &state, &[1, 2]);
        assert!(!leases.are_older_over(Millis(now), &state), "{now}");
    }
    assert!(leases.are_older_over(Millis(22_000), &state));
    // The old down timeout applied until then. Member 3 last renewed at 9,999.
    assert_eq!(leases.down(Millis(19_998), &state), None);
    lower_down(&mut state);
    assert_eq!(leases.down(Millis(22_000), &state), Some(NodeId(3)));
}

/// The previous leader may have granted leases under the old timing.
#[test]
fn a_new_leader_lowers_the_down_time_one_down_time_after_its_first_commit() {
    let mut state = cluster(3);
    set(&mut state, 8_000, 10_000);
    set(&mut state, 1_000, 2_000);
    let mut leases = LeaseTable::default();
    leases.first_committed(Millis(0), &state);
    round(&mut leases, 0, &state, &[1, 2, 3]);
    assert!(!leases.are_older_over(Millis(9_999), &state));
    assert!(leases.are_older_over(Millis(10_000), &state));
}

#[test]
fn setting_the_timing_again_restarts_the_wait() {
    let mut state = cluster(3);
    set(&mut state, 8_000, 10_000);
    set(&mut state, 1_000, 2_000);
    let mut leases = LeaseTable::default();
    leases.first_committed(Millis(0), &state);
    round(&mut leases, 0, &state, &[1, 2, 3]);
    set(&mut state, 9_000, 10_000);
    round(&mut leases, 9_000, &state, &[1, 2, 3]);
    set(&mut state, 1_000, 2_000);
    round(&mut leases, 9_500, &state, &[1, 2, 3]);
    assert!(!leases.are_older_over(Millis(19_499), &state));
    assert!(leases.are_older_over(Millis(19_500), &state));
}

/// The settled epoch never regresses: expired leases from previous leaders stay expired.
#[test]
fn a_longer_down_time_does_not_unsettle_epochs() {
    let mut state = cluster(3);
    let mut leases = leases(&state, &[1, 2, 3]);
    round(&mut leases, 3_000, &state, &[1, 2, 3]);
    assert_eq!(leases.settled(Millis(3_000), &state), state.epoch());
    set(&mut state, 60_000, 90_000);
    round(&mut leases, 3_500, &state, &[1, 2, 3]);
    assert_eq!(leases.settled(Millis(3_500), &state), state.epoch());
    // Later epochs wait for the longer timeout.
    let before = state.epoch();
    state.apply(&status(3, MemberStatus::Leaving)).unwrap();
    round(&mut leases, 4_000, &state, &[1, 2]);
    assert_eq!(leases.settled(Millis(93_499), &state), before);
    assert_eq!(leases.settled(Millis(93_500), &state), state.epoch());
}

#[test]
fn unset_timing_uses_the_defaults() {
    assert_eq!(cluster(1).timing(), Timing::default());
}
