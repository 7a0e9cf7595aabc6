//! The leader state machine: leases, failure detection, partition moves, copies, voters and member removal. Pure.
//!
//! Like the Raft driver, [`Leader::turn`] deterministically maps an event and a time to a list of effects. A real node
//! and the simulators in tests/sim drive the same code.
//!
//! - `interface`: settings, events and effects.
//! - `injected_bug`: injected bugs for simulations.
//! - `term`: per-term state.
//! - `autopilot`: chooses the next step using `inputs`, `voters` and `removal`.
//! - `reader`: assignment of the change reader and its spare.
//! - `slow_member`: draining of a member that is starved of CPU.
//! - `pending_removals`: removals requested by operators.
//! - `successor`: the target of the leadership transfer at shutdown.
//!
//! Running the production logic in a simulation is modeled on Neon's safekeepers.

pub mod autopilot;
pub mod injected_bug;
mod inputs;
pub mod interface;
mod pending_removals;
mod reader;
mod removal;
mod slow_member;
mod successor;
mod term;
mod voters;

pub use self::interface::{Caller, Effect, Event, EventContext, RaftStatus, Settings};
use self::interface::{CheckPurpose, LeadershipCheck, Outcome, Removal, RenewalResponse, Settled};
pub use self::slow_member::LoadReport;
pub use self::successor::heir;
use self::term::Term;
pub(crate) use self::voters::may_give_vote;
use crate::topology::lease::Renewal;
use gcache_types::ids::{Millis, NodeId};

/// The duration of a Raft tick, the unit of time since last contact.
pub const TICK_MS: u64 = 100;

/// A node's leader state machine. Active only while the node is the Raft leader.
#[derive(Debug)]
pub struct Leader {
    me: NodeId,
    settings: Settings,
    term: Option<Term>,
}

impl Leader {
    /// Creates an inactive state machine for member `me`.
    #[must_use]
    pub fn new(me: NodeId, settings: Settings) -> Self {
        Self {
            me,
            settings,
            term: None,
        }
    }

    /// Handles one event, and returns the effects to execute in order.
    #[must_use]
    pub fn turn(&mut self, context: &EventContext<'_>, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.sync_term(context, &mut effects);
        let Some(term) = &mut self.term else {
            effects.extend(not_leader_response(event));
            return effects;
        };
        let EventContext { now, state, .. } = *context;
        let mut should_plan = false;
        match event {
            Event::Changed => {}
            Event::Look(unlisted) => {
                term.set_unlisted(unlisted);
                term.end_overdue_removals(now, &mut effects);
                should_plan = true;
            }
            Event::Renew(caller, renewal) => term.arrived((caller, renewal), state, &mut effects),
            Event::Remove(caller, member) => {
                if term.removals.begin(caller, member, now) {
                    let about = CheckPurpose::Removal(caller);
                    let term = term.number;
                    effects.push(Effect::Ask(LeadershipCheck { term, about }));
                } else {
                    let reason = "too many member removals are in progress";
                    let result = Removal::Unfinished(reason.into());
                    effects.push(Effect::Removal(caller, result));
                }
            }
            // Ignore results from other terms.
            Event::Answered { question, .. } if question.term != term.number => {}
            Event::Ended { term: other, .. } if other != term.number => {}
            Event::Left(caller) => term.removals.cancel(caller),
            Event::Answered { question, outcome } => match question.about {
                CheckPurpose::Renewals(round) => {
                    let round = (round, outcome == Outcome::Applied);
                    term.on_round_completed(round, (now, state), &self.settings, &mut effects);
                    let settled = term.settled(now, state, &self.settings);
                    effects.push(Effect::Publish(settled));
                }
                CheckPurpose::Removal(caller) if outcome == Outcome::Applied => {
                    term.removals.confirmed(caller, now);
                    should_plan = true;
                }
                CheckPurpose::Removal(caller) => {
                    effects.extend(term.removals.on_check_failed(caller, &outcome));
                }
            },
            Event::Ended { outcome, .. } => {
                // An immediate retry of a refused step would fail again, so wait for the next tick.
                should_plan = outcome == Outcome::Applied;
                term.on_step_completed(outcome, (now, state), &mut effects);
            }
        }
        if let Some(round) = term.begin_round() {
            let (term, about) = (term.number, CheckPurpose::Renewals(round));
            effects.push(Effect::Ask(LeadershipCheck { term, about }));
        }
        if should_plan {
            let settled = term.settled(now, state, &self.settings);
            effects.push(Effect::Publish(settled));
            if let Some(step) = term.next(self.me, context, &self.settings, &mut effects) {
                effects.push(Effect::Take(term.number, step));
            }
        }
        effects
    }

    /// Records the load that a member has reported with `renewal`. Ignored unless this node is the leader.
    pub fn record_load(&mut self, renewal: &Renewal, report: LoadReport, now: Millis) {
        if let Some(term) = &mut self.term {
            term.slow_members
                .record(renewal.member, renewal.incarnation, report, now);
        }
    }

    /// The member that this leader keeps without partitions because it is slow.
    pub fn drained_member(&self) -> Option<NodeId> {
        self.term.as_ref()?.slow_members.drained()
    }

    /// Starts or ends a term to match the Raft status.
    fn sync_term(&mut self, context: &EventContext<'_>, effects: &mut Vec<Effect>) {
        let leader_term = context.standing.leads;
        if leader_term == self.term.as_ref().map(|term| term.number) {
            return;
        }
        if let Some(term) = self.term.take() {
            term.end(effects);
        }
        self.term = leader_term.map(|number| Term::new(number, context.now));
        let settled = match &mut self.term {
            Some(term) => term.settled(context.now, context.state, &self.settings),
            None => Settled::default(),
        };
        effects.push(Effect::Publish(settled));
    }
}

/// Returns the response to a request on a node that is not the leader.
fn not_leader_response(event: Event) -> Option<Effect> {
    match event {
        Event::Renew(caller, _) => Some(Effect::Answer(caller, RenewalResponse::NotLeader)),
        Event::Remove(caller, _) => Some(Effect::Removal(caller, Removal::Elsewhere(None))),
        Event::Changed
        | Event::Look(_)
        | Event::Left(_)
        | Event::Answered { .. }
        | Event::Ended { .. } => None,
    }
}

#[cfg(test)]
mod tests;
