//! Wild runs: faults that hit a cluster once in years, on top of those of plain runs.
//!
//! The seed of a wild run selects one main fault, so that a violation has a known cause, and some faults that must be
//! harmless. `strangers` injects stray messages, `disks` hangs, corrupts and restores disks, `stops` ends processes,
//! `versions` mixes executables, and `trial` makes one node's state diverge. `witnesses` asks reachable peers whether a
//! log is an old copy. `expected` lists the allowed violations.

mod disks;
mod stops;
mod strangers;
mod trial;
mod versions;
mod witnesses;

use std::collections::BTreeMap;

use gcache_core::membership::open_log::OpenStep;
use gcache_raft::envelope::Envelope;

use crate::dice::Dice;
use crate::disk::Rows;
use crate::faults::Fault;
use crate::node::Refused;
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::violation::{Checked, Promise, Violation};
use crate::world::{Happening, World};

/// The interval between wild faults.
const PAUSE: std::ops::Range<Micros> = 300 * MILLISECOND..2_000 * MILLISECOND;

/// The kinds that must cause no violation, and may accompany the main fault.
const HARMLESS: [Fault; 9] = [
    Fault::Stray,
    Fault::Replay,
    Fault::Hang,
    Fault::SecondProcess,
    Fault::NeverBack,
    Fault::Stop,
    Fault::Freeze,
    Fault::Diverge,
    Fault::Torn,
];

/// The probability, per mille, that a run includes each of them.
const SHARE: u32 = 150;

/// The minimum length of a run with a slow fault: enough for a write to time out, or for other nodes to join the
/// bootstrap node.
const LONG: Micros = 40 * SECOND;

/// The state of a wild run.
pub(crate) struct Wild {
    /// The fault kinds of this run. The main one is last.
    kinds: Vec<Fault>,
    seed: u64,
    /// A bug is injected into all nodes, so no fault may occur that causes a violation by itself.
    is_flawed: bool,
    /// Copies of directories, by node.
    copies: BTreeMap<u64, Rows>,
    /// A node has reported a divergent state.
    is_reported: bool,
}

/// An event of wild runs only.
pub(crate) enum Step {
    /// A fault is injected.
    Strike,
    /// A directory is copied.
    Copy,
    /// A stray or replayed message arrives.
    Deliver { to: u64, envelope: Envelope },
    /// The watchdog aborts a node's driver. Its disk recovers at `well_at`.
    GiveUp {
        node: u64,
        start: u64,
        well_at: Micros,
    },
    /// A process without a log checks whether it may stop.
    SeekRelief(u64),
    /// A process is asked to stop.
    Stop(u64),
    /// Suspended machines resume.
    Resumed,
}

impl Wild {
    /// Draws the faults for this seed's run.
    pub(crate) fn draw(seed: u64, is_flawed: bool, dice: &mut Dice) -> Self {
        let main = main_of(seed);
        let mut kinds: Vec<_> = HARMLESS
            .into_iter()
            .filter(|kind| dice.chance(SHARE) && *kind != main)
            .collect();
        if suspends_holders(seed) {
            // No other faults, so that a violation has a single cause.
            kinds.clear();
        }
        let guarded = [Fault::OldVersion, Fault::Rollback];
        if !is_flawed || HARMLESS.contains(&main) || guarded.contains(&main) {
            kinds.push(main);
        }
        Self {
            kinds,
            seed,
            is_flawed,
            copies: BTreeMap::new(),
            is_reported: false,
        }
    }

    /// Whether members have leases and a leader. They do in some of the runs that suspend machines, so that a lease
    /// expires during the suspension.
    pub(crate) fn has_leases(&self) -> bool {
        self.has(Fault::Freeze) && self.kinds.len() == 1 && has_leases(self.seed)
    }

    /// The kinds of this run.
    pub(crate) fn kinds(&self) -> &[Fault] {
        &self.kinds
    }

    /// Whether such a fault is in this run.
    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.kinds.contains(&fault)
    }

    /// How long the run takes at least.
    pub(crate) fn lasts(&self) -> Micros {
        match self.kinds.last() {
            Some(Fault::Stall | Fault::FounderCopy) => LONG,
            _ => 0,
        }
    }

    /// The number of bootstrap members, given `members` for a plain run.
    pub(crate) fn founders(&self, members: u64) -> u64 {
        let is_alone = self.has(Fault::FounderCopy);
        if is_alone { 1 } else { members.max(3) }
    }
}

/// Whether the only wild fault of this seed is the suspension of lease holders.
pub(crate) fn suspends_holders(seed: u64) -> bool {
    main_of(seed) == Fault::Freeze && has_leases(seed)
}

/// The main fault of this seed's wild run.
fn main_of(seed: u64) -> Fault {
    Fault::WILD[(seed % Fault::WILD.len() as u64) as usize]
}

