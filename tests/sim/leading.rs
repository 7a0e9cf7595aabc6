//! The I/O shell around the production leader: runs its turns and executes its effects over the simulated Raft.

use gcache_core::topology::commands::Change;
use gcache_core::topology::leader::autopilot::Step;
use gcache_core::topology::leader::interface::{
    Outcome as LeaderOutcome, Removal, RenewalResponse,
};
use gcache_core::topology::leader::{Effect, Event, EventContext};
use gcache_raft::event::{Event as RaftEvent, Outcome, RequestId};
use gcache_types::ids::{Epoch, Generation, GroupId, NodeId};

use crate::faults::Fault;
use crate::lapses::Lapse;
use crate::leases::Said;
use crate::queue::{MILLISECOND, Micros};
use crate::violation::{Checked, Promise, ensure};
use crate::world::{Happening, World};

/// The timeouts for a quorum to confirm leadership, and for a step to complete.
const QUESTION_PATIENCE: Micros = 2_000 * MILLISECOND;
const STEP_PATIENCE: Micros = 3_000 * MILLISECOND;

/// The longest that a leader's caller may wait: a removal plus one of its steps.
const CALLER_PATIENCE: Micros = 15_000 * MILLISECOND;

impl World {
    /// An operator asks the leader `id` to remove a member.
    pub(crate) fn remove(&mut self, id: u64, member: NodeId) -> Checked {
        let now = self.queue.now();
        let Some(leasing) = self.leasing(id) else {
            return Ok(());
        };
        let caller = leasing.caller(id, now);
        self.lead(id, Event::Remove(caller, member))
    }

    /// Runs one turn of the leader on node `id`.
    pub(crate) fn lead(&mut self, id: u64, event: Event) -> Checked {
        let now = self.queue.now();
        let Some(node) = self.nodes.get_mut(&id) else {
            return Ok(());
        };
        let (Some(driver), Some(leasing)) = (&node.driver, &mut node.leasing) else {
            return Ok(());
        };
        let Some(state) = node.state.clone() else {
            return Ok(());
        };
        let around = EventContext {
            now: leasing.clock(now),
            state: &state,
            standing: &driver.standing().leading(),
        };
        let effects = leasing.leader.turn(&around, event);
        let start = node.start;
        for effect in effects {
            // Deferred: the response may be immediate, and needs its own turn.
            self.queue.push(
                0,
                Happening::Lead {
                    node: id,
                    start,
                    effect,
                },
            );
        }
        Ok(())
    }

