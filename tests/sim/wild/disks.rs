//! Disk faults: hangs, corruption, restores from an old copy, and directory locking.

use gcache_core::membership::termination::{
    DegradedMode, DegradedStep, LOOK_EVERY_MS, is_relieved,
};
use gcache_raft::thread::STALL_MAX;
use gcache_types::ids::NodeId;

use super::Step;
use crate::check::disk::hard;
use crate::disk::{Damage, Trouble};
use crate::faults::Fault;
use crate::node::Node;
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::violation::{Checked, Promise, ensure};
use crate::world::{Happening, World};

/// The watchdog's timeout for a turn.
const GIVEN_UP_AFTER: Micros = STALL_MAX.as_micros() as Micros;

/// A write that takes this long counts as a hang.
const HANGS: Micros = SECOND;

/// The duration of a write that returns before the watchdog's timeout.
const HANG: std::ops::Range<Micros> = HANGS..GIVEN_UP_AFTER - SECOND;

/// The duration of a write that does not.
const STALL: std::ops::Range<Micros> = GIVEN_UP_AFTER + SECOND..4 * GIVEN_UP_AFTER;

/// The probability, per mille, that all disks hang at once, as on a shared file system.
const ALL_AT_ONCE: u32 = 300;

/// The interval between directory copies.
const COPY_EVERY: std::ops::Range<Micros> = SECOND / 2..4 * SECOND;

/// The offset from a node's ID to that of its second process.
const TWIN: u64 = 1_000;

impl World {
    /// Makes the next write of one node, or of all, hang.
    pub(super) fn hang(&mut self, fault: Fault) {
        let all = self.up(|_| true);
        let victims = if self.dice.chance(ALL_AT_ONCE) {
            all
        } else {
            self.dice.pick(&all).into_iter().collect()
        };
        let takes = match fault {
            Fault::Hang => self.dice.within(HANG),
            _ => self.dice.within(STALL),
        };
        for id in victims {
            self.nodes[&id].disk.trouble(Trouble::Hangs(takes));
        }
    }

    /// Given a turn that took `busy`, returns when the watchdog aborts it. Later effects are dropped.
    pub(crate) fn given_up_after(&mut self, node: u64, start: u64, busy: Micros) -> Micros {
        if self.wild.is_none() || busy < HANGS {
            return Micros::MAX;
        }
        self.seen.add(Fault::Hang);
        if busy < GIVEN_UP_AFTER {
            return Micros::MAX;
        }
        let well_at = self.queue.now() + busy;
        let give_up = Happening::Wild(Step::GiveUp {
            node,
            start,
            well_at,
        });
        self.queue.push(GIVEN_UP_AFTER, give_up);
        GIVEN_UP_AFTER
    }

    /// The watchdog aborts a node's driver. Its process keeps serving without a log.
    pub(super) fn give_up(&mut self, id: u64, start: u64, well_at: Micros) {
        let outliving = DegradedMode::new(self.millis());
        let is_same = |node: &&mut Node| node.start == start && node.is_up();
        let Some(node) = self.nodes.get_mut(&id).filter(is_same) else {
            return;
        };
        node.disk.close();
        node.stop();
        node.failed = Some((outliving, well_at));
        self.seen.add(Fault::Stall);
        self.checks.requests.ended(id);
        self.look_later(id);
    }

    fn look_later(&mut self, id: u64) {
        let look = Happening::Wild(Step::SeekRelief(id));
        self.queue.push(LOOK_EVERY_MS * MILLISECOND, look);
    }

    /// A process without a log checks whether it may stop. Meanwhile a leader marks it down, like any silent member.
    pub(super) fn seek_relief(&mut self, id: u64) -> Checked {
        let Some(node) = self.nodes.get(&id) else {
            return Ok(());
        };
        let Some((outliving, well_at)) = node.failed else {
            return Ok(());
        };
        let Some(known) = node.state.clone() else {
            return Ok(());
        };
        let others = self.nodes.values().filter(|node| node.is_up());
        let shown = others.filter_map(|node| node.state.as_deref());
        let is_relieved = is_relieved(&known, NodeId(id), shown);
        // A process that stops is restarted, and reopening the log is equivalent to a restart.
        let starts = match outliving.next(self.millis(), is_relieved) {
            DegradedStep::Stops => true,
            DegradedStep::Probes => self.queue.now() >= well_at,
            DegradedStep::Waits => false,
        };
        if starts {
            if let Some(node) = self.nodes.get_mut(&id) {
                node.failed = None;
            }
            self.queue.push(0, Happening::Restart(id));
            return Ok(());
        }
        self.look_later(id);
        let leaders = self.up(|node| node.role.is_leader);
        let down = self.checks.log.state().plan_fail_over(NodeId(id));
        let (Some(leader), Some(down)) = (self.dice.pick(&leaders), down) else {
            return Ok(());
        };
        self.propose(leader, down.encode()).map(|_| ())
    }

