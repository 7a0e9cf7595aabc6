//! Tests that drive the leader state machine with events and check its effects.

mod load_simulation;
mod removal_failover;
mod slow_member;
mod timing;

use super::autopilot::Step;
use super::pending_removals::{REMOVAL_MAX_MS, REMOVALS_MAX};
use super::*;
use crate::topology::commands::{Command, Joiner};
use crate::topology::connections::Connections;
use crate::topology::fixtures::{cluster, joiner, status};
use crate::topology::lease::Renewal;
use crate::topology::model::member::MemberStatus;
use crate::topology::model::quorum::{Progress, Quorum};
use crate::topology::model::timing::DOWN_MS;
use crate::topology::moves::MoveReport;
use crate::topology::state::State;
use gcache_types::ids::{Epoch, Incarnation, Millis};

/// A leader with its context: member 1 of a cluster in which all members vote.
struct Harness {
    leader: Leader,
    now: Millis,
    state: State,
    standing: RaftStatus,
    callers: u64,
}

impl Harness {
    /// A leader in term 5, with all members responsive.
    fn new(members: u64) -> Self {
        let mut state = cluster(members);
        state.set_quorum(Quorum {
            voters: (1..=members).map(NodeId).collect(),
            ..Quorum::default()
        });
        let progress = (2..=members).map(|id| Progress {
            node: NodeId(id),
            matched: 9,
            is_replicating: true,
            silent_ticks: Some(1),
        });
        let voters = usize::try_from(members).unwrap();
        Self {
            leader: Leader::new(NodeId(1), Settings::new(voters, true)),
            now: Millis(50_000),
            standing: RaftStatus {
                leads: Some(5),
                commit: 9,
                applied: 9,
                progress: progress.collect(),
            },
            state,
            callers: 0,
        }
    }

    fn turn(&mut self, event: Event) -> Vec<Effect> {
        let context = EventContext {
            now: self.now,
            state: &self.state,
            standing: &self.standing,
        };
        let effects = self.leader.turn(&context, event);
        let is_action = |effect: &Effect| !matches!(effect, Effect::Publish(_) | Effect::Report(_));
        effects.into_iter().filter(is_action).collect()
    }

    fn tick(&mut self) -> Vec<Effect> {
        self.turn(Event::Look([].into()))
    }

    fn caller(&mut self) -> Caller {
        self.callers += 1;
        Caller(self.callers)
    }

    fn renewal(&self, member: u64) -> Renewal {
        Renewal {
            moves: MoveReport::default(),
            connections: Connections::default(),
            member: NodeId(member),
            incarnation: Incarnation(1),
            sent_at: self.now,
            epoch: self.state.epoch(),
        }
    }

    /// Renews the leases of `members`, with immediately successful leadership checks.
    fn renew(&mut self, members: &[u64]) -> Vec<Effect> {
        let mut checks = Vec::new();
        for member in members {
            let (caller, renewal) = (self.caller(), self.renewal(*member));
            checks.extend(self.turn(Event::Renew(caller, renewal)));
        }
        let mut responses = Vec::new();
        while let Some(Effect::Ask(check)) = checks.pop() {
            for effect in self.confirm(check) {
                match effect {
                    Effect::Ask(_) => checks.push(effect),
                    response => responses.push(response),
                }
            }
        }
        responses
    }

    fn confirm(&mut self, check: LeadershipCheck) -> Vec<Effect> {
        self.turn(Event::Answered {
            question: check,
            outcome: Outcome::Applied,
        })
    }

    fn end(&mut self, outcome: Outcome) -> Vec<Effect> {
        self.turn(Event::Ended { term: 5, outcome })
    }

    /// Makes member `id` unresponsive in Raft.
    fn disconnect(&mut self, id: u64) {
        for peer in &mut self.standing.progress {
            if peer.node == NodeId(id) {
                peer.silent_ticks = Some(500);
            }
        }
    }

    /// Applies a step as Raft would, and reports the outcome to the leader.
    fn commit(&mut self, effect: &Effect) -> Vec<Effect> {
        let Effect::Take(_, step) = effect else {
            panic!("{effect:?} is not a step")
        };
        match step {
            Step::Propose(command) => drop(self.state.apply(command).unwrap()),
            Step::ChangeQuorum(change) => {
                let voters = self.state.quorum().voters_after(change);
                self.state.set_quorum(Quorum {
                    voters,
                    ..Quorum::default()
                });
            }
            Step::HandOver(_) => {}
        }
        self.end(Outcome::Applied)
    }
}

