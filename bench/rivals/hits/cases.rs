//! The cases and their pairings. Neighbors share most of their systems, which saves restarts. Pure.

use super::plan::Measure::{Latency, ServerCpu, Throughput};
use super::plan::Role::{
    AllKeys, FixedNode, FixedWorkers, Gcache, MultiGet, NearCache, Nginx, OneKey, OneKeyLeased,
    Postgres, Redis, Serve, ThreeNodes, TwelveNodes, Valkey,
};
use super::plan::{Case, Client, Dataset, Load, Protocol};

/// The parts that are not comparisons under a load, by their names for `--case`.
pub(crate) const INVALIDATION: &str = "invalidation";
pub(crate) const MEMORY: &str = "memory";

/// A near cache of the default size holds all of it.
pub(crate) const SMALL: Dataset = Dataset {
    keys: 10_000,
    value_bytes: 100,
    is_zipf: false,
    is_padded: true,
    is_uncached: false,
};

/// Three nodes with the minimum memory hold about 5% of it.
const UNCACHED: Dataset = Dataset {
    keys: 300_000,
    is_uncached: true,
    ..SMALL
};

const GET: Load = Load {
    dataset: SMALL,
    protocol: Protocol::Resp,
    client: Client::Rust,
    connections: 64,
    depth: 1,
    keys_per_command: 1,
    is_one_key: false,
};
const PIPELINED: Load = Load { depth: 16, ..GET };
const LOOKUPS: Load = Load {
    dataset: Dataset {
        keys: 10 * SMALL.keys,
        ..SMALL
    },
    connections: 50,
    ..PIPELINED
};
const MGET: Load = Load {
    keys_per_command: 100,
    ..GET
};
const HTTP: Load = Load {
    protocol: Protocol::Http,
    ..GET
};

/// The cases of `--only hits`, in the order in which they run.
pub(crate) fn all() -> Vec<Case> {
    let (topologies, peers) = ([Serve, ThreeNodes, NearCache], [Valkey, Postgres]);
    let hits = |id, title, load, measure| {
        Case::new(id, title, load).pair_all(&topologies, &peers, measure)
    };
    let misses = |id, title, load, measure| {
        let load = Load {
            dataset: UNCACHED,
            ..load
        };
        Case::new(id, title, load).pair_all(&[Serve, ThreeNodes], &[Postgres], measure)
    };
    let lone = Load {
        connections: 1,
        ..GET
    };
    let crowd = Load {
        connections: 256,
        ..HTTP
    };
    vec![
        Case::new("get", "GET", GET).pair_all(
            &[Serve, ThreeNodes, NearCache, TwelveNodes],
            &peers,
            ServerCpu,
        ),
        hits("pipelined", "Depth 16", PIPELINED, ServerCpu),
        hits("mget", "MGET of 100", MGET, ServerCpu),
        hits("lone", "Lone hit", lone, Throughput),
        Case::new("http", "HTTP GET", HTTP).pair(Serve, Nginx, ServerCpu),
        Case::new("http-256", "HTTP GET, 256 connections", crowd).pair(
            Gcache,
            FixedWorkers,
            Throughput,
        ),
        misses("miss", "GET, miss", GET, ServerCpu),
        misses("lone-miss", "Lone miss", lone, Throughput),
    ]
}

/// The cases of `--only hits` that run only if `--case` names them.
pub(crate) fn optional() -> Vec<Case> {
    let http = |id, title, connections| {
        Case::new(
            id,
            title,
            Load {
                connections,
                ..HTTP
            },
        )
        .pair(Gcache, FixedWorkers, Throughput)
    };
    let scale = |id, title, load| {
        Case::new(id, title, load).pair_all(&[ThreeNodes, TwelveNodes], &[Gcache], ServerCpu)
    };
    let near = |id, title, load, peer| {
        Case::new(id, title, load).pair_all(&[NearCache], &[ThreeNodes, peer], ServerCpu)
    };
    let large = |keys| Load {
        dataset: Dataset {
            keys,
            value_bytes: 256 << 10,
            ..SMALL
        },
        ..HTTP
    };
    // The traffic of a Node.js client, which multiplexes one connection.
    let multiplexed = Load {
        connections: 1,
        depth: 32,
        ..GET
    };
    vec![
        http("http-1", "HTTP GET, 1 connection", 1),
        http("http-16", "HTTP GET, 16 connections", 16),
        Case::new("nodejs", "One connection, 32 in flight", multiplexed)
            .pair(Gcache, Postgres, ServerCpu),
        scale("scale-get", "GET by cluster size", GET),
        scale("scale-pipelined", "Depth 16 by cluster size", PIPELINED),
        Case::new("node", "Node alone, 50 × 16", LOOKUPS).pair(FixedNode, Redis, ServerCpu),
        near("near-http", "HTTP GET, near cache", HTTP, Nginx),
        near("near-get", "GET, near cache", GET, Valkey),
        near("near-pipelined", "Depth 16, near cache", PIPELINED, Valkey),
        near("near-mget", "MGET of 100, near cache", MGET, Valkey),
        Case::new("large", "256 KiB values", large(256)).pair(Gcache, Nginx, ServerCpu),
        near("near-large", "256 KiB values, near cache", large(32), Nginx),
    ]
}

