//! Hits over the Redis protocol, against Valkey, twemproxy with Valkey, and PostgreSQL's prepared SELECT.
//!
//! The measure is keys per CPU second, which depends less than throughput on how clients and servers share the cores.

mod load;
mod report;
mod servers;

use std::time::Duration;

use serde::Serialize;

use self::load::{Client, Load, Sample};
pub(crate) use self::report::Report;
use self::servers::{Servers, System};
use crate::place::Place;
use crate::process::find;
use crate::rounds::{Scale, note};
use crate::workload::{Data, ROWS};

const DATA: Data = Data {
    keys: 10_000,
    ..ROWS
};

const PROGRAMS: [&str; 4] = ["setpriv", "valkey-server", "nutcracker", "node"];

/// A load, and the systems that take turns under it. gcache comes first.
#[derive(Serialize)]
struct Case {
    name: &'static str,
    load: Load,
    systems: &'static [System],
    /// Whether the client's CPU time counts in the comparison.
    includes_client: bool,
    /// The least ratios of gcache over other systems that are aimed for.
    goals: &'static [(System, f64)],
}

const ALL: &[System] = &[
    System::Gcache,
    System::NearCache,
    System::Valkey,
    System::Twemproxy,
    System::Postgres,
];

const GET: Load = Load {
    client: Client::Rust,
    connections: 64,
    depth: 1,
    keys_per_command: 1,
};

const CASES: [Case; 5] = [
    Case {
        name: "GET, 64 connections",
        load: GET,
        systems: ALL,
        includes_client: false,
        goals: &[(System::Twemproxy, 1.0), (System::Valkey, 0.7)],
    },
    Case {
        name: "16 pipelined GETs, 64 connections",
        load: Load { depth: 16, ..GET },
        systems: ALL,
        includes_client: false,
        goals: &[(System::Twemproxy, 2.0), (System::Postgres, 20.0)],
    },
    // twemproxy closes the connection on the HELLO that node-redis sends.
    Case {
        name: "Node.js, 32 GETs in flight",
        load: Load {
            client: Client::Node,
            connections: 1,
            depth: 32,
            ..GET
        },
        systems: &[System::Gcache, System::Valkey, System::Postgres],
        includes_client: true,
        goals: &[(System::Postgres, 5.0)],
    },
    Case {
        name: "One GET at a time",
        load: Load {
            connections: 1,
            ..GET
        },
        systems: ALL,
        includes_client: false,
        goals: &[],
    },
    Case {
        name: "MGET of 100 keys, 64 connections",
        load: Load {
            keys_per_command: 100,
            ..GET
        },
        systems: &[
            System::Gcache,
            System::NearCache,
            System::Valkey,
            System::Twemproxy,
        ],
        includes_client: false,
        goals: &[],
    },
];

/// The samples of a case, by system and then by round.
#[derive(Serialize)]
struct Comparison {
    #[serde(flatten)]
    case: Case,
    samples: Vec<Vec<Sample>>,
}

/// Starts all systems, checks every value, and measures each case in interleaved rounds.
pub(crate) async fn measure(scale: Scale) -> anyhow::Result<Report> {
    for program in PROGRAMS {
        find(program)?;
    }
    let place = Place::claim()?;
    let servers = Servers::start(&place).await?;
    let duration = Duration::from_secs(scale.seconds);
    let mut comparisons = Vec::new();
    for case in CASES {
        let rounds = scale.in_turns(scale.repeats, case.systems.len(), async |index| {
            let system = case.systems[index];
            let sample = load::run(case.load, servers.target(system), duration).await?;
            let (rate, cpu_us) = (sample.keys_per_second, sample.servers_cpu_us());
            note(&format!(
                "{}: {system} {rate:.0} keys/s, {cpu_us:.2} µs per key",
                case.name
            ));
            Ok(sample)
        });
        let samples = rounds.await?;
        comparisons.push(Comparison { case, samples });
    }
    Ok(Report::new(scale, servers.postgres_version(), comparisons))
}
