//! Processes that are stopped, suspended or permanently lost.

use super::Step;
use crate::faults::Fault;
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::world::{Happening, World};

/// The interval between the stops of nodes that are stopped together.
const GAP: std::ops::Range<Micros> = 0..5 * SECOND;

/// The time until a stopped node restarts.
const STOPPED: std::ops::Range<Micros> = 100 * MILLISECOND..10 * SECOND;

/// How long a process is suspended.
const FROZEN: std::ops::Range<Micros> = 500 * MILLISECOND..15 * SECOND;

/// The same with leases: long enough for a failover, and short enough to end within the run.
const FROZEN_WITH_LEASES: std::ops::Range<Micros> = 3_500 * MILLISECOND..7 * SECOND;

/// The probability, per mille, that all are suspended at once, as on a shared machine.
const ALL_AT_ONCE: u32 = 300;

/// Longer than any plain fault keeps a node busy.
const HANGS: Micros = 5 * SECOND;

impl World {
    /// Stops any number of nodes, in any order and at any interval.
    pub(super) fn terminate_some(&mut self) {
        let mut all = self.up(|_| true);
        self.dice.shuffle(&mut all);
        let count = self.dice.within(0..all.len() as u64 + 1) as usize;
        let mut after = 0;
        for id in all.into_iter().take(count) {
            self.queue.push(after, Happening::Wild(Step::Stop(id)));
            after += self.dice.within(GAP);
        }
    }

    /// Stops a process immediately, without losing writes. The graceful handover before that is its member's job.
    pub(super) fn terminate(&mut self, id: u64) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_up()) else {
            return;
        };
        if self.is_healed {
            return;
        }
        self.seen.add(Fault::Stop);
        node.disk.close();
        node.stop();
        self.checks.requests.ended(id);
        let after = self.dice.within(STOPPED);
        self.queue.push(after, Happening::Restart(id));
    }

    /// Suspends one process or all of them.
    pub(super) fn freeze(&mut self) {
        let all = self.up(|_| true);
        let victims = if self.dice.chance(ALL_AT_ONCE) {
            all
        } else {
            self.dice.pick(&all).into_iter().collect()
        };
        let now = self.queue.now();
        let frozen = if self.has_leases {
            FROZEN_WITH_LEASES
        } else {
            FROZEN
        };
        let until = now + self.dice.within(frozen);
        // They resume without knowing what happened meanwhile.
        let resumed = Happening::Wild(Step::Resumed);
        self.queue.push(until - now, resumed);
        for id in victims {
            if let Some(node) = self.nodes.get_mut(&id) {
                node.busy_until = node.busy_until.max(until);
                node.frozen_until = until;
                node.paused_until = node.paused_until.max(until);
                if let Some(leasing) = &mut node.leasing {
                    leasing.suspend(now, until);
                }
                self.seen.add(Fault::Freeze);
            }
        }
    }

    /// Whether a node is suspended.
    pub(crate) fn is_frozen(&self, id: u64) -> bool {
        let node = self.nodes.get(&id);
        node.is_some_and(|node| node.frozen_until > self.queue.now())
    }

    /// Resumes suspended nodes and restarts hung ones.
    pub(super) fn wake_all(&mut self) {
        let now = self.queue.now();
        let hanging = self.up(|node| node.busy_until > now + HANGS);
        for id in hanging {
            self.died(id);
        }
        for node in self.nodes.values_mut() {
            if let Some((_, well_at)) = &mut node.failed {
                *well_at = now.min(*well_at);
            }
            node.frozen_until = 0;
            node.paused_until = now.min(node.paused_until);
            if let Some(leasing) = &mut node.leasing {
                leasing.resume(now);
            }
        }
    }

    /// Loses a node permanently, if the cluster can tolerate that.
    pub(super) fn never_back(&mut self) {
        if self.can_lose_a_voter() {
            let id = self.victim();
            self.lose(id);
            self.seen.add(Fault::NeverBack);
        }
    }

    /// Loses a majority of the voters permanently.
    pub(super) fn lose_majority(&mut self) {
        if !self.can_lose_a_voter() {
            return;
        }
        let quorum = self.checks.log.state().quorum();
        let mut voters: Vec<u64> = quorum.voters.iter().map(|id| id.0).collect();
        self.dice.shuffle(&mut voters);
        let majority = voters.len() / 2 + 1;
        for id in voters.into_iter().take(majority) {
            self.lose(id);
        }
        self.seen.add(Fault::MajorityLost);
    }

    fn lose(&mut self, id: u64) {
        self.died(id);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.is_gone = true;
        }
    }
}
