//! Tracks pending member removals requested by operators. Pure.
//!
//! `removal` derives each step from the state. A leadership change or crash can interrupt a removal between any two
//! steps; a retry resumes it on the next leader.

use super::TICK_MS;
use super::autopilot::Step;
use super::inputs::AutopilotInputs;
use super::interface::{Caller, Effect, Outcome, Removal};
use super::removal;
use gcache_types::ids::{Epoch, Millis, NodeId};

/// The maximum number of concurrent removals.
pub(crate) const REMOVALS_MAX: usize = 8;

/// The timeout for an entire removal. Shorter than the timeout of the operator's request.
pub(crate) const REMOVAL_MAX_MS: u64 = 8_000;

/// Pending removals, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Removals(Vec<PendingRemoval>);

#[derive(Clone, Debug)]
struct PendingRemoval {
    caller: Caller,
    member: NodeId,
    started_at: Millis,
    /// When a quorum confirmed leadership for this request. The member's liveness is observed from this time.
    confirmed: Option<Millis>,
    /// Set if the last step was not applied, so that other work runs first at the next tick.
    skips_next_tick: bool,
    /// Descriptions of the completed steps.
    completed_steps: Vec<String>,
    /// The reason why the removal is blocked.
    blocked_reason: String,
}

/// A removal step in flight.
#[derive(Clone, Debug)]
pub(super) struct RemovalStep {
    caller: Caller,
    /// `None` for the final step.
    description: Option<String>,
}

impl Removals {
    /// Starts a removal. Returns false if the concurrency limit is reached.
    pub(super) fn begin(&mut self, caller: Caller, member: NodeId, now: Millis) -> bool {
        if self.0.len() >= REMOVALS_MAX {
            return false;
        }
        self.0.push(PendingRemoval {
            caller,
            member,
            started_at: now,
            confirmed: None,
            skips_next_tick: false,
            completed_steps: Vec::new(),
            blocked_reason: "this node's leadership is not confirmed yet".into(),
        });
        true
    }

    /// Records that a quorum confirmed leadership after the request arrived.
    pub(super) fn confirmed(&mut self, caller: Caller, now: Millis) {
        if let Some(pending) = self.find(caller) {
            pending.confirmed = Some(now);
        }
    }

    /// Ends a removal whose leadership check failed.
    pub(super) fn on_check_failed(&mut self, caller: Caller, outcome: &Outcome) -> Option<Effect> {
        let pending = self.end(caller)?;
        Some(match outcome {
            Outcome::NotLeader(leader) => pending.not_leader(*leader),
            Outcome::Refused(reason) => pending.unfinished(reason),
            Outcome::Applied | Outcome::Void(_) | Outcome::Unknown => {
                pending.unfinished("no quorum has confirmed that this node is the leader")
            }
        })
    }

    /// Cancels a removal. Completed steps are not rolled back.
    pub(super) fn cancel(&mut self, caller: Caller) {
        self.end(caller);
    }

    /// Ends timed-out removals, except the one with a step in flight.
    pub(super) fn end_overdue(
        &mut self,
        now: Millis,
        in_flight: Option<&RemovalStep>,
        effects: &mut Vec<Effect>,
    ) {
        let in_flight = in_flight.map(|step| step.caller);
        self.0.retain(|pending| {
            let is_overdue = now.since(pending.started_at) >= REMOVAL_MAX_MS;
            let should_end = is_overdue && in_flight != Some(pending.caller);
            if should_end {
                effects.push(pending.unfinished(&pending.blocked_reason));
            }
            !should_end
        });
    }

