//! Liveness: within a time limit after all faults heal, the nodes converge, commit again and resolve every request.

use gcache_core::membership::termination::REOPEN_AFTER_MS;
use gcache_core::topology::model::member::MemberStatus;
use gcache_raft::event::RequestId;
use gcache_types::ids::NodeId;

use crate::cluster;
use crate::faults::Fault;
use crate::node::Node;
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::violation::{Checked, Promise, Violation};
use crate::world::{Happening, World};

/// The time after healing within which there is one leader and all quorum members converge. It starts after failed logs
/// have been reopened.
const HEALED_WITHIN: Micros = 40 * SECOND;

/// The further time, on top of the down timeout and under one leader, within which every running member is up with a
/// lease and every other member is down.
const LEASES_WITHIN: Micros = 10 * SECOND;

/// The polling interval for these conditions.
const LOOK_EVERY: Micros = 250 * MILLISECOND;

impl World {
    /// Heals all faults, then waits for the nodes to converge and for one more commit on all of them.
    pub(crate) fn recover(&mut self) -> Checked {
        self.heal();
        let reopens = if self.is_wild(Fault::Stall) {
            REOPEN_AFTER_MS * MILLISECOND
        } else {
            0
        };
        let until = self.queue.now() + reopens + HEALED_WITHIN;
        let mut proposed: Option<RequestId> = None;
        let mut leases_by = None;
        loop {
            self.pass(LOOK_EVERY)?;
            let now = self.agreed();
            let is_answered =
                proposed.is_some_and(|request| !self.checks.requests.is_open(request));
            let leases = self.leases_are_well();
            let is_over = is_answered && self.owed().is_ok() && leases.is_ok();
            // A new leader has granted no leases yet, and waits before it marks a member down.
            leases_by = leases_by.filter(|(leader, _)| now.as_ref() == Ok(leader));
            if let Ok(leader) = now {
                let down_ms = self.checks.log.state().timing().down_ms;
                let within = LEASES_WITHIN + down_ms * MILLISECOND;
                let new = (leader, self.queue.now() + within);
                let (_, by) = *leases_by.get_or_insert(new);
                let is_late = self.queue.now() > by;
                if let Err(why) = leases.as_ref()
                    && is_late
                {
                    return Err(Violation::new(Promise::Progress, why));
                }
            }
            match now {
                Ok(_) if is_over => return self.finish(),
                Ok(leader) => {
                    let probe = cluster::probe();
                    proposed = Some(self.propose(leader, probe.encode())?);
                }
                Err(why) if self.queue.now() > until => {
                    return Err(Violation::new(Promise::Progress, why));
                }
                Err(_) => {}
            }
            if self.queue.now() > until {
                self.owed()?;
                let told = "no proposal is committed any more";
                return Err(Violation::new(Promise::Progress, told));
            }
        }
    }

    /// Advances simulated time.
    pub(crate) fn pass(&mut self, time: Micros) -> Checked {
        self.queue.push(time, Happening::Look);
        let until = self.queue.now() + time;
        while self.queue.now() < until {
            self.step()?;
        }
        Ok(())
    }

    /// The leader that all nodes agree on, or why there is none.
    pub(crate) fn agreed(&self) -> Result<u64, String> {
        let quorum = self.checks.log.state().quorum();
        if quorum.is_joint() {
            return Err(format!("the joint configuration is never left: {quorum:?}"));
        }
        let leaders = self.up(|node| node.role.is_leader && quorum.contains(NodeId(node.id)));
        let [leader] = leaders[..] else {
            return Err(format!("expected one leader, found {leaders:?}"));
        };
        let last = self.checks.log.last();
        for id in quorum.voters.iter().chain(&quorum.learners) {
            let Some(node) = self.nodes.get(&id.0).filter(|node| !node.is_gone) else {
                continue;
            };
            // Its state at that index was checked when it applied the entry.
            let applied = node.driver.as_ref().map(|driver| driver.applied());
            if applied != Some(last) {
                return Err(format!("node {id} has applied {applied:?} of {last}"));
            }
        }
        Ok(leader)
    }

    /// Checks that every running member that receives the log is up with a lease, and that every stopped member is down
    /// and owns nothing. While half of the members are silent, none is marked down.
    fn leases_are_well(&self) -> Result<(), String> {
        if !self.has_leases {
            return Ok(());
        }
        let (state, now) = (self.checks.log.state(), self.queue.now());
        let is_up = |id: NodeId| self.nodes.get(&id.0).is_some_and(Node::is_up);
        let has_lease = |id: NodeId| {
            let node = self.nodes.get(&id.0).filter(|node| node.is_up());
            let leasing = node.and_then(|node| node.leasing.as_ref());
            leasing.is_some_and(|leasing| leasing.is_valid(now))
        };
        let hears = |id| is_up(id) && state.quorum().contains(id);
        for member in state.members().filter(|member| hears(member.id)) {
            let is_well = member.status == MemberStatus::Up && has_lease(member.id);
            if !is_well && member.replaced_by.is_none() {
                let told = format!("node {} is {} without a lease", member.id, member.status);
                return Err(told);
            }
        }
        let counted: Vec<_> = state
            .members()
            .filter(|member| member.status != MemberStatus::Down)
            .map(|member| member.id)
            .collect();
        let silent: Vec<_> = counted.iter().filter(|id| !has_lease(**id)).collect();
        if silent.len() * 2 >= counted.len() {
            return Ok(());
        }
        if let Some(id) = silent.into_iter().find(|id| !is_up(**id)) {
            return Err(format!("node {id} is dead but not marked down"));
        }
        let mut down = state
            .members()
            .filter(|member| member.status == MemberStatus::Down);
        let owner = down.find(|member| state.table().owned_by(member.id) > 0);
        owner.map_or(Ok(()), |member| {
            Err(format!("node {} is down but an owner", member.id))
        })
    }

    /// Checks that no request is unresolved. A removed node never learns the outcome of its proposals.
    fn owed(&self) -> Checked {
        let quorum = self.checks.log.state().quorum();
        self.checks
            .requests
            .owed(self.queue.now(), |node| quorum.contains(NodeId(node)))
    }

    /// Final checks: all running, caught-up nodes have the same state, and every request is resolved.
    fn finish(&self) -> Checked {
        let last = self.checks.log.last();
        for node in self.nodes.values() {
            let driver = node
                .driver
                .as_ref()
                .filter(|driver| driver.applied() == last);
            if let Some(driver) = driver {
                self.checks.log.ended(node.id, driver.state())?;
            }
        }
        self.owed()?;
        self.leaders_answer()?;
        self.checks.log.finish()
    }
}
