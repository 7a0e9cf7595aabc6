//! Look-ups at a node over its pipeline, against Redis's GET at the same depth: so many connections,
//! each with a group of 16 in flight, and the next group when all 16 have answered.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use gcache::rpc::pipeline::Pipeline;
use gcache::shutdown::Shutdown;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::fill;
use crate::fill::fill_and_check;
use crate::node;
use crate::place::Place;
use crate::process::{Process, find};
use crate::rounds::{Contest, Ratio, Scale, Setting, WORKERS, note};
use crate::servers::{self, Contestant, Server};
use crate::workload::ROWS;

/// Look-ups in one group.
const DEPTH: usize = 16;

/// The numbers of connections.
const CONNECTIONS: [usize; 3] = [1, 4, 50];

/// Look-ups by which the rate of redis-benchmark, which counts and does not watch the clock, is learnt.
const TRIAL: usize = 200_000;

/// Whom we compare.
const GCACHE: &str = "gcache";
const REDIS: &str = "Redis";

/// All that was seen at one number of connections.
#[derive(Serialize)]
pub(crate) struct Comparison {
    pub(crate) connections: usize,
    pub(crate) settings: Vec<Measured>,
    /// Per second of the server's processor time, by the settings that serve each best there.
    pub(crate) gcache_over_redis_per_core: Ratio,
    /// Per second, by the settings that serve each best there.
    pub(crate) gcache_over_redis: Ratio,
}

/// Medians of one setting, and the samples they are of.
#[derive(Serialize)]
pub(crate) struct Measured {
    #[serde(flatten)]
    pub(crate) setting: Setting,
    pub(crate) per_second: f64,
    pub(crate) per_server_core_second: f64,
    samples: Vec<Sample>,
}

/// One slot.
#[derive(Clone, Copy, Serialize)]
struct Sample {
    per_second: f64,
    per_server_core_second: f64,
}

/// Measures at each number of connections, in turns.
pub(crate) async fn measure(place: &Place, scale: &Scale) -> anyhow::Result<Vec<Comparison>> {
    let contestants = start(place).await?;
    let mut comparisons = Vec::new();
    for connections in CONNECTIONS {
        let mut counts = Vec::new();
        for Contestant { setting, server } in &contestants {
            let is_counted = setting.name == REDIS;
            counts.push(if is_counted {
                let trial = ask_redis(server, connections, TRIAL)?;
                (trial.per_second * scale.seconds as f64) as usize
            } else {
                0
            });
        }
        let slots = scale.in_turns(scale.repeats, contestants.len(), async |at| {
            let Contestant { setting, server } = &contestants[at];
            let sample = if setting.name == REDIS {
                ask_redis(server, connections, counts[at])?
            } else {
                let node = servers::node_address(place, setting.workers);
                ask_gcache((place, node), server, connections, scale.seconds).await?
            };
            note(&format!(
                "look-ups, {connections} × {DEPTH}: {} with {} workers {:.0}/s, {:.0}/s per core",
                setting.name, setting.workers, sample.per_second, sample.per_server_core_second
            ));
            Ok(sample)
        });
        comparisons.push(compare(connections, &contestants, slots.await?));
    }
    for Contestant { setting, server } in &contestants {
        if setting.name == REDIS {
            let misses = fill::redis_info(server.address, "keyspace_misses")?;
            ensure!(misses == 0, "redis had {misses} misses");
        }
    }
    Ok(comparisons)
}

/// Starts and fills all.
async fn start(place: &Place) -> anyhow::Result<Vec<Contestant>> {
    let rows = ROWS.rows_file(place)?;
    let mut contestants = Vec::new();
    for workers in WORKERS {
        let server = servers::gcache(place, &rows, workers, &[]).await?;
        servers::is_ready(&server).await?;
        fill_and_check(server.address, ROWS).await?;
        contestants.push(Contestant::new(GCACHE, workers, server));
    }
    for workers in WORKERS {
        let server = servers::redis(place, workers).await?;
        fill::redis(server.address, ROWS.rows()).await?;
        contestants.push(Contestant::new(REDIS, workers, server));
    }
    Ok(contestants)
}

