//! A service of tasks, as ECS runs one: tasks are started, replaced and stopped by SIGTERM in any order and at any
//! interval, and no name is reused.
//!
//! The production `membership` module decides how a task joins, announces itself, leaves and exits, and whether it is
//! ready. The production leader reacts to it. `service` starts and stops tasks, `task` is the lifecycle of one,
//! `outliving` is degraded mode without a log, and `seeds` has the runs.

mod outliving;
mod seeds;
mod service;
mod task;

use std::collections::{BTreeMap, VecDeque};

use gcache_raft::event::RequestId;
use gcache_types::ids::NodeId;

use self::service::Do;
pub(crate) use self::service::Operation;
use self::task::Task;
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::violation::{Checked, Promise, Violation};
use crate::world::{Happening, World};

/// The default number of rollouts in a batch.
const ROLLOUTS: u64 = 48;

/// The seeds that one rollout counts as when their number is set: it takes ten times as long as other runs.
const SEEDS_PER_ROLLOUT: u64 = 10;

/// The time limit for a rollout to complete.
const OVER_WITHIN: Micros = 200 * SECOND;

/// The time after that for the members to settle the voter set.
const SETTLES_WITHIN: Micros = 30 * SECOND;

/// How long a process may keep running after its log failed, once its disk has recovered and others could take over.
const ENDS_WITHIN: Micros = 120 * SECOND;

/// How long a member may remain after its task is permanently gone. Silence alone suffices after two minutes.
const FORGOTTEN_WITHIN: Micros = 160 * SECOND;

/// With fewer voters than this, a lost voter keeps its vote until a new task takes it.
const VOTERS: usize = 3;

/// The polling interval of the service.
const LOOK_EVERY: Micros = 500 * MILLISECOND;

/// A service and its tasks.
pub(crate) struct Rollout {
    pub(crate) operation: Operation,
    /// The initial number of tasks.
    founders: u64,
    /// Whether a task that is stopped never comes back under its name.
    pub(crate) leaves_on_term: bool,
    /// The remaining actions, ordered by time.
    plan: VecDeque<(Micros, Do)>,
    tasks: BTreeMap<u64, Task>,
    /// The task of each join in progress.
    joining: BTreeMap<RequestId, u64>,
    /// How long each task that is restarted is down.
    down: Micros,
    pub(crate) deeds: Deeds,
    /// The tasks that a deployment is to stop once the new ones are ready.
    old: Vec<u64>,
}

/// Task events, which are counted so that a batch in which nothing happens does not pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Deed {
    /// A task was admitted.
    Joined,
    /// A task was rejected.
    Refused,
    /// A task left the cluster before it stopped.
    Left,
    /// A task stopped without having left.
    GaveUp,
    /// A task restarted under its name.
    Restarted,
    /// A task without a log exited, because others had taken over.
    Relieved,
    /// A task reopened its log, because no other had taken over.
    Reopened,
    /// A permanently lost task was removed from the members.
    Forgotten,
}

impl Deed {
    const ALL: [Self; 8] = [
        Self::Joined,
        Self::Refused,
        Self::Left,
        Self::GaveUp,
        Self::Restarted,
        Self::Relieved,
        Self::Reopened,
        Self::Forgotten,
    ];
}

/// The count of each event.
pub(crate) type Deeds = BTreeMap<Deed, u64>;

impl World {
    /// Counts a task event.
    fn did(&mut self, deed: Deed) {
        *self.rollout().deeds.entry(deed).or_default() += 1;
    }

    /// Runs a whole rollout, until it is complete and the members have settled.
    pub(crate) fn roll_out(&mut self) -> Checked {
        self.begin_rollout();
        let until = self.queue.now() + OVER_WITHIN;
        while let Err(why) = self.is_rolled_out() {
            if self.queue.now() > until {
                return Err(Violation::new(Promise::Progress, why));
            }
            self.pass(LOOK_EVERY)?;
            self.look_at_service()?;
        }
        self.pass(SETTLES_WITHIN)?;
        self.processes_end()?;
        self.recover()?;
        self.gone_are_forgotten()
    }

    /// Checks that permanently lost members are eventually removed, if enough other voters remain.
    fn gone_are_forgotten(&mut self) -> Checked {
        let until = self.queue.now() + FORGOTTEN_WITHIN;
        let gone = self.gone_members();
        if self.up(|_| true).len() < VOTERS {
            return Ok(());
        }
        for _ in &gone {
            self.did(Deed::Forgotten);
        }
        while let Some(id) = self.gone_members().first() {
            if self.queue.now() > until {
                let told = format!("node {id} is permanently lost but never removed");
                return Err(Violation::new(Promise::Progress, told));
            }
            self.pass(SECOND)?;
        }
        Ok(())
    }

    /// The members whose tasks are permanently gone.
    fn gone_members(&self) -> Vec<NodeId> {
        let members = self.checks.log.state().members().map(|member| member.id);
        let is_gone = |id: &NodeId| self.nodes.get(&id.0).is_some_and(|node| node.is_gone);
        members.filter(is_gone).collect()
    }

    /// Checks that a process without a log eventually exits.
    fn processes_end(&mut self) -> Checked {
        let until = self.queue.now() + ENDS_WITHIN;
        while let Some(task) = self.without_log() {
            if self.queue.now() > until {
                let told = format!("task {task} has no log but never exits");
                return Err(Violation::new(Promise::ProcessesEnd, told));
            }
            self.pass(SECOND)?;
        }
        Ok(())
    }

    /// Schedules a task's next tick.
    fn look_again(&mut self, task: u64, after: Micros) {
        self.queue.push(after, Happening::Task(task));
    }
}
