//! The lifecycle of one task: it joins, serves as a member, leaves when it is stopped, and exits.

use std::sync::Arc;

use gcache_core::membership::admitting::{Admission, admit};
use gcache_core::membership::founding::Candidate;
use gcache_core::membership::join::{JoinStep, begin};
use gcache_core::membership::leave::{
    self, GracefulLeave, LeaveInputs, LeaveStep, ShutdownStep, ShutdownTimer, Stage,
};
use gcache_core::membership::readiness::{Membership, checks, is_up};
use gcache_core::membership::seed_status::{KnownLeader, SeedStatus};
use gcache_core::membership::termination;
use gcache_core::topology::commands::{Change, Command, Joiner, SharedSettings};
use gcache_core::topology::leader::heir;
use gcache_core::topology::state::State as Topology;
use gcache_raft::event::{Outcome, RequestId};
use gcache_types::ids::{Incarnation, Millis, NodeId};

use super::outliving::Without;
use super::service::Operation;
use super::{Deed, Rollout};
use crate::cluster;
use crate::leases::Said;
use crate::node::{CLUSTER, Node};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::violation::Checked;
use crate::world::{Happening, World};

/// The timeout for a stopped task to leave: the production default.
const LEAVE_TIMEOUT_MS: u64 = 90_000;

/// How long a stopping leader waits for its successor.
const HAND_OVER: Micros = SECOND;

/// The interval between join attempts.
const JOIN_EVERY: Micros = 500 * MILLISECOND;

/// The number of the data directory that all tasks share.
const ROOT: u128 = 7;

/// A task.
pub(super) struct Task {
    pub(super) state: State,
    /// Why it is not a member yet.
    waits: Option<String>,
    /// Whether it was up since it started.
    has_been_up: bool,
}

/// The lifecycle state of a task.
pub(super) enum State {
    /// It has no log yet.
    Joining,
    /// It is this member.
    Member(u64),
    /// It is this member, and is stopping.
    Leaving(u64, Box<Leaver>),
    /// It was a member, and its log has failed.
    WithoutLog(Box<Without>),
    /// Its process has ended.
    Over,
}

/// A stopping task.
pub(super) struct Leaver {
    leaving: GracefulLeave,
    stopping: ShutdownTimer,
    stage: Stage,
    /// The deadline for its exit. It transfers leadership first.
    stops_by: Option<Micros>,
}

impl State {
    /// The tick interval of a task in this state, or `None` once it has exited.
    pub(super) fn looks_every(&self) -> Option<Micros> {
        match self {
            Self::Joining | Self::Member(_) => Some(JOIN_EVERY),
            Self::Leaving(..) => Some(leave::SAY_EVERY_MS * MILLISECOND),
            Self::WithoutLog(..) => Some(termination::LOOK_EVERY_MS * MILLISECOND),
            Self::Over => None,
        }
    }
}

impl Task {
    /// A task that has just started.
    pub(super) fn new() -> Self {
        Self {
            state: State::Joining,
            waits: None,
            has_been_up: false,
        }
    }

    /// A task that is the member of its number.
    pub(super) fn member(number: u64) -> Self {
        Self {
            state: State::Member(number),
            has_been_up: true,
            ..Self::new()
        }
    }
}

impl World {
    /// The task's member ID, if it is a running member.
    pub(super) fn node_of(&mut self, task: u64) -> Option<u64> {
        match self.rollout().tasks.get(&task)?.state {
            State::Member(node) | State::Leaving(node, _) => Some(node),
            State::Joining | State::WithoutLog(..) | State::Over => None,
        }
    }

    pub(super) fn set(&mut self, task: u64, state: State) {
        if let Some(task) = self.rollout().tasks.get_mut(&task) {
            task.state = state;
        }
    }

    /// Advances a task by one step.
    pub(super) fn live_on(&mut self, number: u64) -> Checked {
        let Some(task) = self.rollout().tasks.get_mut(&number) else {
            return Ok(());
        };
        match std::mem::replace(&mut task.state, State::Over) {
            State::Joining => {
                self.set(number, State::Joining);
                self.join_further(number)
            }
            State::Member(node) => {
                // A removed member exits here; a real node would rejoin.
                let is_gone = self.nodes.get(&node).is_none_or(|node| node.is_gone);
                if !is_gone {
                    self.set(number, State::Member(node));
                }
                Ok(())
            }
            State::Leaving(node, leaver) => self.leave_further(number, node, leaver),
            State::WithoutLog(without) => {
                self.outlive_further(number, without);
                Ok(())
            }
            State::Over => Ok(()),
        }
    }

    /// The reading of an accurate clock.
    pub(crate) fn millis(&self) -> Millis {
        Millis(self.queue.now() / MILLISECOND)
    }

    /// The states of all running nodes.
    pub(crate) fn shown(&self) -> Vec<Arc<Topology>> {
        let up = self.nodes.values().filter(|node| node.is_up());
        up.filter_map(|node| node.state.clone()).collect()
    }

