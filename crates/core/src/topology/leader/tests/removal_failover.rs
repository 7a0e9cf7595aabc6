//! Tests that a removal never fails over a member that may hold a lease.

use super::*;
use crate::topology::commands::Resume;
use crate::topology::fixtures::named;

/// Sets up five members. Member 5 was failed over, has restarted without making Raft contact, and is being removed.
/// Also returns the removal's pending leadership check.
fn removal_of_restarted_member() -> (Harness, LeadershipCheck) {
    let mut harness = Harness::new(5);
    harness.renew(&[1, 2, 3, 4, 5]);
    harness.disconnect(5);
    harness.now = harness.now.plus(DOWN_MS);
    harness.renew(&[1, 2, 3, 4]);
    let down = harness.tick();
    harness.commit(&down[0]);
    let resume = Command::Resume(Resume {
        id: NodeId(5),
        node: crate::topology::commands::Joiner {
            incarnation: Incarnation(2),
            ..named("node-5")
        },
    });
    harness.state.apply(&resume).unwrap();
    assert_eq!(
        harness.state.member(NodeId(5)).unwrap().status,
        MemberStatus::Joining
    );
    let effects = harness.turn(Event::Remove(Caller(90), NodeId(5)));
    let [Effect::Ask(check)] = effects[..] else {
        panic!("{effects:?}")
    };
    (harness, check)
}

/// Renews member 5's lease, with an immediately successful leadership check.
fn renew_restarted_member(harness: &mut Harness) -> RenewalResponse {
    let renewal = Renewal {
        incarnation: Incarnation(2),
        ..harness.renewal(5)
    };
    let effects = harness.turn(Event::Renew(Caller(91), renewal));
    let [Effect::Ask(check)] = effects[..] else {
        panic!("{effects:?}")
    };
    let responses = harness.confirm(check).into_iter();
    let mut response = responses.filter_map(|effect| match effect {
        Effect::Answer(Caller(91), response) => Some(response),
        _ => None,
    });
    response.next_back().expect("each renewal gets a response")
}

fn has_failover(effects: &[Effect]) -> bool {
    let is_fail_over = |effect: &Effect| {
        matches!(
            effect,
            Effect::Take(_, Step::Propose(Command::FailOver(fail_over))) if fail_over.id == NodeId(5)
        )
    };
    effects.iter().any(is_fail_over)
}

#[test]
fn a_member_gets_no_lease_while_a_removal_fails_it_over() {
    let (mut harness, check) = removal_of_restarted_member();
    let step = harness.confirm(check);
    assert!(has_failover(&step), "{step:?}");
    let response = renew_restarted_member(&mut harness);
    assert!(
        matches!(response, RenewalResponse::Refused(_)),
        "{response:?}"
    );
    // The outcome is unknown, so the failover may still be applied.
    harness.end(Outcome::Unknown);
    let response = renew_restarted_member(&mut harness);
    assert!(
        matches!(response, RenewalResponse::Refused(_)),
        "{response:?}"
    );
}

#[test]
fn a_removal_does_not_fail_over_a_member_with_a_lease() {
    let (mut harness, check) = removal_of_restarted_member();
    let response = renew_restarted_member(&mut harness);
    assert!(
        matches!(response, RenewalResponse::Granted(_)),
        "{response:?}"
    );
    let step = harness.confirm(check);
    assert!(!has_failover(&step), "{step:?}");
    assert!(!has_failover(&harness.tick()));
    // The member stops renewing, and the removal proceeds once its lease expires.
    harness.now = harness.now.plus(DOWN_MS);
    harness.renew(&[1, 2, 3, 4]);
    let mut effects = harness.tick();
    assert!(has_failover(&effects), "{effects:?}");
    for _ in 0..5 {
        let is_step = |effect: &Effect| matches!(effect, Effect::Take(..));
        let step = effects.iter().find(|effect| is_step(effect)).cloned();
        effects = match step {
            Some(step) => harness.commit(&step),
            None => harness.tick(),
        };
        let is_removed = |effect: &Effect| {
            matches!(effect, Effect::Removal(Caller(90), Removal::Removed { .. }))
        };
        if effects.iter().any(is_removed) {
            return;
        }
    }
    panic!("not removed: {effects:?}");
}

#[test]
fn a_new_leader_fails_over_no_member_that_may_hold_a_lease_from_its_predecessor() {
    let (mut harness, _) = removal_of_restarted_member();
    harness.standing.leads = Some(6);
    harness.turn(Event::Changed);
    let effects = harness.turn(Event::Remove(Caller(92), NodeId(5)));
    let [Effect::Ask(check)] = effects[..] else {
        panic!("{effects:?}")
    };
    let step = harness.confirm(check);
    assert!(!has_failover(&step), "{step:?}");
    assert!(!has_failover(&harness.tick()));
}
