//! Simulates the change stream: PostgreSQL's commits, the reader and its spare, barriers, and reads of followed groups.
//!
//! The reader's state machine, the coverage, the read plans and the replicated state are the production code. The Raft log
//! is a list, and an acknowledged invalidation holds on every node, because both have their own simulations.
//!
//! `database` is PostgreSQL, `driver` the reader's task, `nodes` the subscribers and the spare, `reads` the cache and its
//! clients, `near_cache` a frontend's stream leases, `oracle` the guarantees. `bugs` shows that the oracle catches each bug
//! that the protocol is there to prevent. `statements` has separate histories, in which the groups are statement groups.
//! In those of `admissions`, one group gains and loses single statements, and in those of `store`, hooks keep its results.
//! `feed` has those of a proxy's store.
//!
//! `GCACHE_SIM_SEEDS` and `GCACHE_SIM_SEED` are as for the other simulations.

mod admissions;
mod bugs;
mod database;
mod driver;
mod faults;
mod feed;
mod near_cache;
mod nodes;
mod oracle;
mod reads;
mod statements;
mod store;
mod world;

use self::bugs::Bug;
use self::world::{Counts, World};
use crate::queue::MILLISECOND;

/// The default number of histories.
const HISTORIES: u64 = 300;

/// What a batch of histories must contain to prove anything.
const EXPECTED: [&str; 19] = [
    "plain hit",
    "token hit",
    "hit after barrier",
    "behind",
    "retained hit",
    "near-cache hit",
    "near-cache token hit",
    "renewed near-cache hit",
    "primary read",
    "partial barrier",
    "early barrier",
    "void barrier",
    "flush",
    "mapping",
    "continued group",
    "overflow",
    "reset_table",
    "mapping_failed",
    "late key",
];

/// Runs one history. Returns what happened in it, or the first violation.
fn run(seed: u64, bug: Option<Bug>) -> Result<Counts, String> {
    let result = World::new(seed, bug).run();
    result.map_err(|violation| format!("seed {seed}: {violation}"))
}

/// A kind of history, such as [`run`].
type Run = fn(u64, Option<Bug>) -> Result<Counts, String>;

/// Runs a batch of histories. One of at least the default size must contain all that is `expected`.
fn assert_no_violation(run: Run, default_histories: u64, expected: &[&str]) {
    let first = crate::number("GCACHE_SIM_SEED", 0);
    let histories = crate::number("GCACHE_SIM_SEEDS", default_histories);
    let mut total = Counts::new();
    for seed in first..first + histories {
        for (name, count) in run(seed, None).unwrap_or_else(|it| panic!("{it}")) {
            *total.entry(name).or_default() += count;
        }
    }
    println!("{histories} histories, {total:?}");
    if histories >= default_histories {
        for name in expected {
            let count = total.get(name).copied().unwrap_or(0);
            assert!(count >= 10, "{name}: {count} in {histories} histories");
        }
    }
}

#[test]
fn no_history_of_changes_violates_a_guarantee() {
    assert_no_violation(run, HISTORIES, &EXPECTED);
}

/// A full window takes longer than the reader's timeout for a batch, so resending on a timer would never catch up.
#[test]
fn a_slow_link_catches_up_without_a_violation() {
    for seed in 0..12 {
        let batch_time = [150, 400, 1500][seed as usize % 3] * MILLISECOND;
        let result = World::with_slow_link(seed, batch_time).run();
        result.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}

#[test]
fn a_seed_determines_its_history() {
    for seed in 0..3 {
        assert_eq!(run(seed, None), run(seed, None));
    }
}
