//! Degraded mode: a task whose log has failed, until it exits or reopens the log.

use std::sync::Arc;

use gcache_core::membership::termination::{self, DegradedMode, EndAction, is_relieved};
use gcache_core::topology::state::State as Topology;
use gcache_types::ids::NodeId;

use super::Deed;
use super::task::State;
use crate::disk::Trouble;
use crate::world::{Happening, World};

/// A task without a log.
pub(super) struct Without {
    /// The member that it was.
    pub(super) node: u64,
    /// Its last known state.
    known: Arc<Topology>,
    outliving: DegradedMode,
}

impl World {
    /// Runs one tick of a task without a log, which may exit or reopen the log.
    pub(super) fn outlive_further(&mut self, number: u64, without: Box<Without>) {
        let Without {
            node,
            ref known,
            outliving,
        } = *without;
        let shown: Vec<_> = self.shown();
        let shown = shown.iter().map(|state| &**state);
        let is_relieved = is_relieved(known, NodeId(node), shown);
        match outliving.next(self.millis(), is_relieved) {
            termination::DegradedStep::Stops => {
                self.did(Deed::Relieved);
                self.replace_task();
            }
            termination::DegradedStep::Probes
                if self.nodes[&node].disk.failure() == Trouble::None =>
            {
                self.did(Deed::Reopened);
                if let Some(node) = self.nodes.get_mut(&node) {
                    node.is_gone = false;
                }
                self.set(number, State::Member(node));
                self.queue.push(0, Happening::Restart(node));
            }
            termination::DegradedStep::Waits | termination::DegradedStep::Probes => {
                self.set(number, State::WithoutLog(without));
            }
        }
    }

    /// Handles the failure of a member's log. Returns true in a rollout, where its task keeps serving or exits.
    pub(crate) fn log_failed(&mut self, id: u64) -> bool {
        if self.rollout.is_none() {
            return false;
        }
        let known = self.nodes.get(&id).and_then(|node| node.state.clone());
        let now = self.millis();
        self.end_task(id);
        let tasks = &mut self.rollout().tasks;
        let task = tasks.values_mut().find(|task| match task.state {
            State::Member(node) | State::Leaving(node, _) => node == id,
            State::Joining | State::WithoutLog(..) | State::Over => false,
        });
        if let Some(task) = task {
            task.state = match termination::after(known) {
                EndAction::ServesOn(known) => State::WithoutLog(Box::new(Without {
                    node: id,
                    known,
                    outliving: DegradedMode::new(now),
                })),
                EndAction::Stops => State::Over,
            };
        }
        true
    }
}
