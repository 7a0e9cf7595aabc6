//! Tracks pending member removals requested by operators. Pure.
//!
//! `removal` derives each step from the state. A leadership change or crash can interrupt a removal between any two
//! steps; a retry resumes it on the next leader.

use super::TICK_MS;
use super::decide::Step;
use super::event::{Caller, Effect, Outcome, Removal};
use super::facts::Facts;
use super::removal;
use crate::ids::{Epoch, Millis, NodeId};

/// The maximum number of concurrent removals.
pub const REMOVALS_MAX: usize = 8;

/// The timeout for an entire removal. Shorter than the timeout of the operator's request.
pub const REMOVAL_MAX_MS: u64 = 8_000;

/// Pending removals, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Removals(Vec<Removing>);

#[derive(Clone, Debug)]
struct Removing {
    caller: Caller,
    member: NodeId,
    began: Millis,
    /// When a quorum confirmed leadership for this request. The leader observes the member from this time.
    confirmed: Option<Millis>,
    /// Set if the last step was not applied, so that other work runs first at the next tick.
    gives_way: bool,
    /// Descriptions of the completed steps.
    done: Vec<String>,
    /// The reason why the removal is blocked.
    waits: String,
}

/// A removal step in flight.
#[derive(Clone, Debug)]
pub(super) struct Taken {
    caller: Caller,
    /// `None` for the final step.
    words: Option<String>,
}

impl Removals {
    /// Starts a removal. Returns false if the concurrency limit is reached.
    pub(super) fn begin(&mut self, caller: Caller, member: NodeId, now: Millis) -> bool {
        if self.0.len() >= REMOVALS_MAX {
            return false;
        }
        self.0.push(Removing {
            caller,
            member,
            began: now,
            confirmed: None,
            gives_way: false,
            done: Vec::new(),
            waits: "this node's leadership is not confirmed yet".into(),
        });
        true
    }

    /// Records that a quorum confirmed leadership after the request arrived.
    pub(super) fn confirmed(&mut self, caller: Caller, now: Millis) {
        if let Some(removing) = self.find(caller) {
            removing.confirmed = Some(now);
        }
    }

    /// Ends a removal whose leadership check failed.
    pub(super) fn unconfirmed(&mut self, caller: Caller, outcome: &Outcome) -> Option<Effect> {
        let removing = self.end(caller)?;
        Some(match outcome {
            Outcome::NotLeader(leader) => removing.elsewhere(*leader),
            Outcome::Refused(why) => removing.unfinished(why),
            Outcome::Applied | Outcome::Void(_) | Outcome::Unknown => {
                removing.unfinished("no quorum has confirmed that this node is the leader")
            }
        })
    }

    /// Cancels a removal. Completed steps are not rolled back.
    pub(super) fn left(&mut self, caller: Caller) {
        self.end(caller);
    }

    /// Ends timed-out removals, except the one with a step in flight.
    pub(super) fn end_overdue(
        &mut self,
        now: Millis,
        under_way: Option<&Taken>,
        effects: &mut Vec<Effect>,
    ) {
        let under_way = under_way.map(|taken| taken.caller);
        self.0.retain(|removing| {
            let is_overdue = now.since(removing.began) >= REMOVAL_MAX_MS;
            let ends = is_overdue && under_way != Some(removing.caller);
            if ends {
                effects.push(removing.unfinished(&removing.waits));
            }
            !ends
        });
    }

