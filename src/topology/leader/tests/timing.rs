//! Leader tests for lease timing changes.

use super::*;
use crate::topology::commands::SetTiming;

/// A leader of a version 3 cluster, which supports timing changes.
fn desk() -> Desk {
    let mut desk = Desk::of(3);
    desk.state = {
        let mut founding = crate::topology::fixtures::founding();
        founding.first.version = 3;
        let mut state = State::found(founding);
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
        state.set_quorum(desk.state.quorum().clone());
        state
    };
    desk
}

fn set(desk: &mut Desk, lease_ms: u64, down_ms: u64) {
    let command = Command::SetTiming(SetTiming {
        expected: desk.state.timing().since,
        lease_ms,
        down_ms,
    });
    desk.state.apply(&command).unwrap();
}

#[test]
fn a_shorter_down_time_is_proposed_once_the_older_leases_are_over_and_only_then() {
    let mut desk = desk();
    set(&mut desk, 4_000, 6_000);
    desk.renew(&[1, 2, 3]);
    set(&mut desk, 1_000, 2_000);
    let since = desk.state.epoch();
    desk.renew(&[1, 2, 3]);
    for _ in 0..11 {
        desk.now = desk.now.plus(500);
        desk.renew(&[1, 2, 3]);
        assert_eq!(desk.look(), []);
    }
    desk.now = desk.now.plus(500);
    desk.renew(&[1, 2, 3]);
    let steps = desk.look();
    let lower = Step::Propose(Command::LowerDown(since));
    assert_eq!(steps, [Effect::Take(5, lower)]);
    assert_eq!(desk.commit(&steps[0]), []);
    assert_eq!(desk.state.timing().down_ms, 2_000);
    assert_eq!(desk.look(), []);
}

#[test]
fn a_fail_over_comes_before_it() {
    let mut desk = desk();
    set(&mut desk, 4_000, 6_000);
    set(&mut desk, 1_000, 2_000);
    desk.renew(&[1, 2, 3]);
    desk.now = desk.now.plus(6_000);
    desk.renew(&[1, 2]);
    let steps = desk.look();
    let [Effect::Take(5, Step::Propose(Command::FailOver(_)))] = &steps[..] else {
        panic!("{steps:?}")
    };
    let next = desk.commit(&steps[0]);
    let [Effect::Take(5, Step::Propose(Command::LowerDown(_)))] = &next[..] else {
        panic!("{next:?}")
    };
}
