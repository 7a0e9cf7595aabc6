//! Simulates `cluster.bootstrap_expect`: the production decisions over disks, DNS and a network that fail.
//!
//! Raft is idealized, because it has its own simulation: any running member admits a node. `world` runs the nodes and
//! checks the guarantees, `faults` breaks and repairs things, and `bugs` shows that the checks catch each bug that the
//! protocol is there to prevent.
//!
//! `GCACHE_SIM_SEEDS` and `GCACHE_SIM_SEED` are as for the other simulations.

mod bugs;
mod faults;
mod world;

use self::bugs::Bug;
use self::world::{Counts, World};

/// The default number of histories.
const HISTORIES: u64 = 3_000;

/// What a batch of histories must contain to prove anything.
const EXPECTED: [&str; 9] = [
    "created",
    "created again after a disk loss",
    "crash before the cluster was published",
    "other node joined",
    "other node waited for a majority",
    "wiped node rejoined",
    "all restarted",
    "vote moved",
    "vote deleted",
];

/// Runs one history. Returns what happened in it, or the first violation.
fn run(seed: u64, bug: Option<Bug>) -> Result<Counts, String> {
    let result = World::new(seed, bug).run();
    result.map_err(|violation| format!("seed {seed}: {violation}"))
}

#[test]
fn no_bootstrap_violates_a_guarantee() {
    let first = crate::number("GCACHE_SIM_SEED", 0);
    let histories = crate::number("GCACHE_SIM_SEEDS", HISTORIES);
    let mut total = Counts::new();
    for seed in first..first + histories {
        for (name, count) in run(seed, None).unwrap_or_else(|it| panic!("{it}")) {
            *total.entry(name).or_default() += count;
        }
    }
    println!("{histories} histories, {total:?}");
    if histories >= HISTORIES {
        for name in EXPECTED {
            let count = total.get(name).copied().unwrap_or(0);
            assert!(count >= 5, "{name}: {count} in {histories} histories");
        }
    }
}

#[test]
fn a_seed_determines_its_history() {
    for seed in 0..20 {
        assert_eq!(run(seed, None), run(seed, None));
    }
}