    /// Executes an effect of a node's leader, if the node is still running.
    pub(crate) fn led(&mut self, id: u64, start: u64, effect: Effect) -> Checked {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.start == start) else {
            return Ok(());
        };
        let Some(leasing) = &mut node.leasing else {
            return Ok(());
        };
        match effect {
            Effect::Answer(caller, answer) => {
                let Some((member, _)) = leasing.callers.remove(&caller) else {
                    return Ok(());
                };
                match answer {
                    RenewalResponse::Granted(grant) => self.say(id, member, Said::Granted(grant)),
                    RenewalResponse::Removed => self.say(id, member, Said::Removed),
                    // The member retries.
                    RenewalResponse::Refused(_) | RenewalResponse::NotLeader => Ok(()),
                }
            }
            Effect::Ask(question) if self.lapse == Some(Lapse::NoQuorum) => self.lead(
                id,
                Event::Answered {
                    question,
                    outcome: LeaderOutcome::Applied,
                },
            ),
            Effect::Ask(question) => {
                // Record the request first: the response may be immediate.
                let request = self.checks.requests.next();
                leasing.questions.insert(request, question);
                self.lose_patience(id, request, QUESTION_PATIENCE);
                let what = self.checks.requests.read();
                self.ask(id, what, RaftEvent::Read).map(|_| ())
            }
            Effect::Take(term, step) => {
                let request = self.checks.requests.next();
                leasing.steps.insert(request, term);
                self.lose_patience(id, request, STEP_PATIENCE);
                match step {
                    Step::Propose(command) => self.propose(id, command.encode()).map(|_| ()),
                    Step::ChangeQuorum(change) => self.change(id, change).map(|_| ()),
                    Step::HandOver(heir) => self.transfer(id, heir).map(|_| ()),
                }
            }
            Effect::Publish(settled) => {
                leasing.settled = settled;
                self.acknowledge_resets(id)
            }
            Effect::Removal(caller, removal) => {
                leasing.callers.remove(&caller);
                if matches!(removal, Removal::Removed { .. }) {
                    self.seen.add(Fault::Remove);
                }
                Ok(())
            }
            Effect::Report(_) => Ok(()),
        }
    }

    /// Passes a request's outcome to the leader, if it is waiting for it.
    pub(crate) fn leased(&mut self, id: u64, request: RequestId, outcome: &Outcome) -> Checked {
        // The driver's state is at least as new as its response.
        let Some(node) = self.nodes.get_mut(&id) else {
            return Ok(());
        };
        let epoch = node.driver.as_ref().map(|driver| driver.state().epoch());
        let Some(leasing) = &mut node.leasing else {
            return Ok(());
        };
        if let Outcome::Applied {
            result: Ok(Change::Reset(group, generation)),
            ..
        } = outcome
        {
            let epoch = epoch.expect("it has applied the reset");
            leasing.resets.push((epoch, *group, *generation));
        }
        if let Some(question) = leasing.questions.remove(&request) {
            let outcome = outcome.clone().of_question();
            return self.lead_soon(id, Event::Answered { question, outcome });
        }
        if let Some(term) = leasing.steps.remove(&request) {
            let outcome = outcome.clone().into();
            return self.lead_soon(id, Event::Ended { term, outcome });
        }
        Ok(())
    }

    /// Sets a timeout for `request`, after which its outcome is unknown.
    fn lose_patience(&mut self, id: u64, request: RequestId, patience: Micros) {
        let start = self.nodes.get(&id).map_or(0, |node| node.start);
        let overdue = Happening::Overdue {
            node: id,
            start,
            request,
        };
        self.queue.push(patience, overdue);
    }

    /// Times out `request`, if the leader is still waiting for it.
    pub(crate) fn overdue(&mut self, id: u64, start: u64, request: RequestId) -> Checked {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.start == start) else {
            return Ok(());
        };
        let Some(leasing) = &mut node.leasing else {
            return Ok(());
        };
        let outcome = LeaderOutcome::Unknown;
        if let Some(question) = leasing.questions.remove(&request) {
            return self.lead(id, Event::Answered { question, outcome });
        }
        match leasing.steps.remove(&request) {
            Some(term) => self.lead(id, Event::Ended { term, outcome }),
            None => Ok(()),
        }
    }

    /// Schedules a leader turn on node `id` after the current effects, so that its state is as new as the outcome.
    fn lead_soon(&mut self, id: u64, event: Event) -> Checked {
        let start = self.nodes.get(&id).map_or(0, |node| node.start);
        self.queue.push(
            0,
            Happening::Heard {
                node: id,
                start,
                event,
            },
        );
        Ok(())
    }

    /// Delivers an event to a node's leader, if the node is still running.
    pub(crate) fn heard(&mut self, id: u64, start: u64, event: Event) -> Checked {
        if self.nodes.get(&id).is_some_and(|node| node.start == start) {
            self.lead(id, event)
        } else {
            Ok(())
        }
    }

    /// Checks that every caller of a leader gets a response: none may have waited too long.
    pub(crate) fn leaders_answer(&self) -> Checked {
        let now = self.queue.now();
        for node in self.nodes.values().filter(|node| node.is_up()) {
            let callers = node.leasing.iter().flat_map(|leasing| &leasing.callers);
            for (caller, (member, since)) in callers {
                ensure(now - since <= CALLER_PATIENCE, Promise::OneOutcome, || {
                    format!(
                        "the leader of node {} never answers {member}, {caller:?}",
                        node.id
                    )
                })?;
            }
        }
        Ok(())
    }

    /// Acknowledges the resets that are settled on all members.
    fn acknowledge_resets(&mut self, id: u64) -> Checked {
        let Some(leasing) = self.leasing(id) else {
            return Ok(());
        };
        let settled = leasing.settled.clone();
        let is_known = |reset: &mut (Epoch, GroupId, Generation)| settled.covers(reset.0);
        let known: Vec<_> = leasing.resets.extract_if(.., is_known).collect();
        for (_, group, generation) in known {
            self.checks.leases.was_reset(group, generation);
        }
        self.check_leases()
    }
}
