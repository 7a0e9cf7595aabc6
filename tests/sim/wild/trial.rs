//! At the end of a wild run, one node's state is made to diverge, and some node must report it.

use gcache_core::topology::commands::Command;

use crate::cluster;
use crate::faults::Fault;
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::violation::{Checked, Promise, Violation};
use crate::world::World;

/// The time limit for the report. Hashes are compared every so many entries, with the next message.
const REPORTED_WITHIN: Micros = 20 * SECOND;

/// The interval and number of proposals until then.
const PROPOSE_EVERY: Micros = 250 * MILLISECOND;
const PROPOSALS: usize = 16;

impl World {
    /// Makes one node of a converged cluster diverge.
    pub(crate) fn try_divergence(&mut self) -> Checked {
        if !self.is_wild(Fault::Diverge) {
            return Ok(());
        }
        let Ok(leader) = self.agreed() else {
            return Ok(());
        };
        let quorum = self.checks.log.state().quorum().clone();
        let followers = self
            .up(|node| node.id != leader && quorum.contains(gcache_types::ids::NodeId(node.id)));
        let Some(id) = self.dice.pick(&followers) else {
            return Ok(());
        };
        self.diverge(id);
        let until = self.queue.now() + REPORTED_WITHIN;
        while !self.is_reported() && !self.is_replaced(id) {
            if self.queue.now() > until {
                let told = format!("node {id} has diverged, and no node reports it");
                return Err(Violation::new(Promise::DivergenceIsReported, told));
            }
            // The leader may have changed.
            let leaders = self.up(|node| node.role.is_leader);
            for leader in leaders.iter().copied().cycle().take(PROPOSALS) {
                self.propose(leader, cluster::probe().encode())?;
            }
            self.pass(PROPOSE_EVERY)?;
        }
        Ok(())
    }

    fn diverge(&mut self, id: u64) {
        let now = self.queue.now();
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        let Some(driver) = &mut node.driver else {
            return;
        };
        let command = Command::SetPaused(!driver.state().is_paused());
        if driver.diverge(&command) {
            node.is_diverged = true;
            self.seen.add(Fault::Diverge);
            self.trace.tell(now, format_args!("node {id} diverges"));
        }
    }

    /// Whether a snapshot has replaced the node's divergent state.
    fn is_replaced(&self, id: u64) -> bool {
        let (log, node) = (&self.checks.log, self.nodes.get(&id));
        let driver = node.and_then(|node| node.driver.as_ref());
        driver.is_some_and(|driver| {
            driver.applied() == log.last() && **driver.state() == *log.state()
        })
    }

    fn is_reported(&self) -> bool {
        let is_diverged = self.nodes.values().any(|node| node.is_diverged);
        !is_diverged || self.wild.as_ref().is_some_and(|wild| wild.is_reported)
    }

    /// Records a reported divergence. Returns whether a node really has diverged.
    pub(crate) fn reported(&mut self) -> bool {
        if let Some(wild) = &mut self.wild {
            wild.is_reported = true;
        }
        self.nodes.values().any(|node| node.is_diverged)
    }
}
