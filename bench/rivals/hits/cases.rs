//! The cases. Neighbors share most of their systems, which saves restarts. Pure.

use super::plan::Measure::{ServerCpu, Throughput};
use super::plan::Role::{NearCache, Postgres, Serve, ThreeNodes, TwelveNodes, Valkey};
use super::plan::{Case, Dataset, Load};

/// The parts that are not comparisons under a load, by their names for `--case`.
pub(crate) const INVALIDATION: &str = "invalidation";
pub(crate) const MEMORY: &str = "memory";

/// A near cache of the default size holds all of it.
pub(crate) const SMALL: Dataset = Dataset {
    keys: 10_000,
    is_uncached: false,
};

/// Three nodes with the minimum memory hold about 5% of it.
const UNCACHED: Dataset = Dataset {
    keys: 300_000,
    is_uncached: true,
};

const GET: Load = Load {
    dataset: SMALL,
    connections: 64,
    depth: 1,
    keys_per_command: 1,
};
const PIPELINED: Load = Load { depth: 16, ..GET };
const MGET: Load = Load {
    keys_per_command: 100,
    ..GET
};

/// The cases, in the order in which they run.
pub(crate) fn all() -> Vec<Case> {
    let hits = |id, title, load, measure| Case {
        id,
        title,
        load,
        subjects: &[Serve, ThreeNodes, NearCache],
        peers: &[Valkey, Postgres],
        measure,
    };
    let misses = |id, title, load, measure| {
        let dataset = UNCACHED;
        Case {
            subjects: &[Serve, ThreeNodes],
            peers: &[Postgres],
            ..hits(id, title, Load { dataset, ..load }, measure)
        }
    };
    let lone = Load {
        connections: 1,
        ..GET
    };
    vec![
        Case {
            subjects: &[Serve, ThreeNodes, NearCache, TwelveNodes],
            ..hits("get", "GET", GET, ServerCpu)
        },
        hits("pipelined", "Depth 16", PIPELINED, ServerCpu),
        hits("mget", "MGET of 100", MGET, ServerCpu),
        hits("lone", "Lone hit", lone, Throughput),
        misses("miss", "GET, miss", GET, ServerCpu),
        misses("lone-miss", "Lone miss", lone, Throughput),
    ]
}

/// Every name that `--case` accepts.
pub(crate) fn ids() -> Vec<&'static str> {
    let cases = all().into_iter().map(|case| case.id);
    cases.chain([INVALIDATION, MEMORY]).collect()
}