    /// A task without a log tries to join.
    fn join_further(&mut self, number: u64) -> Checked {
        let name = cluster::task(number).name;
        let seeds: Vec<SeedStatus> = self.seeds();
        let own = Candidate {
            name: &name,
            root: ROOT,
            is_founder: false,
            is_seed: false,
            places: seeds.len(),
            unresolved: Vec::new(),
            is_fixed: false,
        };
        match begin(Some(CLUSTER), &seeds, &own) {
            JoinStep::Enter(_) => self.enter(number),
            JoinStep::Found => Ok(()),
            JoinStep::Wait(why) => {
                self.wait_for(number, why);
                Ok(())
            }
        }
    }

    fn seeds(&self) -> Vec<SeedStatus> {
        let up = self.nodes.values().filter(|node| node.is_up());
        up.map(|node| {
            let own = cluster::task(node.id);
            SeedStatus {
                name: own.name.to_string(),
                root: Some(ROOT),
                cluster: Some(CLUSTER),
                node: NodeId(node.id),
                incarnation: Incarnation(node.incarnation),
                host: own.host.to_string(),
                raft_port: own.raft_port,
            }
        })
        .collect()
    }

    fn wait_for(&mut self, task: u64, why: String) {
        if let Some(task) = self.rollout().tasks.get_mut(&task) {
            task.waits = Some(why);
        }
    }

    /// Sends a task's join request to the leader.
    fn enter(&mut self, number: u64) -> Checked {
        let leaders = self.up(|node| node.role.is_leader);
        let Some(leader) = self.dice.pick(&leaders) else {
            self.wait_for(number, "no leader answers".into());
            return Ok(());
        };
        let is_refused = self.rollout().operation == Operation::RefusedDeploy;
        let mut own = cluster::task(number);
        if is_refused {
            own.settings = other_settings(&own);
        }
        let join = Command::Join(own);
        let Some(state) = self.nodes.get(&leader).and_then(|node| node.state.clone()) else {
            return Ok(());
        };
        match admit(&state, &join, true) {
            Admission::Known => Ok(()),
            Admission::Refused(refusal) => {
                self.did(Deed::Refused);
                self.wait_for(number, refusal.to_string());
                Ok(())
            }
            Admission::Propose(join) => {
                // Record the request first: the response may be immediate.
                let request = self.checks.requests.next();
                self.rollout().joining.insert(request, number);
                self.propose(leader, join.encode()).map(|_| ())
            }
        }
    }

    /// Handles the outcome of a request, if it is a join.
    pub(crate) fn entered(&mut self, request: RequestId, outcome: &Outcome) -> Checked {
        let Some(rollout) = &mut self.rollout else {
            return Ok(());
        };
        let Some(number) = rollout.joining.remove(&request) else {
            return Ok(());
        };
        let Outcome::Applied {
            result: Ok(Change::Joined(NodeId(id))),
            ..
        } = *outcome
        else {
            return Ok(());
        };
        if self.nodes.contains_key(&id) {
            return Ok(());
        }
        self.did(Deed::Joined);
        self.set(number, State::Member(id));
        let node = Node::new(id, &mut self.dice);
        node.join();
        self.add(node)
    }

    /// Whether a task passes its health check.
    pub(super) fn is_ready(&mut self, number: u64) -> bool {
        let now = self.queue.now();
        let Some(task) = self
            .rollout
            .as_ref()
            .and_then(|rollout| rollout.tasks.get(&number))
        else {
            return false;
        };
        let (node, stage) = match &task.state {
            State::Joining | State::WithoutLog(..) => (None, Stage::Stays),
            State::Member(node) => (Some(*node), Stage::Stays),
            State::Leaving(node, leaver) => (Some(*node), leaver.stage),
            State::Over => return false,
        };
        let waits = task.waits.clone();
        let node = node.and_then(|node| self.nodes.get(&node));
        let is_up = node.is_some_and(|node| {
            let own = Incarnation(node.incarnation);
            let state = node.state.as_ref();
            state.is_some_and(|state| is_up(state, NodeId(node.id), own))
        });
        let has_been_up = task.has_been_up || is_up;
        let membership = match (&task.state, node) {
            (State::WithoutLog(..), _) => Membership::Ended {
                why: "the log failed".into(),
                has_been_up,
            },
            (_, None) => Membership::None(waits),
            (_, Some(node)) => Membership::Member {
                node: NodeId(node.id),
                cluster: CLUSTER,
                term: node.role.term,
                leader: node.role.leader,
                has_been_up,
                obstacle: waits,
            },
        };
        let leasing = node.and_then(|node| node.leasing.as_ref());
        let is_isolated = !leasing.is_some_and(|leasing| leasing.is_valid(now));
        let checks = checks(membership, stage, is_isolated);
        if let Some(task) = self.rollout().tasks.get_mut(&number) {
            task.has_been_up = has_been_up;
        }
        checks.iter().all(|(_, verdict)| verdict.is_ready())
    }