    /// Cuts a node's power and corrupts its disk, if the cluster can tolerate the loss.
    pub(super) fn damage(&mut self, fault: Fault) {
        if !self.can_lose_a_voter() {
            return;
        }
        let id = self.victim();
        self.died(id);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.is_damaged = true;
            node.damage = Some(match fault {
                Fault::Torn => Damage::Reported,
                _ => Damage::Flipped,
            });
        }
    }

    /// Applies any pending corruption before a node starts.
    pub(crate) fn before_start(&mut self, id: u64) {
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        if let Some(damage) = node.damage.take() {
            self.seen.add(match damage {
                Damage::Reported => Fault::Torn,
                Damage::Flipped => Fault::Flip,
            });
            node.disk.damage(damage, &mut self.dice);
        }
    }

    /// Checks a node that has just started on its disk.
    pub(crate) fn after_start(&mut self, id: u64) -> Checked {
        if self.wild.is_some() {
            self.network.reconnect(id);
        }
        let is_damaged = self.nodes.get(&id).is_some_and(|node| node.is_damaged);
        ensure(!is_damaged, Promise::DamageIsReported, || {
            format!("node {id} starts on a damaged disk")
        })?;
        if self.wild.is_some() && self.mistake.is_none() {
            self.ask_witnesses(id)
        } else {
            Ok(())
        }
    }

    /// Quarantines a node's directory. It never returns under this ID.
    pub(super) fn set_aside(&mut self, id: u64) {
        let now = self.queue.now();
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        node.stop();
        node.disk.wipe();
        node.is_gone = true;
        self.checks.disks.forget(id);
        self.checks.log.lost.insert(id);
        self.checks.requests.ended(id);
        self.trace.tell(now, format_args!("node {id} quarantined"));
    }

    /// Takes a copy of a directory.
    pub(super) fn copy(&mut self) {
        if self.is_healed {
            return;
        }
        let after = self.dice.within(COPY_EVERY);
        self.queue.push(after, Happening::Wild(Step::Copy));
        let id = self.victim();
        let voters = self.checks.log.state().quorum().voters.len();
        let is_wanted = match () {
            () if self.is_wild(Fault::FounderCopy) => voters == 1,
            () => self.is_wild(Fault::StaleCopy) && voters > 1,
        };
        let Some(node) = self.nodes.get(&id).filter(|_| is_wanted) else {
            return;
        };
        let rows = node.disk.synced(Clone::clone);
        if let Some(wild) = &mut self.wild {
            wild.copies.insert(id, rows);
        }
    }

    /// Restores a node's directory from an old copy, if the cluster can tolerate losing the node.
    pub(super) fn put_back(&mut self, fault: Fault) {
        let copies = self.wild.iter().flat_map(|wild| wild.copies.keys());
        let ids: Vec<u64> = copies.copied().collect();
        let Some(id) = self.dice.pick(&ids).filter(|_| self.can_lose_a_voter()) else {
            return;
        };
        let (Some(wild), Some(node)) = (&mut self.wild, self.nodes.get(&id)) else {
            return;
        };
        if node.is_gone || !node.is_up() {
            return;
        }
        let Some(copy) = wild.copies.remove(&id) else {
            return;
        };
        if node.disk.synced(hard) == hard(&copy) {
            return;
        }
        self.died(id);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.disk.put_back(copy);
            node.is_stale = true;
            node.incarnation = 0;
            self.checks.disks.forget(id);
            self.seen.add(fault);
        }
    }

    /// A second process waits for the lock of a directory.
    pub(super) fn wait_for_lock(&mut self) {
        let id = self.victim();
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_up()) {
            node.has_heir = true;
        }
    }

    /// Whether a second process takes a node's directory over as soon as the first one ends.
    pub(crate) fn is_inherited(&mut self, id: u64) -> bool {
        let node = self.nodes.get_mut(&id);
        let has_heir = node.is_some_and(|node| std::mem::take(&mut node.has_heir));
        if has_heir {
            self.seen.add(Fault::SecondProcess);
        }
        has_heir
    }

    /// Starts a second process on a directory whose lock was lost.
    pub(super) fn run_twice(&mut self) -> Checked {
        let id = self.victim();
        let is_twin = self.nodes.keys().any(|id| *id > TWIN);
        let Some(node) = self.nodes.get(&id).filter(|_| !is_twin) else {
            return Ok(());
        };
        let disk = node.disk.clone();
        let mut twin = Node::new(id + TWIN, &mut self.dice);
        twin.disk = disk;
        twin.is_second = true;
        self.seen.add(Fault::LostLock);
        self.add(twin)
    }

    /// The process that a message for `id` reaches.
    pub(crate) fn reached(&mut self, id: u64) -> u64 {
        let has_twin = |node: &Node| node.is_up();
        let twin = id + TWIN;
        let is_there = self.wild.is_some() && self.nodes.get(&twin).is_some_and(has_twin);
        if is_there && self.dice.chance(500) {
            twin
        } else {
            id
        }
    }

    /// Stops all second processes.
    pub(super) fn end_twins(&mut self) {
        for (_, twin) in self.nodes.range_mut(TWIN..) {
            twin.stop();
            twin.is_gone = true;
            self.checks.requests.ended(twin.id);
        }
    }
}
