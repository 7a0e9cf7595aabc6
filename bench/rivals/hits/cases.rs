//! The cases and their goals. Neighbors share most of their systems, which saves restarts. Pure.

use super::plan::Measure::{GainKept, ServerCpu, Throughput, TotalCpu};
use super::plan::Role::{
    FixedWorkers, Gcache, GcacheWithWrites, NearCache, NearCacheHttp, NearCacheWithWrites, Nginx,
    Node, Postgres, Redis, TenTimesKeys, ThreeNodes, TwelveNodes, Twemproxy, Valkey,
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
};

const LARGE: Dataset = Dataset {
    keys: 256,
    value_bytes: 256 << 10,
    is_zipf: false,
};

/// These two have so many keys that a near cache of the default size serves about 90% of the reads.
const SKEWED: Dataset = Dataset {
    keys: 190_000,
    is_zipf: true,
    ..SMALL
};
const LARGE_SKEWED: Dataset = Dataset {
    keys: 86,
    is_zipf: true,
    ..LARGE
};

const GET: Load = Load {
    dataset: SMALL,
    protocol: Protocol::Resp,
    client: Client::Rust,
    connections: 64,
    depth: 1,
    keys_per_command: 1,
};
const PIPELINED: Load = Load { depth: 16, ..GET };
const MGET: Load = Load {
    keys_per_command: 100,
    ..GET
};
const HTTP: Load = Load {
    protocol: Protocol::Http,
    ..GET
};

/// All cases, in the order in which they run.
pub(crate) fn all() -> Vec<Case> {
    [http(), resp(), scaling(), near_cache(), large_values()].concat()
}

/// Every name that `--case` accepts.
pub(crate) fn ids() -> Vec<&'static str> {
    let cases = all().into_iter().map(|case| case.id);
    cases.chain([INVALIDATION, MEMORY]).collect()
}

fn http() -> Vec<Case> {
    let case = |id, title, connections| {
        let load = Load {
            connections,
            ..HTTP
        };
        Case::new(id, title, load)
            .goal(Gcache, FixedWorkers, ServerCpu, 0.95)
            .goal(Gcache, FixedWorkers, Throughput, 0.95)
    };
    vec![
        case("http-1", "HTTP GET, 1 connection", 1),
        case("http-16", "HTTP GET, 16 connections", 16),
        case("http", "HTTP GET, 64 connections", 64)
            .goal(Gcache, Nginx, ServerCpu, 1.5)
            .goal(Gcache, Nginx, Throughput, 1.5)
            .goal(Gcache, Postgres, ServerCpu, 2.5),
        case("http-256", "HTTP GET, 256 connections", 256).goal(Gcache, Nginx, Throughput, 1.5),
    ]
}

fn resp() -> Vec<Case> {
    let node_js = Load {
        client: Client::NodeJs,
        connections: 1,
        depth: 32,
        ..GET
    };
    let lone = Load {
        connections: 1,
        ..GET
    };
    vec![
        Case::new("get", "RESP GET", GET)
            .goal(Gcache, Valkey, ServerCpu, 0.7)
            .goal(Gcache, Twemproxy, ServerCpu, 1.0),
        Case::new("pipelined", "RESP, depth 16", PIPELINED)
            .goal(Gcache, Valkey, ServerCpu, 0.7)
            .goal(Gcache, Twemproxy, ServerCpu, 2.0)
            .goal(Gcache, Postgres, ServerCpu, 20.0),
        Case::new("mget", "MGET of 100", MGET).goal(Gcache, Valkey, ServerCpu, 0.45),
        Case::new("nodejs", "Node.js, 32 in flight", node_js).goal(Gcache, Postgres, TotalCpu, 5.0),
        Case::new("lone", "One read at a time", lone)
            .with(&[Gcache, NearCache, NearCacheHttp, Valkey])
            .goal(NearCache, Postgres, Throughput, 1.0)
            .goal(NearCacheHttp, Postgres, Throughput, 1.0),
    ]
}

fn scaling() -> Vec<Case> {
    let sizes = [Gcache, ThreeNodes, TwelveNodes, TenTimesKeys];
    let node = Load {
        dataset: Dataset {
            keys: 10 * SMALL.keys,
            ..SMALL
        },
        connections: 50,
        ..PIPELINED
    };
    vec![
        Case::new("scale-get", "RESP GET by cluster size", GET).with(&sizes),
        Case::new("scale-pipelined", "Depth 16 by cluster size", PIPELINED).with(&sizes),
        Case::new("node", "Node alone, 50 × 16", node).goal(Node, Redis, ServerCpu, 1.2),
    ]
}

fn near_cache() -> Vec<Case> {
    let case = |id, title, load| {
        let load = Load {
            dataset: SKEWED,
            ..load
        };
        Case::new(id, title, load).with(&[NearCache, Gcache])
    };
    let with_writes = |case: Case| case.goal(NearCacheWithWrites, GcacheWithWrites, GainKept, 0.8);
    vec![
        with_writes(case("near-http", "HTTP GET, near cache", HTTP))
            .goal(NearCache, Nginx, ServerCpu, 2.0)
            .goal(NearCache, Postgres, ServerCpu, 3.0),
        with_writes(case("near-get", "RESP GET, near cache", GET))
            .goal(NearCache, Valkey, ServerCpu, 0.9),
        with_writes(case("near-pipelined", "Depth 16, near cache", PIPELINED))
            .goal(NearCache, Valkey, ServerCpu, 1.0),
        case("near-mget", "MGET of 100, near cache", MGET).goal(NearCache, Valkey, ServerCpu, 0.9),
    ]
}

fn large_values() -> Vec<Case> {
    let case = |id, title, dataset| Case::new(id, title, Load { dataset, ..HTTP });
    vec![
        case("large", "256 KiB values", LARGE).goal(Gcache, Nginx, ServerCpu, 0.9),
        case("near-large", "256 KiB values, near cache", LARGE_SKEWED)
            .goal(NearCache, Nginx, ServerCpu, 2.0),
    ]
}
