//! Runs one seed, or many on all cores, and reports invariant violations.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use gcache_raft::driver::QUIET_TICKS;
use gcache_raft::driver::injected_bug::InjectedBug;
use parking_lot::Mutex;

use crate::expected;
use crate::faults::{Fault, Seen};
use crate::lapses::Lapse;
use crate::leases;
use crate::rollout::{Deeds, Operation};
use crate::violation::{Checked, Violation};
use crate::wild::Wild;
use crate::world::{EVENTS_MIN, Happening, World};

/// The most events of a run before it is healed.
const EVENTS_MAX: u64 = 3_200;

/// A bug injected into all nodes of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// A driver bug.
    #[cfg_attr(
        not(feature = "simulation"),
        expect(dead_code, reason = "nobody can ask for one")
    )]
    Driver(InjectedBug),
    /// A lease bug.
    Lease(Lapse),
}

/// The fault profile of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Everyday faults, which must cause no violation.
    Plain,
    /// Also faults that occur once in years.
    Wild,
    /// A service starts, replaces and stops tasks, which never come back.
    Rollout,
}

impl Kind {
    /// Whether members have leases and a leader in this seed's run, when no bug is injected.
    pub(crate) fn has_leases(self, seed: u64) -> bool {
        match self {
            Self::Plain => leases::has_leases(seed),
            Self::Wild => false,
            Self::Rollout => true,
        }
    }

    /// The initial events.
    pub(crate) fn first(self) -> Vec<Happening> {
        match self {
            Self::Plain | Self::Wild => vec![Happening::Ask, Happening::Churn, Happening::Fault],
            Self::Rollout => vec![Happening::Ask],
        }
    }
}

/// The result of one run.
pub(crate) struct Run {
    pub(crate) violation: Option<Violation>,
    /// The wild fault kinds of the run.
    pub(crate) wild: Vec<Fault>,
    /// The operation, if the run is a rollout.
    pub(crate) operation: Option<Operation>,
    pub(crate) deeds: Deeds,
    pub(crate) events: u64,
    pub(crate) seen: Seen,
    pub(crate) hash: u64,
    /// The last lines of its history, if they were kept.
    pub(crate) lines: Vec<String>,
}

/// Runs `seed` as a run of this kind.
pub(crate) fn run_as(kind: Kind, seed: u64, flaw: Option<Flaw>) -> Run {
    watch(seed, kind, flaw, QUIET_TICKS, false)
}

/// Runs a seed that is listed for its scenario. Each message takes random draws, so the leader omits no heartbeat here:
/// otherwise any change to that rule would lose scenarios that take tens of thousands of seeds to find.
pub(crate) fn replay(kind: Kind, seed: u64) -> Run {
    watch(seed, kind, None, 0, true)
}

fn watch(seed: u64, kind: Kind, flaw: Option<Flaw>, quiet_ticks: u64, is_told: bool) -> Run {
    let mut world = match World::new(seed, kind, flaw, quiet_ticks, is_told) {
        Ok(world) => world,
        Err(violation) => {
            return Run {
                violation: Some(violation),
                wild: Vec::new(),
                operation: None,
                deeds: Deeds::new(),
                events: 0,
                seen: Seen::default(),
                hash: 0,
                lines: Vec::new(),
            };
        }
    };
    let violation = live(&mut world).err();
    let wild = world.wild.as_ref().map(|wild| wild.kinds().to_vec());
    Run {
        violation,
        wild: wild.unwrap_or_default(),
        operation: world.rollout.as_ref().map(|rollout| rollout.operation),
        deeds: world
            .rollout
            .as_ref()
            .map_or_else(Deeds::new, |rollout| rollout.deeds.clone()),
        events: world.events,
        seen: world.seen,
        hash: world.trace.hash(),
        lines: world.trace.lines(),
    }
}

/// Executes a whole run.
fn live(world: &mut World) -> Checked {
    if world.rollout.is_some() {
        return world.roll_out();
    }
    let events = world.dice.within(EVENTS_MIN..EVENTS_MAX);
    let lasts = world.wild.as_ref().map_or(0, Wild::lasts);
    while world.events < events || world.queue.now() < lasts {
        world.step()?;
    }
    world.recover()?;
    world.try_divergence()
}

/// The result of many runs.
pub(crate) struct Batch {
    pub(crate) seen: Seen,
    pub(crate) events: u64,
    pub(crate) shortest: u64,
    /// The lowest seed that violated an invariant.
    pub(crate) broken: Option<u64>,
    /// The number of runs with an expected violation.
    pub(crate) expected: u64,
    /// What tasks did in rollouts.
    pub(crate) deeds: Deeds,
}

/// Runs `count` seeds starting at `first`, on all cores, until one violates an invariant.
pub(crate) fn run_many(first: u64, count: u64, flaw: Option<Flaw>) -> Batch {
    run_many_as(Kind::Plain, first, count, flaw)
}

/// Runs `count` seeds starting at `first` as runs of this kind, on all cores, until one has an unexpected violation.
pub(crate) fn run_many_as(kind: Kind, first: u64, count: u64, flaw: Option<Flaw>) -> Batch {
    let next = AtomicU64::new(0);
    let batch = Mutex::new(Batch {
        seen: Seen::default(),
        events: 0,
        shortest: u64::MAX,
        broken: None,
        expected: 0,
        deeds: Deeds::new(),
    });
    let work = || loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= count || batch.lock().broken.is_some() {
            return;
        }
        let seed = first.wrapping_add(number);
        let run = run_as(kind, seed, flaw);
        let mut batch = batch.lock();
        batch.seen.merge(&run.seen);
        batch.events += run.events;
        for (deed, times) in &run.deeds {
            *batch.deeds.entry(*deed).or_default() += times;
        }
        let is_expected = expected::accepts(&run);
        if flaw.is_none() && is_expected {
            batch.expected += 1;
        } else if run.violation.is_some() {
            batch.broken = Some(batch.broken.map_or(seed, |other| other.min(seed)));
        } else {
            batch.shortest = batch.shortest.min(run.events);
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    batch.into_inner()
}

/// The report for a failing seed: the violated invariant and the last lines of its history.
pub(crate) fn report(kind: Kind, seed: u64, flaw: Option<Flaw>) -> impl fmt::Display {
    let run = watch(seed, kind, flaw, QUIET_TICKS, true);
    let told = run.violation.map_or_else(
        || "a second run has no violation: the simulation is not deterministic".to_owned(),
        |violation| violation.to_string(),
    );
    format!(
        "{kind:?} seed {seed}, {:?} {:?}: {told}\nits last lines:\n{}\nagain: GCACHE_SIM_SEED={seed} GCACHE_SIM_SEEDS=1",
        run.wild,
        run.operation,
        run.lines.join("\n")
    )
}