#[test]
fn renewals_are_granted_once_a_quorum_has_confirmed_the_leadership() {
    let mut harness = Harness::new(3);
    let renewal = harness.renewal(2);
    let effects = harness.turn(Event::Renew(Caller(1), renewal));
    let [Effect::Ask(check)] = effects[..] else {
        panic!("{effects:?}")
    };
    // Another renewal waits for the next round.
    let later = harness.renewal(3);
    assert_eq!(harness.turn(Event::Renew(Caller(2), later)), []);
    let confirmed = harness.confirm(check);
    let [
        Effect::Answer(Caller(1), RenewalResponse::Granted(grant)),
        Effect::Ask(next),
    ] = confirmed[..]
    else {
        panic!("{confirmed:?}")
    };
    assert_eq!(
        (grant.renewal, grant.epoch),
        (renewal, harness.state.epoch())
    );
    let failed_round = harness.turn(Event::Answered {
        question: next,
        outcome: Outcome::Unknown,
    });
    assert_eq!(
        failed_round,
        [Effect::Answer(Caller(2), RenewalResponse::NotLeader)]
    );
}

#[test]
fn every_caller_gets_a_response_when_the_term_ends() {
    let mut harness = Harness::new(3);
    let renewal = harness.renewal(2);
    let effects = harness.turn(Event::Renew(Caller(1), renewal));
    assert!(matches!(effects[..], [Effect::Ask(_)]));
    let _check = harness.turn(Event::Remove(Caller(2), NodeId(3)));
    harness.standing.leads = Some(6);
    let final_effects = harness.turn(Event::Changed);
    let expected = [
        Effect::Answer(Caller(1), RenewalResponse::NotLeader),
        Effect::Removal(Caller(2), Removal::Elsewhere(None)),
    ];
    assert_eq!(final_effects, expected);
    // A leadership check from term 5 is ignored in term 6.
    let [Effect::Ask(check)] = effects[..] else {
        panic!("{effects:?}")
    };
    assert_eq!(harness.confirm(check), []);
    harness.standing.leads = None;
    let renewal = harness.renewal(2);
    let refused = harness.turn(Event::Renew(Caller(3), renewal));
    assert_eq!(
        refused,
        [Effect::Answer(Caller(3), RenewalResponse::NotLeader)]
    );
    let refused = harness.turn(Event::Remove(Caller(4), NodeId(2)));
    let not_leader = Removal::Elsewhere(None);
    assert_eq!(refused, [Effect::Removal(Caller(4), not_leader)]);
}

#[test]
fn a_silent_member_is_failed_over_and_each_step_waits_for_the_previous_one() {
    let mut harness = Harness::new(3);
    let granted = harness.renew(&[1, 2, 3]);
    assert_eq!(granted.len(), 3, "{granted:?}");
    harness.now = harness.now.plus(DOWN_MS);
    harness.renew(&[1, 2]);
    let steps = harness.tick();
    let [Effect::Take(5, Step::Propose(Command::FailOver(fail_over)))] = &steps[..] else {
        panic!("{steps:?}")
    };
    assert_eq!(fail_over.id, NodeId(3));
    assert_eq!(harness.tick(), [], "a step is in flight");
    assert_eq!(
        harness.turn(Event::Ended {
            term: 4,
            outcome: Outcome::Unknown
        }),
        [],
        "the step of another term"
    );
    // A grant would race with the failover.
    let refused = harness.renew(&[3]);
    assert!(
        matches!(
            refused[..],
            [Effect::Answer(_, RenewalResponse::Refused(_))]
        ),
        "{refused:?}"
    );
    assert_eq!(
        harness.end(Outcome::Refused("full")),
        [],
        "no immediate retry"
    );
    let retry = harness.tick();
    assert_eq!(retry, steps);
    harness.commit(&retry[0]);
    assert!(!harness.state.is_up(NodeId(3)));
}