/// Every name that `--case` accepts with `--only hits`.
pub(crate) fn ids() -> Vec<&'static str> {
    let cases = all().into_iter().chain(optional()).map(|case| case.id);
    cases.chain([INVALIDATION, MEMORY]).collect()
}

/// The cases of `--only http`. Each varies one parameter of 64 connections, 10,000 keys and 100 B values.
pub(crate) fn wrk(threads: usize) -> Vec<Case> {
    let dataset = Dataset {
        is_zipf: true,
        is_padded: false,
        ..SMALL
    };
    let base = Load {
        dataset,
        client: Client::Wrk { threads },
        ..HTTP
    };
    let connections = |connections| Load {
        connections,
        ..base
    };
    let rows = |keys, value_bytes| Load {
        dataset: Dataset {
            keys,
            value_bytes,
            ..dataset
        },
        ..base
    };
    // The warm-up determines the rate.
    let paced = Load {
        client: Client::Loadgen { rate: 0 },
        ..base
    };
    let one_key = Load {
        is_one_key: true,
        ..base
    };
    let case = |id, title, load| Case::new(id, title, load).with(&[FixedWorkers, Nginx]);
    let paired = |id, title, count| {
        case(id, title, connections(count)).pair(FixedWorkers, Nginx, Throughput)
    };
    vec![
        paired("wrk-16", "HTTP GET, 16 connections", 16),
        paired("wrk-64", "HTTP GET, 64 connections", 64),
        paired("wrk-256", "HTTP GET, 256 connections", 256),
        case("fixed-rate", "HTTP GET at a fixed rate", paced).pair(FixedWorkers, Nginx, Latency),
        Case::new("multi-get", "HTTP multi-get", base).pair(MultiGet, FixedWorkers, Throughput),
        case("wrk-1024", "HTTP GET, 1,024 connections", connections(1024)),
        case("wrk-one-key", "HTTP GET, one key", one_key),
        case("wrk-million", "HTTP GET, 1M keys", rows(1_000_000, 100)),
        case("wrk-1k", "HTTP GET, 1 KiB", rows(10_000, 1 << 10)),
        case("wrk-16k", "HTTP GET, 16 KiB", rows(10_000, 16 << 10)),
        case("wrk-256k", "HTTP GET, 256 KiB", rows(256, 256 << 10)),
    ]
}

/// The cases of `--only lookups`.
pub(crate) fn lookups() -> Vec<Case> {
    let case = |id, title, connections| {
        let load = Load {
            connections,
            ..LOOKUPS
        };
        Case::new(id, title, load).pair(FixedNode, Redis, ServerCpu)
    };
    vec![
        case("lookups-1", "Node lookups, 1 × 16", 1),
        case("lookups-4", "Node lookups, 4 × 16", 4),
        case("lookups-50", "Node lookups, 50 × 16", 50),
    ]
}

/// The case of `--only hot`.
pub(crate) fn hot() -> Vec<Case> {
    let load = Load {
        dataset: Dataset {
            is_padded: false,
            ..SMALL
        },
        client: Client::Wrk { threads: 1 },
        connections: 32,
        ..HTTP
    };
    let case =
        Case::new("hot", "Hot key, two frontends and three nodes", load).with(&[AllKeys, OneKey]);
    vec![case.pair(OneKeyLeased, AllKeys, Throughput)]
}