    /// Returns the next removal step, if any. For each removal, `inputs.led_ticks` is replaced by the time since its
    /// leadership check.
    pub(super) fn next(
        &mut self,
        inputs: &AutopilotInputs<'_>,
        effects: &mut Vec<Effect>,
    ) -> Option<(Step, RemovalStep)> {
        let now = inputs.noted.now;
        let mut index = 0;
        while let Some(pending) = self.0.get_mut(index) {
            index += 1;
            let skips_next_tick = std::mem::take(&mut pending.skips_next_tick);
            let Some(confirmed_at) = pending.confirmed.filter(|_| !skips_next_tick) else {
                continue;
            };
            let inputs = AutopilotInputs {
                led_ticks: now.since(confirmed_at) / TICK_MS,
                ..*inputs
            };
            let caller = pending.caller;
            let step = |description| RemovalStep {
                caller,
                description,
            };
            let result = match removal::next(&inputs, pending.member) {
                removal::Step::Propose(command, description) => {
                    return Some((Step::Propose(command), step(Some(description))));
                }
                removal::Step::ChangeQuorum(change, description) => {
                    return Some((Step::ChangeQuorum(change), step(Some(description))));
                }
                removal::Step::Remove(command) => {
                    return Some((Step::Propose(command), step(None)));
                }
                removal::Step::Wait(reason) => {
                    pending.blocked_reason = reason;
                    continue;
                }
                removal::Step::AlreadyRemoved => pending.removed(true, inputs.state.epoch()),
                removal::Step::Refuse(reason) => Removal::Refused(reason),
            };
            index -= 1;
            effects.push(Effect::Removal(caller, result));
            self.0.remove(index);
        }
        None
    }

    /// Defers a step and records the reason. Other work runs first at the next tick.
    pub(super) fn defer(&mut self, step: &RemovalStep, reason: String) {
        if let Some(pending) = self.find(step.caller) {
            pending.blocked_reason = reason;
            pending.skips_next_tick = true;
        }
    }

    /// Records the outcome of a step.
    pub(super) fn on_step_completed(
        &mut self,
        step: RemovalStep,
        outcome: &Outcome,
        epoch: Epoch,
    ) -> Option<Effect> {
        let pending = self.find(step.caller)?;
        let end = match (outcome, step.description) {
            (Outcome::Applied, Some(description)) => {
                pending.completed_steps.push(description);
                return None;
            }
            (Outcome::Applied, None) => Effect::Removal(step.caller, pending.removed(false, epoch)),
            // The state changed after the step was planned, or is about to change.
            (Outcome::Void(refusal), _) => {
                pending.blocked_reason = refusal.to_string();
                pending.skips_next_tick = true;
                return None;
            }
            (Outcome::Refused(reason), _) => {
                pending.blocked_reason = (*reason).into();
                pending.skips_next_tick = true;
                return None;
            }
            (Outcome::NotLeader(leader), _) => pending.not_leader(*leader),
            (Outcome::Unknown, _) => pending.unfinished("a removal step was not committed in time"),
        };
        self.end(step.caller);
        Some(end)
    }

    /// Ends all removals after the loss of leadership.
    pub(super) fn on_leadership_lost(self) -> impl Iterator<Item = Effect> {
        let removals = self.0.into_iter();
        removals.map(|pending| pending.not_leader(None))
    }

    fn find(&mut self, caller: Caller) -> Option<&mut PendingRemoval> {
        self.0.iter_mut().find(|pending| pending.caller == caller)
    }

    fn end(&mut self, caller: Caller) -> Option<PendingRemoval> {
        let index = self.0.iter().position(|pending| pending.caller == caller)?;
        Some(self.0.remove(index))
    }
}

impl PendingRemoval {
    fn removed(&mut self, was_gone: bool, epoch: Epoch) -> Removal {
        Removal::Removed {
            was_gone: was_gone && self.completed_steps.is_empty(),
            done: std::mem::take(&mut self.completed_steps),
            epoch,
        }
    }

    /// Builds the response for a removal interrupted by the loss of leadership.
    fn not_leader(&self, leader: Option<NodeId>) -> Effect {
        if self.completed_steps.is_empty() {
            Effect::Removal(self.caller, Removal::Elsewhere(leader))
        } else {
            self.unfinished("this node is no longer the leader")
        }
    }

    /// Builds the response for an incomplete removal, with the cause and the completed steps.
    fn unfinished(&self, reason: &str) -> Effect {
        let completed_steps = match &self.completed_steps[..] {
            [] => "no steps completed yet".to_owned(),
            completed_steps => format!("completed so far: {}", completed_steps.join("; ")),
        };
        let message = format!("{reason}; {completed_steps}; run the command again to resume");
        Effect::Removal(self.caller, Removal::Unfinished(message))
    }
}