/// Whether the run of this seed has leases, if machines are suspended in it.
fn has_leases(seed: u64) -> bool {
    (seed / Fault::WILD.len() as u64).is_multiple_of(2)
}

impl World {
    /// Whether such a fault is in this run.
    pub(crate) fn is_wild(&self, fault: Fault) -> bool {
        self.wild.as_ref().is_some_and(|wild| wild.has(fault))
    }

    /// Schedules the first events of a wild run.
    pub(crate) fn run_wild(&mut self) {
        if self.wild.is_none() {
            return;
        }
        // Lost nodes must be replaced.
        for fault in [Fault::Join, Fault::Swap] {
            if !self.faults.contains(&fault) {
                self.faults.push(fault);
            }
        }
        for first in [Step::Copy, Step::Strike] {
            let after = self.dice.within(PAUSE);
            self.queue.push(after, Happening::Wild(first));
        }
    }

    /// Handles an event of a wild run.
    pub(crate) fn happens(&mut self, step: Step) -> Checked {
        match step {
            Step::Strike => self.strike_wildly(),
            Step::Copy => {
                self.copy();
                Ok(())
            }
            Step::Deliver { to, envelope } => self.deliver(to, envelope),
            Step::GiveUp {
                node,
                start,
                well_at,
            } => {
                self.give_up(node, start, well_at);
                Ok(())
            }
            Step::Resumed if self.has_leases => self.check_leases(),
            Step::Resumed => Ok(()),
            Step::SeekRelief(node) => self.seek_relief(node),
            Step::Stop(node) => {
                self.terminate(node);
                Ok(())
            }
        }
    }

    fn strike_wildly(&mut self) -> Checked {
        if self.is_healed {
            return Ok(());
        }
        let after = self.dice.within(PAUSE);
        self.queue.push(after, Happening::Wild(Step::Strike));
        let kinds = self.wild.as_ref().map_or(&[][..], Wild::kinds);
        let Some(fault) = self.dice.pick(kinds) else {
            return Ok(());
        };
        let now = self.queue.now();
        self.trace.tell(now, format_args!("wild: {fault:?}"));
        self.trace.note(&[fault as u64]);
        match fault {
            Fault::Hang | Fault::Stall => self.hang(fault),
            Fault::Torn | Fault::Flip => self.damage(fault),
            Fault::StaleCopy | Fault::FounderCopy => self.put_back(fault),
            Fault::SecondProcess => self.wait_for_lock(),
            Fault::LostLock => return self.run_twice(),
            Fault::OldVersion => return self.upgrade(),
            Fault::Rollback => self.roll_back(),
            Fault::NeverBack => self.never_back(),
            Fault::MajorityLost => self.lose_majority(),
            Fault::Stop => self.terminate_some(),
            Fault::Freeze => self.freeze(),
            _ => {}
        }
        Ok(())
    }

    /// Handles a node that rejects its disk at startup.
    pub(crate) fn refused(&mut self, id: u64, refused: &Refused) -> Checked {
        let text = &refused.reason;
        if self.nodes.get(&id).is_some_and(|node| node.is_damaged) {
            self.set_aside(id);
            return Ok(());
        }
        let sets_aside = matches!(refused.opening, OpenStep::SetAside(_));
        if self.is_rolled_back(id) && !sets_aside {
            self.roll_forward(id);
            return Ok(());
        }
        let told = if sets_aside {
            format!("node {id} quarantines an intact log: {text}")
        } else {
            format!("node {id} rejects its disk: {text}")
        };
        Err(Violation::new(Promise::DriversLive, told))
    }

    /// Handles a driver that stopped although its disk did not fail.
    pub(crate) fn ended(&mut self, id: u64, told: &str) -> Checked {
        let is_stale = self.nodes.get(&id).is_some_and(|node| node.is_stale);
        if is_stale {
            // It detected that its log is an old copy.
            self.set_aside(id);
            return Ok(());
        }
        if self.is_rolled_back(id) && told.starts_with("failed to apply Raft entry ") {
            self.roll_forward(id);
            return Ok(());
        }
        let told = format!("node {id} ended: {told}");
        Err(Violation::new(Promise::DriversLive, told))
    }

    /// Heals the wild faults: restarts hung nodes, and returns rolled-back nodes to the newest executable.
    pub(crate) fn heal_wildly(&mut self) {
        if self.wild.is_none() {
            return;
        }
        self.end_twins();
        self.wake_all();
        if self.is_wild(Fault::Rollback) {
            let all = self.nodes.keys().copied();
            let old: Vec<u64> = all.filter(|id| self.is_rolled_back(*id)).collect();
            for id in old {
                self.roll_forward(id);
            }
        }
    }
}