/// Member 4 fails. Member 5 has entered the ring `entered_ms` before the failover, and already owns partitions.
fn rebalances_at_once(leaves_on_term: bool, entered_ms: u64, is_other_silent: bool) -> bool {
    let mut harness = Harness::new(3);
    let failing = Joiner {
        leaves_on_term,
        ..joiner(4)
    };
    let commands = [Command::Join(failing), status(4, MemberStatus::Up)];
    for command in commands.iter().chain(&[Command::Join(joiner(5))]) {
        harness.state.apply(command).unwrap();
    }
    harness.state.set_quorum(Quorum {
        learners: [4, 5].map(NodeId).into(),
        ..harness.state.quorum().clone()
    });
    let progress = [4, 5].map(|id| Progress {
        node: NodeId(id),
        ..harness.standing.progress[0]
    });
    harness.standing.progress.extend(progress);
    let entry = harness.tick();
    harness.state.apply(&status(5, MemberStatus::Up)).unwrap();
    assert_eq!(
        entry,
        [Effect::Take(5, Step::Propose(status(5, MemberStatus::Up)))]
    );
    let assignment = harness.state.plan_assign().unwrap();
    harness.state.apply(&assignment).unwrap();
    assert_eq!(harness.end(Outcome::Applied), []);
    assert!(harness.state.table().owned_by(NodeId(5)) > 0);
    harness.now = harness.now.plus(entered_ms - DOWN_MS);
    harness.renew(&[1, 2, 3, 4, 5]);
    harness.now = harness.now.plus(DOWN_MS);
    harness.renew(&[1, 2, 3, 5]);
    let failover = harness.tick();
    if is_other_silent {
        harness.standing.progress[1].silent_ticks = Some(25);
    }
    assert_eq!(harness.commit(&failover[0]), []);
    assert!(!harness.state.is_up(NodeId(4)));
    matches!(
        harness.tick()[..],
        [Effect::Take(_, Step::Propose(Command::PrepareMoves(_)))]
    )
}

#[test]
fn only_a_replacement_of_a_member_that_cannot_restart_ends_the_rebalancing_delay() {
    assert!(rebalances_at_once(true, DOWN_MS, false));
    assert!(!rebalances_at_once(false, DOWN_MS, false), "it can restart");
    assert!(
        !rebalances_at_once(true, 2 * DOWN_MS, false),
        "no new member"
    );
    assert!(
        !rebalances_at_once(true, DOWN_MS, true),
        "another is silent"
    );
}

#[test]
fn a_failover_with_an_unknown_outcome_is_retried() {
    let mut harness = Harness::new(3);
    harness.renew(&[1, 2, 3]);
    harness.now = harness.now.plus(DOWN_MS);
    harness.renew(&[1, 2]);
    let first = harness.tick();
    assert!(matches!(first[..], [Effect::Take(5, _)]), "{first:?}");
    // The proposal timed out, and Raft later rejected it.
    harness.end(Outcome::Unknown);
    let retry = harness.tick();
    assert_eq!(retry, first);
    harness.commit(&retry[0]);
    assert!(!harness.state.is_up(NodeId(3)));
}

#[test]
fn a_removal_proceeds_once_a_quorum_has_confirmed_it() {
    let mut harness = Harness::new(5);
    harness.renew(&[1, 2, 3, 4, 5]);
    harness.disconnect(5);
    harness.now = harness.now.plus(DOWN_MS);
    harness.renew(&[1, 2, 3, 4]);
    let initial_effects = harness.turn(Event::Remove(Caller(90), NodeId(5)));
    let [Effect::Ask(check)] = initial_effects[..] else {
        panic!("{initial_effects:?}")
    };
    let down = harness.tick();
    let after = harness.commit(&down[0]);
    assert_eq!(after, [], "leadership is not confirmed yet");
    // The member is removed from the Raft configuration, and then from the member list.
    let mut effects = harness.confirm(check);
    let mut steps = 0;
    while let [step @ Effect::Take(..)] = &effects[..] {
        let step = step.clone();
        effects = harness.commit(&step);
        steps += 1;
    }
    let [
        Effect::Removal(
            Caller(90),
            Removal::Removed {
                was_gone: false,
                done,
                epoch,
            },
        ),
        rest @ ..,
    ] = &effects[..]
    else {
        panic!("{effects:?}")
    };
    assert!(
        rest.len() <= 1 && steps == 2,
        "{rest:?} after {steps} steps"
    );
    assert_eq!(done[..], ["node-5 is no longer a voter"]);
    assert_eq!(*epoch, harness.state.epoch());
    assert!(harness.state.is_tombstone(NodeId(5)));
}

