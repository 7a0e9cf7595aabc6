//! The traces, fixed before any policy was tuned on them: names, seeds, lengths.
//!
//! Sixteen access patterns over a million keys, each with a capacity of 1% and of 10% of the keys. Those named after
//! companies are synthesized from published statistics, not recorded. They omit bursts, daily cycles, correlated keys,
//! and shifts in popularity, which have their own traces.
//!
//!  - `twitter-*`: the Zipf exponent, one-hit wonders and TTLs of clusters 29, 45 and 52 in `stat/2020Mar.md` of
//!    github.com/twitter/cache-trace, which accompanies Yang, Yue and Rashmi, "A large scale analysis of hundreds of
//!    in-memory cache clusters at Twitter" (OSDI 2020). The authors recommend 45 and 52, among others, for studying
//!    eviction. Writes are omitted, because gcache is a read-through cache.
//!  - `meta-etc`: the ETC pool of Atikoglu et al., "Workload analysis of a large-scale key-value store" (SIGMETRICS
//!    2012). Sizes follow their model. With the exponent 1.2, half of the million keys get 1% of the requests, as they
//!    report.
//!  - `meta-graph`: requests per key in `hit_ratio/graph_cache_leader_assocs/pop.json` of CacheBench, which accompanies
//!    Berg et al., "The CacheLib caching engine" (OSDI 2020). Its 28 million keys are scaled down to a million, and
//!    11.6% of the requests are one-hit wonders. Its sizes are not used.

use rand::{RngExt, SeedableRng};

use crate::draws::{Popularity, Random, Step, choice, etc_bytes, spread_bytes};
use crate::keys::{KEYS, Keys, latest, lifetimes, scans, shifting, with_once, zipf};
use crate::replay::{FOR_EVER_MS, Request, Trace, Unit, Verb};

/// The entry size in traces with a fixed size.
const BYTES: u32 = 116;

/// Each capacity in percent of the keys, with the number of requests that warm and measure such a cache.
const ROOMS: [(u32, u32); 2] = [(1, 750_000), (10, 1_500_000)];

/// Microseconds between requests in traces with TTLs: a thousand requests per second.
const INTERVAL_US: u64 = 1_000;

/// In cluster 29, 2% of all keys are live at once (0.9 of 40.5 GB). This trace matches that at 160,000 requests per
/// hour.
const CLUSTER_29_US: u64 = 22_500;

/// The key popularity of CacheBench's graph cache.
const GRAPH: [Step; 13] = [
    (3, 188.6),
    (10, 201.7),
    (30, 206.9),
    (100, 213.9),
    (300, 223.4),
    (1_000, 240.8),
    (3_000, 269.2),
    (10_000, 326.5),
    (30_000, 408.6),
    (100_000, 552.7),
    (200_000, 673.8),
    (400_000, 814.2),
    (1_000_000, 1_000.0),
];

/// The parameters from which a trace is generated.
struct Recipe {
    name: &'static str,
    unit: Unit,
    interval_us: u64,
    bytes: fn(u32) -> u32,
    ttl_ms: fn(u32) -> u32,
    /// One in this many requests is an invalidation.
    delete_one_of: Option<u32>,
    /// Takes the capacity in entries.
    keys: fn(u32) -> Keys,
}

/// Fixed-size entries that never expire.
const PLAIN: Recipe = Recipe {
    name: "",
    unit: Unit::Entries,
    interval_us: INTERVAL_US,
    bytes: |_| BYTES,
    ttl_ms: |_| FOR_EVER_MS,
    delete_one_of: None,
    keys: |_| zipf(0.99),
};

const RECIPES: [Recipe; 16] = [
    Recipe {
        name: "zipf-0.7",
        keys: |_| zipf(0.7),
        ..PLAIN
    },
    Recipe {
        name: "zipf-0.9",
        keys: |_| zipf(0.9),
        ..PLAIN
    },
    Recipe {
        name: "zipf-0.99",
        ..PLAIN
    },
    Recipe {
        name: "zipf-1.2",
        keys: |_| zipf(1.2),
        ..PLAIN
    },
    Recipe {
        name: "scans",
        keys: |_| scans(),
        ..PLAIN
    },
    // The loop is 25% larger than the cache.
    Recipe {
        name: "loop",
        keys: |room| Box::new(move |i, _| i % (room + room / 4)),
        ..PLAIN
    },
    Recipe {
        name: "shift-slow",
        keys: |_| shifting(1_000_000, true),
        ..PLAIN
    },
    Recipe {
        name: "shift-at-once",
        keys: |_| shifting(500_000, false),
        ..PLAIN
    },
    Recipe {
        name: "latest",
        keys: |_| latest(),
        ..PLAIN
    },
    Recipe {
        name: "sizes",
        unit: Unit::PayloadBytes,
        bytes: spread_bytes,
        keys: |_| zipf(0.9),
        ..PLAIN
    },
    Recipe {
        name: "ttl",
        ttl_ms: lifetimes,
        delete_one_of: Some(50),
        ..PLAIN
    },
    Recipe {
        name: "twitter-29",
        interval_us: CLUSTER_29_US,
        ttl_ms: |key| choice(key, &[(67, 3_600_000), (33, 7_200_000)]),
        keys: |_| with_once(Popularity::zipf(KEYS, 1.232_3), 10),
        ..PLAIN
    },
    Recipe {
        name: "twitter-45",
        keys: |_| with_once(Popularity::zipf(KEYS, 0.637_2), 168),
        ..PLAIN
    },
    Recipe {
        name: "twitter-52",
        keys: |_| with_once(Popularity::zipf(KEYS, 1.211_7), 6),
        ..PLAIN
    },
    Recipe {
        name: "meta-etc",
        unit: Unit::PayloadBytes,
        bytes: etc_bytes,
        keys: |_| zipf(1.2),
        ..PLAIN
    },
    Recipe {
        name: "meta-graph",
        keys: |_| with_once(Popularity::Table(&GRAPH), 116),
        ..PLAIN
    },
];

/// The traces whose name contains one of `wanted`, or all if it is empty. Lazy, because each takes up to 24 MB.
pub(crate) fn traces(wanted: &[String]) -> impl Iterator<Item = Trace> {
    let is_wanted = |recipe: &&Recipe| {
        wanted.is_empty()
            || wanted
                .iter()
                .any(|part| recipe.name.contains(part.as_str()))
    };
    let chosen: Vec<&Recipe> = RECIPES.iter().filter(is_wanted).collect();
    chosen
        .into_iter()
        .flat_map(|recipe| ROOMS.map(|room| make(recipe, room)))
}

fn make(recipe: &Recipe, (percent, requests): (u32, u32)) -> Trace {
    let entries = KEYS / 100 * percent;
    let room = match recipe.unit {
        Unit::Entries => entries.into(),
        Unit::PayloadBytes => {
            let all: u64 = (0..KEYS).map(|key| u64::from((recipe.bytes)(key))).sum();
            all / 100 * u64::from(percent)
        }
    };
    let mut random = Random::seed_from_u64(23);
    let mut keys = (recipe.keys)(entries);
    let requests = (0..requests).map(|number| {
        let key = keys(number, &mut random);
        let is_delete = recipe
            .delete_one_of
            .is_some_and(|all| random.random_range(0..all) == 0);
        Request {
            key,
            bytes: (recipe.bytes)(key),
            ttl_ms: (recipe.ttl_ms)(key),
            verb: if is_delete { Verb::Delete } else { Verb::Get },
        }
    });
    Trace {
        name: recipe.name,
        room,
        unit: recipe.unit,
        interval_us: recipe.interval_us,
        requests: requests.collect(),
    }
}
