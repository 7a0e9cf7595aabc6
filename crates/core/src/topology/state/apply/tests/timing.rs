//! Tests of lease timing commands.

use super::*;
use crate::topology::commands::SetTiming;
use crate::topology::model::timing::Timing;

fn set(expected: u64, lease_ms: u64, down_ms: u64) -> Command {
    Command::SetTiming(SetTiming {
        expected: Epoch(expected),
        lease_ms,
        down_ms,
    })
}

/// A cluster in which version 3 is in use.
fn finalized_cluster() -> State {
    let mut state = cluster(1);
    state.version = 3;
    state
        .members
        .values_mut()
        .for_each(|member| member.version = 3);
    state
}

fn timing_values(state: &State) -> (u64, u64, Option<u64>) {
    let timing = state.timing();
    (timing.lease_ms, timing.down_ms, timing.lowers_to)
}

#[test]
fn a_lease_changes_at_once_and_a_down_time_is_lowered_by_a_second_command() {
    let mut state = finalized_cluster();
    apply_change(&mut state, &set(0, 10_000, 12_000));
    assert_eq!(timing_values(&state), (10_000, 12_000, None));
    let first = state.epoch();
    assert_eq!(state.timing().since, first);
    apply_change(&mut state, &set(first.0, 1_000, 2_000));
    assert_eq!(timing_values(&state), (1_000, 12_000, Some(2_000)));
    let second = state.epoch();
    let stale = Refusal::StaleTiming {
        expected: first,
        found: second,
    };
    assert_eq!(apply_refused(&mut state, &Command::LowerDown(first)), stale);
    apply_change(&mut state, &Command::LowerDown(second));
    assert_eq!(timing_values(&state), (1_000, 2_000, None));
    assert_eq!(state.timing().since, second);
    apply_noop(&mut state, &Command::LowerDown(second));
}

#[test]
fn timing_set_in_the_meantime_is_not_overwritten() {
    let mut state = finalized_cluster();
    apply_change(&mut state, &set(0, 10_000, 12_000));
    let found = state.epoch();
    let stale = Refusal::StaleTiming {
        expected: Epoch(0),
        found,
    };
    assert_eq!(apply_refused(&mut state, &set(0, 5_000, 6_000)), stale);
    // A stale `LowerDown` must not apply after the lease duration was raised.
    apply_change(&mut state, &set(found.0, 1_000, 2_000));
    let lower_down = Command::LowerDown(state.epoch());
    let since = state.timing().since.0;
    apply_change(&mut state, &set(since, 11_000, 12_000));
    let since = state.timing().since.0;
    apply_change(&mut state, &set(since, 1_000, 2_000));
    let refusal = apply_refused(&mut state, &lower_down);
    assert!(matches!(refusal, Refusal::StaleTiming { .. }), "{refusal}");
}

#[test]
fn identical_timing_changes_nothing() {
    let mut state = finalized_cluster();
    apply_noop(&mut state, &set(0, 2_000, 3_000));
    apply_change(&mut state, &set(0, 1_000, 2_000));
    let since = state.timing().since.0;
    apply_noop(&mut state, &set(since, 1_000, 2_000));
    apply_change(&mut state, &set(since, 2_000, 3_000));
    assert_eq!(timing_values(&state), (2_000, 3_000, None));
}

#[test]
fn invalid_timing_is_rejected_with_the_rule() {
    let mut state = finalized_cluster();
    let refusal = apply_refused(&mut state, &set(0, 70_000, 1_000)).to_string();
    for part in [
        "lease 70s is not between 1s and 60s",
        "down_after 1s is not between 2s and 120s",
        "at least lease + 3% of lease + 500ms",
    ] {
        assert!(refusal.contains(part), "{refusal}");
    }
}

#[test]
fn timing_cannot_change_before_the_cluster_is_finalized() {
    let mut state = finalized_cluster();
    state.version = 2;
    let (needs, in_use) = (3, 2);
    let refusal = apply_refused(&mut state, &set(0, 5_000, 6_000));
    assert_eq!(refusal, Refusal::NotFinalized { needs, in_use });
    assert_eq!(state.timing(), Timing::default());
}

#[test]
fn a_recovered_cluster_keeps_its_timing() {
    let mut state = finalized_cluster();
    apply_change(&mut state, &set(0, 5_000, 6_000));
    let bootstrap_node = crate::topology::commands::Joiner {
        version: 3,
        ..joiner(2)
    };
    let recovery = crate::topology::state::recover::Recovery {
        cluster: gcache_types::ids::ClusterId(9),
        latched: None,
        founder: bootstrap_node,
    };
    let new = state.recover(recovery).unwrap();
    assert_eq!(new.timing(), state.timing());
    assert_eq!(State::decode(&new.encode()), Ok(new));
}
