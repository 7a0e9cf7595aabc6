//! Simulates whole clusters from a seed: the real driver over a network, disks and clocks that fail.
//!
//! `world` is one run, from one queue of happenings; `faults` and `injure` break things, `churn` lets
//! nodes come and go, `clients` ask, `leases` and `leading` are the shells of the product's leases and leader,
//! `heal` mends everything and waits for agreement; `check` watches the promises of
//! [`Promise`](violation::Promise). `run` is where to begin reading.
//!
//! `ownership` is a simulator of its own: caches, moves and leases over a log that is taken for granted. So is
//! `changes`, for the change stream and its barriers, and `bootstrap`, for `cluster.bootstrap_expect`.
//!
//! Plain runs break nothing. Wild runs have faults besides that are rarer and worse (`wild`). Rollouts are
//! services of tasks that are started, replaced and stopped for ever (`rollout`), and break nothing. What wild runs
//! break is on a list, with what makes that impossible (`expected`).
//!
//! What decides is the product's code; here is only what waits, sends and breaks.
//!
//! Nothing in a run comes from outside its seed, so a seed that broke a promise breaks it again, and its
//! history can be read. `mistakes` shows that the checks find what they watch for.
//!
//! `GCACHE_SIM_SEEDS` says how many seeds, `GCACHE_SIM_SEED` from which one on.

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

/// Seeds of a batch, where nobody says how many.
const SEEDS: u64 = 2_000;

/// Wild seeds of a batch, where nobody says how many.
const WILD_SEEDS: u64 = 170;

/// The largest share of wild seeds that may end in a violation listed in `expected`; 10 to 12 % do. The list accepts a
/// violation whenever its fault occurred, so a new defect can hide there and show only as a higher rate.
const EXPECTED_PERCENT_MAX: u64 = 14;

/// Seeds after which every kind of fault must have happened.
const SEEDS_THAT_SEE_ALL: u64 = 300;

/// Seeds that are run twice.
const SEEDS_TWICE: u64 = 20;

/// Seeds that showed a defect once. They show it for as long as the simulator draws as it does.
///
/// 77, 131, 278: a leader that committed its own removal led on, or panicked. 9,018,889: a fail-over whose
/// outcome nobody learned was never proposed again. 21,003,390: a member got a lease while an operator's removal took
/// it down.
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
        assert!(hashes.insert(one.hash), "seed {seed} is as one before");
    }
}

#[test]
fn no_seed_breaks_a_promise() {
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
fn no_wild_seed_breaks_a_promise_but_as_expected() {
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
        "{count} seeds, {} events, {} broke what was expected, {:?}",
        batch.events, batch.expected, batch.seen
    );
}

#[test]
fn seeds_that_once_failed_break_no_promise() {
    for (kind, seed) in ONCE_FAILED {
        if run::run_as(kind, seed, None).violation.is_some() {
            panic!("{}", run::report(kind, seed, None));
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