    /// A task gets SIGTERM.
    pub(super) fn stop_task(&mut self, number: u64) {
        let now = self.queue.now();
        let Some(task) = self.rollout().tasks.get_mut(&number) else {
            return;
        };
        let State::Member(id) = task.state else {
            // A task that is not a member, or is already stopping, has nothing to leave.
            if matches!(task.state, State::Joining | State::WithoutLog(..)) {
                task.state = State::Over;
            }
            return;
        };
        let Some(node) = self.nodes.get(&id).filter(|node| node.is_up()) else {
            return;
        };
        let Some(leasing) = &node.leasing else {
            return;
        };
        let (clock, incarnation) = (leasing.clock(now), leasing.lease.incarnation());
        let Some(stopping) = ShutdownTimer::begin(clock, LEAVE_TIMEOUT_MS, true, false) else {
            return;
        };
        let leaver = Leaver {
            leaving: GracefulLeave::new(NodeId(id), incarnation, clock),
            stopping,
            stage: Stage::Leaves,
            stops_by: None,
        };
        self.set(number, State::Leaving(id, Box::new(leaver)));
        self.look_again(number, 0);
    }

    /// Advances a stopping task, which hands over its partitions and roles and then exits.
    fn leave_further(&mut self, number: u64, id: u64, mut leaver: Box<Leaver>) -> Checked {
        let now = self.queue.now();
        let Some(node) = self.nodes.get(&id).filter(|node| node.is_up()) else {
            return Ok(());
        };
        let (Some(leasing), Some(state)) = (&node.leasing, node.state.clone()) else {
            return Ok(());
        };
        let (clock, settled) = (leasing.clock(now), leasing.lease.settled());
        let is_over = leaver
            .stops_by
            .is_some_and(|by| now >= by || !node.role.is_leader);
        if is_over {
            self.stopped(number, id);
            return Ok(());
        }
        if leaver.stops_by.is_some() {
            self.set(number, State::Leaving(id, leaver));
            return Ok(());
        }
        let leads = KnownLeader::from(node.role);
        let mut said = None;
        if leaver.stage == Stage::Leaves {
            let seen = LeaveInputs {
                state: &state,
                settled,
                leads,
            };
            match leaver.leaving.next(clock, &seen) {
                LeaveStep::CommitHere | LeaveStep::AskOthers => {
                    said = Some(leaver.leaving.command())
                }
                LeaveStep::Wait => {}
                LeaveStep::HandOver => self.hand_over(id, &state)?,
                LeaveStep::HasLeft => {
                    self.did(Deed::Left);
                    leaver.stage = Stage::HasLeft;
                }
                LeaveStep::GiveUp(_) => {
                    self.did(Deed::GaveUp);
                    leaver.stage = Stage::GaveUp;
                }
            }
        }
        match leaver.stopping.next(clock, leaver.stage) {
            ShutdownStep::Wait(_) => {}
            ShutdownStep::StopsSoon => self.stops_soon(id),
            ShutdownStep::HasLeft | ShutdownStep::GaveUp | ShutdownStep::TimeIsUp => {
                leaver.stops_by = Some(now + HAND_OVER);
                self.hand_over(id, &state)?;
            }
        }
        self.set(number, State::Leaving(id, leaver));
        match said {
            Some(command) => self.tell_leader(id, &Said::Enter(command)),
            None => Ok(()),
        }
    }

    /// Transfers a stopping leader's leadership.
    fn hand_over(&mut self, id: u64, state: &Topology) -> Checked {
        let driver = self.nodes.get(&id).and_then(|node| node.driver.as_ref());
        let standing = driver.map(|driver| driver.standing().leading());
        match standing.and_then(|standing| heir(NodeId(id), state, &standing)) {
            Some(heir) => self.transfer(id, heir).map(|_| ()),
            None => Ok(()),
        }
    }

    /// The process of a task that was stopped ends. The task comes back if its service restarts it.
    fn stopped(&mut self, number: u64, id: u64) {
        self.end_task(id);
        let Rollout {
            leaves_on_term,
            down,
            ..
        } = *self.rollout();
        if leaves_on_term {
            return;
        }
        self.did(Deed::Restarted);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.is_gone = false;
        }
        self.set(number, State::Member(id));
        if let Some(task) = self.rollout().tasks.get_mut(&number) {
            task.has_been_up = false;
        }
        self.queue.push(down, Happening::Restart(id));
    }

    /// Ends a member's process permanently.
    pub(super) fn end_task(&mut self, id: u64) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.stop();
            node.is_gone = true;
            self.checks.requests.ended(id);
        }
    }

    /// A task's machine is gone.
    pub(super) fn lose_task(&mut self, number: u64) {
        if let Some(node) = self.node_of(number) {
            self.end_task(node);
        }
        self.set(number, State::Over);
    }
}

/// Settings that are incompatible with every simulated cluster.
fn other_settings(own: &Joiner) -> SharedSettings {
    let mut settings = own.settings.clone();
    settings.partitions += 1;
    settings
}
