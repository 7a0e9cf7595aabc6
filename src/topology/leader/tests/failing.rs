//! Tests that a removal never fails over a member that may hold a lease.

use super::*;
use crate::topology::commands::Resume;
use crate::topology::fixtures::named;

/// Sets up five members. Member 5 was failed over, has restarted without making Raft contact, and is being removed.
/// Also returns the removal's pending leadership check.
fn removal_of_one_that_comes_back() -> (Desk, Question) {
    let mut desk = Desk::of(5);
    desk.renew(&[1, 2, 3, 4, 5]);
    desk.silence(5);
    desk.now = desk.now.plus(DOWN_MS);
    desk.renew(&[1, 2, 3, 4]);
    let down = desk.look();
    desk.commit(&down[0]);
    let again = Command::Resume(Resume {
        id: NodeId(5),
        node: crate::topology::commands::Joiner {
            incarnation: Incarnation(2),
            ..named("node-5")
        },
    });
    desk.state.apply(&again).unwrap();
    assert_eq!(
        desk.state.member(NodeId(5)).unwrap().status,
        MemberStatus::Joining
    );
    let asked = desk.turn(Event::Remove(Caller(90), NodeId(5)));
    let [Effect::Ask(question)] = asked[..] else {
        panic!("{asked:?}")
    };
    (desk, question)
}

/// Renews member 5's lease, with an immediately successful leadership check.
fn renew_again(desk: &mut Desk) -> Answer {
    let renewal = Renewal {
        incarnation: Incarnation(2),
        ..desk.renewal(5)
    };
    let asked = desk.turn(Event::Renew(Caller(91), renewal));
    let [Effect::Ask(question)] = asked[..] else {
        panic!("{asked:?}")
    };
    let answers = desk.confirm(question).into_iter();
    let answer = answers.filter_map(|effect| match effect {
        Effect::Answer(Caller(91), answer) => Some(answer),
        _ => None,
    });
    answer.last().expect("each renewal has an answer")
}

fn takes_it_down(effects: &[Effect]) -> bool {
    let is_fail_over = |effect: &Effect| {
        matches!(
            effect,
            Effect::Take(_, Step::Propose(Command::FailOver(fail_over))) if fail_over.id == NodeId(5)
        )
    };
    effects.iter().any(is_fail_over)
}

#[test]
fn a_member_that_a_removal_takes_down_gets_no_lease_meanwhile() {
    let (mut desk, question) = removal_of_one_that_comes_back();
    let step = desk.confirm(question);
    assert!(takes_it_down(&step), "{step:?}");
    let answer = renew_again(&mut desk);
    assert!(matches!(answer, Answer::Refused(_)), "{answer:?}");
    // The outcome is unknown, so the failover may still be applied.
    desk.end(Outcome::Unknown);
    let answer = renew_again(&mut desk);
    assert!(matches!(answer, Answer::Refused(_)), "{answer:?}");
}

#[test]
fn a_member_that_has_a_lease_is_not_taken_down_by_a_removal() {
    let (mut desk, question) = removal_of_one_that_comes_back();
    let answer = renew_again(&mut desk);
    assert!(matches!(answer, Answer::Granted(_)), "{answer:?}");
    let step = desk.confirm(question);
    assert!(!takes_it_down(&step), "{step:?}");
    assert!(!takes_it_down(&desk.look()));
    // The member stops renewing, and the removal proceeds once its lease expires.
    desk.now = desk.now.plus(DOWN_MS);
    desk.renew(&[1, 2, 3, 4]);
    let mut effects = desk.look();
    assert!(takes_it_down(&effects), "{effects:?}");
    for _ in 0..5 {
        let is_step = |effect: &Effect| matches!(effect, Effect::Take(..));
        let step = effects.iter().find(|effect| is_step(effect)).cloned();
        effects = match step {
            Some(step) => desk.commit(&step),
            None => desk.look(),
        };
        let removed = |effect: &Effect| {
            matches!(effect, Effect::Removal(Caller(90), Removal::Removed { .. }))
        };
        if effects.iter().any(removed) {
            return;
        }
    }
    panic!("not removed: {effects:?}");
}

#[test]
fn a_new_leader_takes_nobody_down_whom_the_one_before_may_have_given_a_lease() {
    let (mut desk, _) = removal_of_one_that_comes_back();
    desk.standing.leads = Some(6);
    desk.turn(Event::Changed);
    let asked = desk.turn(Event::Remove(Caller(92), NodeId(5)));
    let [Effect::Ask(question)] = asked[..] else {
        panic!("{asked:?}")
    };
    let step = desk.confirm(question);
    assert!(!takes_it_down(&step), "{step:?}");
    assert!(!takes_it_down(&desk.look()));
}
