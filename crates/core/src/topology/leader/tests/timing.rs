//! Leader tests for lease timing changes.

use super::*;
use crate::topology::commands::SetTiming;

/// A leader of a version 3 cluster, which supports timing changes.
fn harness() -> Harness {
    let mut harness = Harness::new(3);
    harness.state = {
        let mut params = crate::topology::fixtures::founding();
        params.first.version = 3;
        let mut state = State::found(params);
        for n in 2..=3 {
            let joiner = crate::topology::commands::Joiner {
                version: 3,
                ..crate::topology::fixtures::joiner(n)
            };
            state.apply(&Command::Join(joiner)).unwrap();
            let up = crate::topology::fixtures::status(n, MemberStatus::Up);
            state.apply(&up).unwrap();
        }
        if let Some(plan) = state.plan_assign() {
            state.apply(&plan).unwrap();
        }
        state.set_quorum(harness.state.quorum().clone());
        state
    };
    harness
}

fn set(harness: &mut Harness, lease_ms: u64, down_ms: u64) {
    let command = Command::SetTiming(SetTiming {
        expected: harness.state.timing().since,
        lease_ms,
        down_ms,
    });
    harness.state.apply(&command).unwrap();
}

#[test]
fn a_shorter_down_time_is_proposed_only_after_older_leases_expire() {
    let mut harness = harness();
    set(&mut harness, 4_000, 6_000);
    harness.renew(&[1, 2, 3]);
    set(&mut harness, 1_000, 2_000);
    let since = harness.state.epoch();
    harness.renew(&[1, 2, 3]);
    for _ in 0..11 {
        harness.now = harness.now.plus(500);
        harness.renew(&[1, 2, 3]);
        assert_eq!(harness.tick(), []);
    }
    harness.now = harness.now.plus(500);
    harness.renew(&[1, 2, 3]);
    let steps = harness.tick();
    let lower = Step::Propose(Command::LowerDown(since));
    assert_eq!(steps, [Effect::Take(5, lower)]);
    assert_eq!(harness.commit(&steps[0]), []);
    assert_eq!(harness.state.timing().down_ms, 2_000);
    assert_eq!(harness.tick(), []);
}

#[test]
fn a_failover_precedes_lowering_the_down_time() {
    let mut harness = harness();
    set(&mut harness, 4_000, 6_000);
    set(&mut harness, 1_000, 2_000);
    harness.renew(&[1, 2, 3]);
    harness.now = harness.now.plus(6_000);
    harness.renew(&[1, 2]);
    let steps = harness.tick();
    let [Effect::Take(5, Step::Propose(Command::FailOver(_)))] = &steps[..] else {
        panic!("{steps:?}")
    };
    let next = harness.commit(&steps[0]);
    let [Effect::Take(5, Step::Propose(Command::LowerDown(_)))] = &next[..] else {
        panic!("{next:?}")
    };
}