    /// Returns the next removal step, if any. For each removal, `facts.led_ticks` is replaced by the time since its
    /// leadership check.
    pub(super) fn next(
        &mut self,
        facts: &Facts<'_>,
        effects: &mut Vec<Effect>,
    ) -> Option<(Step, Taken)> {
        let now = facts.noted.now;
        let mut at = 0;
        while let Some(removing) = self.0.get_mut(at) {
            at += 1;
            let gives_way = std::mem::take(&mut removing.gives_way);
            let Some(since) = removing.confirmed.filter(|_| !gives_way) else {
                continue;
            };
            let facts = Facts {
                led_ticks: now.since(since) / TICK_MS,
                ..*facts
            };
            let caller = removing.caller;
            let taken = |words| Taken { caller, words };
            let end = match removal::next(&facts, removing.member) {
                removal::Step::Propose(command, words) => {
                    return Some((Step::Propose(command), taken(Some(words))));
                }
                removal::Step::ChangeQuorum(change, words) => {
                    return Some((Step::ChangeQuorum(change), taken(Some(words))));
                }
                removal::Step::Remove(command) => {
                    return Some((Step::Propose(command), taken(None)));
                }
                removal::Step::Wait(why) => {
                    removing.waits = why;
                    continue;
                }
                removal::Step::Gone => removing.removed(true, facts.state.epoch()),
                removal::Step::Refuse(why) => Removal::Refused(why),
            };
            at -= 1;
            effects.push(Effect::Removal(caller, end));
            self.0.remove(at);
        }
        None
    }

    /// Defers a step and records the reason. Other work runs first at the next tick.
    pub(super) fn waits(&mut self, taken: &Taken, why: String) {
        if let Some(removing) = self.find(taken.caller) {
            removing.waits = why;
            removing.gives_way = true;
        }
    }

    /// Records the outcome of a step.
    pub(super) fn ended(
        &mut self,
        taken: Taken,
        outcome: &Outcome,
        epoch: Epoch,
    ) -> Option<Effect> {
        let removing = self.find(taken.caller)?;
        let end = match (outcome, taken.words) {
            (Outcome::Applied, Some(words)) => {
                removing.done.push(words);
                return None;
            }
            (Outcome::Applied, None) => {
                Effect::Removal(taken.caller, removing.removed(false, epoch))
            }
            // The state changed after the step was planned, or is about to change.
            (Outcome::Void(refusal), _) => {
                removing.waits = refusal.to_string();
                removing.gives_way = true;
                return None;
            }
            (Outcome::Refused(why), _) => {
                removing.waits = (*why).into();
                removing.gives_way = true;
                return None;
            }
            (Outcome::NotLeader(leader), _) => removing.elsewhere(*leader),
            (Outcome::Unknown, _) => {
                removing.unfinished("a removal step was not committed in time")
            }
        };
        self.end(taken.caller);
        Some(end)
    }

    /// Ends all removals after the loss of leadership.
    pub(super) fn deposed(self) -> impl Iterator<Item = Effect> {
        let removals = self.0.into_iter();
        removals.map(|removing| removing.elsewhere(None))
    }

    fn find(&mut self, caller: Caller) -> Option<&mut Removing> {
        self.0.iter_mut().find(|removing| removing.caller == caller)
    }

    fn end(&mut self, caller: Caller) -> Option<Removing> {
        let at = self
            .0
            .iter()
            .position(|removing| removing.caller == caller)?;
        Some(self.0.remove(at))
    }
}

impl Removing {
    fn removed(&mut self, was_gone: bool, epoch: Epoch) -> Removal {
        Removal::Removed {
            was_gone: was_gone && self.done.is_empty(),
            done: std::mem::take(&mut self.done),
            epoch,
        }
    }

    /// Builds the response for a removal interrupted by the loss of leadership.
    fn elsewhere(&self, leader: Option<NodeId>) -> Effect {
        match self.done.is_empty() {
            true => Effect::Removal(self.caller, Removal::Elsewhere(leader)),
            false => self.unfinished("this node is no longer the leader"),
        }
    }

    /// Builds the response for an incomplete removal, with the cause and the completed steps.
    fn unfinished(&self, why: &str) -> Effect {
        let done = match &self.done[..] {
            [] => "no steps completed yet".to_owned(),
            done => format!("completed so far: {}", done.join("; ")),
        };
        let text = format!("{why}; {done}; run the command again to resume");
        Effect::Removal(self.caller, Removal::Unfinished(text))
    }
}
