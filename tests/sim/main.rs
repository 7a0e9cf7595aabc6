//! Simulates whole clusters from a seed: the production Raft driver over a faulty network, disks and clocks.
//!
//! `world` is one run, driven by one event queue. `faults` and `injure` inject faults, `churn` changes the membership,
//! `clients` sends requests, and `leases` and `leading` are the I/O shells of the production leases and leader. `heal`
//! ends all faults and waits for convergence, and `check` verifies the invariants in [`Promise`](violation::Promise).
//! Start reading at `run`.
//!
//! `ownership` is a separate simulator of caches, moves and leases over an idealized log. So are `changes`, for the
//! change stream and its barriers, and `bootstrap`, for `cluster.bootstrap_expect`.
//!
//! Plain runs allow no violation. Wild runs add rarer and more severe faults (`wild`). Rollouts are services whose
//! tasks are started, replaced and stopped permanently (`rollout`), and allow no violation. `expected` lists the
//! violations of wild runs, with the assumptions that rule them out.
//!
//! Production code makes all decisions. The simulator only waits, sends and injects faults.
//!
//! A run depends only on its seed, so a violation is reproducible and its history can be inspected. `mistakes` shows
//! that the checks detect injected bugs.
//!
//! `GCACHE_SIM_SEEDS` sets the number of seeds, and `GCACHE_SIM_SEED` the first one.

mod bootstrap;
mod changes;
mod check;
mod churn;
mod clients;
mod cluster;
mod connections;
mod damage;
mod demand;
mod dice;
mod disk;
mod effects;
mod expected;
mod faults;
mod heal;
mod injure;
mod lapses;
mod leading;
mod leases;
#[cfg(feature = "simulation")]
mod mistakes;
mod network;
mod node;
mod ownership;
mod queue;
mod rollout;
mod run;
mod times;
mod trace;
mod violation;
mod wild;
mod wire;
mod world;

use std::collections::BTreeSet;

use crate::faults::Fault;
use crate::run::Kind;
use crate::world::EVENTS_MIN;

/// The default number of seeds in a batch.
const SEEDS: u64 = 2_000;

/// The default number of wild seeds in a batch.
const WILD_SEEDS: u64 = 170;

/// The largest share of wild seeds that may end in a violation listed in `expected`; 10 to 12 % do. The list accepts a
/// violation whenever its fault occurred, so a new defect can hide there and show only as a higher rate.
const EXPECTED_PERCENT_MAX: u64 = 14;

/// Seeds after which every kind of fault must have happened.
const SEEDS_THAT_SEE_ALL: u64 = 300;

/// Seeds that are run twice.
const SEEDS_TWICE: u64 = 20;

/// Seeds that once exposed a defect. They reproduce its scenario only while the simulator's random draws are unchanged.
///
/// 77, 131, 278: a leader that committed its own removal kept leading, or panicked. 9,018,889: a failover with an
/// unknown outcome was never proposed again. 21,003,390: a member got a lease while an operator's removal marked it
/// down.
const ONCE_FAILED: [(Kind, u64); 6] = [
    (Kind::Plain, 77),
    (Kind::Plain, 131),
    (Kind::Plain, 278),
    (Kind::Plain, 9_012_247),
    (Kind::Wild, 9_018_889),
    (Kind::Plain, 21_003_390),
];

#[test]
fn same_seed_same_history() {
    let mut hashes = BTreeSet::new();
    for (seed, kind) in (0..SEEDS_TWICE).flat_map(|seed| [(seed, Kind::Plain), (seed, Kind::Wild)])
    {
        let (one, other) = (run::run_as(kind, seed, None), run::run_as(kind, seed, None));
        assert_eq!(
            (one.hash, one.events, one.seen),
            (other.hash, other.events, other.seen)
        );
        assert!(hashes.insert(one.hash), "seed {seed} repeats a history");
    }
}

#[test]
fn no_seed_violates_a_guarantee() {
    let (first, count) = (
        number("GCACHE_SIM_SEED", 0),
        number("GCACHE_SIM_SEEDS", SEEDS),
    );
    let batch = run::run_many(first, count, None);
    if let Some(seed) = batch.broken {
        panic!("{}", run::report(Kind::Plain, seed, None));
    }
    assert!(
        batch.shortest >= EVENTS_MIN,
        "a run of {} events",
        batch.shortest
    );
    if count >= SEEDS_THAT_SEE_ALL {
        let missing = batch.seen.missing(&Fault::PLAIN);
        assert!(missing.is_empty(), "no run saw {missing:?}");
    }
    println!("{count} seeds, {} events, {:?}", batch.events, batch.seen);
}

#[test]
fn no_wild_seed_violates_a_guarantee_unexpectedly() {
    let (first, count) = (
        number("GCACHE_SIM_SEED", 0),
        number("GCACHE_SIM_SEEDS", WILD_SEEDS),
    );
    let batch = run::run_many_as(Kind::Wild, first, count, None);
    if let Some(seed) = batch.broken {
        panic!("{}", run::report(Kind::Wild, seed, None));
    }
    if count >= WILD_SEEDS {
        assert!(
            batch.expected * 100 <= count * EXPECTED_PERCENT_MAX,
            "{} of {count} seeds ended in an allowed violation; the limit is {EXPECTED_PERCENT_MAX} %",
            batch.expected
        );
        let missing = batch.seen.missing(&Fault::WILD);
        assert!(missing.is_empty(), "no run saw {missing:?}");
    }
    println!(
        "{count} seeds, {} events, {} expected violations, {:?}",
        batch.events, batch.expected, batch.seen
    );
}

#[test]
fn regression_seeds_pass() {
    for (kind, seed) in ONCE_FAILED {
        let run = run::replay(kind, seed);
        if let Some(violation) = run.violation {
            panic!(
                "{kind:?} seed {seed}: {violation}\n{}",
                run.lines.join("\n")
            );
        }
    }
}

/// The number in an environment variable.
pub(crate) fn number(name: &str, otherwise: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text
            .parse()
            .unwrap_or_else(|_| panic!("{name} is a number, not {text:?}")),
        Err(_) => otherwise,
    }
}