fn compare(
    connections: usize,
    contestants: &[Contestant],
    samples: Vec<Vec<Sample>>,
) -> Comparison {
    let settings: Vec<Setting> = contestants.iter().map(|it| it.setting).collect();
    let rates = Contest::new(&settings, &samples, |it| it.per_second);
    let per_core = Contest::new(&settings, &samples, |it| it.per_server_core_second);
    let over = |of: &Contest| of.over(of.better(GCACHE), of.better(REDIS));
    let measured = |(at, samples): (usize, Vec<Sample>)| Measured {
        setting: settings[at],
        per_second: rates.median(at),
        per_server_core_second: per_core.median(at),
        samples,
    };
    Comparison {
        connections,
        gcache_over_redis_per_core: over(&per_core),
        gcache_over_redis: over(&rates),
        settings: samples.into_iter().enumerate().map(measured).collect(),
    }
}

fn sample(count: usize, time: Duration, cpu: Duration) -> Sample {
    Sample {
        per_second: count as f64 / time.as_secs_f64(),
        per_server_core_second: count as f64 / cpu.as_secs_f64(),
    }
}

fn used(server: &Server) -> Duration {
    server.processes.iter().map(Process::cpu).sum()
}

async fn ask_gcache(
    (place, node): (&Place, SocketAddr),
    server: &Server,
    connections: usize,
    seconds: u64,
) -> anyhow::Result<Sample> {
    let shutdown = Shutdown::new();
    let keys: Arc<[Bytes]> = (0..ROWS.keys)
        .map(|number| ROWS.key(number).into())
        .collect();
    let cluster = servers::cluster(place, &node.ip().to_string())?;
    let mut pipelines = Vec::new();
    for _ in 0..connections {
        pipelines.push(node::connect((node, &cluster), place.client(), &shutdown).await?);
    }
    // The frontend of the server is idle: what it uses for pings is counted against us.
    let (cpu, began) = (used(server), Instant::now());
    let until = began + Duration::from_secs(seconds);
    let mut asking = JoinSet::new();
    for pipeline in pipelines {
        asking.spawn(ask(pipeline, Arc::clone(&keys), until));
    }
    let mut count = 0;
    while let Some(asked) = asking.join_next().await {
        count += asked??;
    }
    let measured = sample(count, began.elapsed(), used(server) - cpu);
    shutdown.finish(Duration::from_secs(1)).await;
    Ok(measured)
}

/// One connection's look-ups: how many.
async fn ask(pipeline: Pipeline, keys: Arc<[Bytes]>, until: Instant) -> anyhow::Result<usize> {
    let mut count = 0;
    while Instant::now() < until {
        let key = |_| keys[fastrand::usize(..ROWS.keys)].clone();
        let group = (0..DEPTH).map(key);
        try_join_all(group.map(|key| node::look_up(&pipeline, key))).await?;
        count += DEPTH;
    }
    Ok(count)
}

fn ask_redis(server: &Server, connections: usize, count: usize) -> anyhow::Result<Sample> {
    let cpu = used(server);
    let output = Command::new(find("timeout")?)
        .arg("120")
        .arg(find("redis-benchmark")?)
        .args(["-h", &server.address.ip().to_string()])
        .args(["-p", &server.address.port().to_string()])
        .args(["-t", "get", "-P", &DEPTH.to_string()])
        .args(["-c", &connections.to_string(), "-n", &count.to_string()])
        .args([
            "-r",
            &ROWS.keys.to_string(),
            "-d",
            &ROWS.value_bytes.to_string(),
        ])
        .arg("--csv")
        .output()
        .context("redis-benchmark runs")?;
    let cpu = used(server) - cpu;
    let said = String::from_utf8_lossy(&output.stdout);
    let rate = said
        .lines()
        .find_map(|line| line.strip_prefix("\"GET\",\"")?.split('"').next());
    let rate: f64 = rate
        .and_then(|rate| rate.parse().ok())
        .with_context(|| format!("redis-benchmark says {said}"))?;
    Ok(sample(
        count,
        Duration::from_secs_f64(count as f64 / rate),
        cpu,
    ))
}