#[test]
fn an_impossible_removal_reports_the_reason() {
    let mut harness = Harness::new(3);
    harness.renew(&[1, 2, 3]);
    let request_removal = |harness: &mut Harness, id| {
        let caller = harness.caller();
        let effects = harness.turn(Event::Remove(caller, NodeId(id)));
        let [Effect::Ask(check)] = effects[..] else {
            panic!("{effects:?}")
        };
        harness.confirm(check)
    };
    for (id, reason) in [(1, "node-1 is the leader"), (9, "member 9 does not exist")] {
        let result = request_removal(&mut harness, id);
        let [Effect::Removal(_, Removal::Refused(text))] = &result[..] else {
            panic!("{result:?}")
        };
        assert!(text.starts_with(reason), "{text}");
    }
    // A contact before the request does not prove that the member is still running.
    assert_eq!(request_removal(&mut harness, 2), []);
    harness.now = harness.now.plus(600);
    let result = harness.tick();
    let [Effect::Removal(_, Removal::Refused(text)), ..] = &result[..] else {
        panic!("{result:?}")
    };
    assert!(text.starts_with("node-2 is alive"), "{text}");
    // The member is unresponsive but not yet down, so the removal waits and then times out.
    harness.disconnect(3);
    assert_eq!(request_removal(&mut harness, 3), []);
    harness.now = harness.now.plus(REMOVAL_MAX_MS);
    harness.standing.progress.clear();
    let timed_out = harness.tick();
    let [Effect::Removal(_, Removal::Unfinished(text)), ..] = &timed_out[..] else {
        panic!("{timed_out:?}")
    };
    let expected = "node-3 is unresponsive but still up: it can be removed once it is marked down; \
                    no steps completed yet; run the command again to resume";
    assert_eq!(text, expected);
}

#[test]
fn a_removal_ends_when_its_caller_disconnects_and_yields_when_its_step_is_refused() {
    let mut harness = Harness::new(5);
    harness.renew(&[1, 2, 3, 4, 5]);
    harness.disconnect(5);
    harness.now = harness.now.plus(DOWN_MS);
    harness.renew(&[1, 2, 3, 4]);
    let down = harness.tick();
    harness.commit(&down[0]);
    let begin_removal = |harness: &mut Harness| {
        let caller = harness.caller();
        let effects = harness.turn(Event::Remove(caller, NodeId(5)));
        let [Effect::Ask(check)] = effects[..] else {
            panic!("{effects:?}")
        };
        (caller, check)
    };
    // A cancelled removal takes no step.
    let (caller, check) = begin_removal(&mut harness);
    assert_eq!(harness.turn(Event::Left(caller)), []);
    assert_eq!(harness.confirm(check), []);
    // After Raft rejects its step, the removal skips one tick and then retries.
    let (_, check) = begin_removal(&mut harness);
    let step = harness.confirm(check);
    assert!(matches!(step[..], [Effect::Take(..)]), "{step:?}");
    assert_eq!(harness.end(Outcome::Refused("full")), []);
    assert_eq!(harness.tick(), []);
    assert_eq!(harness.tick(), step);
    // The removal does not time out while its step is in flight.
    harness.now = harness.now.plus(REMOVAL_MAX_MS);
    assert_eq!(harness.tick(), []);
    assert_eq!(harness.end(Outcome::Refused("full")), []);
    harness.standing.progress.clear();
    let final_effects = harness.tick();
    let [Effect::Removal(_, Removal::Unfinished(text)), ..] = &final_effects[..] else {
        panic!("{final_effects:?}")
    };
    assert!(text.starts_with("full; no steps completed yet"), "{text}");
    // Another node is the leader.
    harness.standing.progress = Harness::new(5).standing.progress;
    let (caller, check) = begin_removal(&mut harness);
    let not_leader = harness.turn(Event::Answered {
        question: check,
        outcome: Outcome::NotLeader(Some(NodeId(2))),
    });
    let result = Removal::Elsewhere(Some(NodeId(2)));
    assert_eq!(not_leader, [Effect::Removal(caller, result)]);
}

#[test]
fn removals_beyond_the_limit_are_not_started() {
    let mut harness = Harness::new(3);
    for _ in 0..REMOVALS_MAX {
        let caller = harness.caller();
        let effects = harness.turn(Event::Remove(caller, NodeId(3)));
        assert!(matches!(effects[..], [Effect::Ask(_)]), "{effects:?}");
    }
    let refused = harness.turn(Event::Remove(Caller(99), NodeId(3)));
    assert!(
        matches!(
            refused[..],
            [Effect::Removal(Caller(99), Removal::Unfinished(_))]
        ),
        "{refused:?}"
    );
}

#[test]
fn an_epoch_is_covered_once_it_is_settled_and_all_members_act() {
    let settled = |epoch, all_act| Settled {
        epoch,
        all_act,
        behind: Vec::new(),
    };
    // (settled epoch, `all_act`, whether epoch 7 is covered)
    let table = [
        (None, true, false),
        (Some(6), true, false),
        (Some(7), false, false),
        (Some(7), true, true),
        (Some(8), true, true),
    ];
    for (epoch, all_act, covers) in table {
        let settled = settled(epoch.map(Epoch), all_act);
        assert_eq!(settled.covers(Epoch(7)), covers, "{settled:?}");
    }
}
