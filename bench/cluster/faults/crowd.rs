//! Measures a large idle cluster, and how fast a change propagates through it.

use std::time::Duration;

use anyhow::{Context, bail};
use tempfile::TempDir;
use tokio::time::Instant;

use super::cluster::{complete, configure, cpu, has_epoch, serves, until};
use super::row;
use crate::testkit::processes::Processes;
use crate::testkit::wait::pause;

/// How long the idle cluster is measured.
const IDLE: Duration = Duration::from_secs(20);

/// Number of changes whose propagation is timed.
const CHANGES: usize = 10;

pub(crate) fn measure(nodes: usize, frontends: usize, folder: &TempDir) -> anyhow::Result<String> {
    let mut cluster = configure(folder.path(), nodes).spawn();
    complete(&cluster, nodes)?;
    for _ in 0..frontends {
        cluster.front();
    }
    cluster.operate_blocking(&["group", "apply", "groups.toml"])?;
    for frontend in 0..frontends {
        serves(&cluster, frontend)?;
    }
    let (began, before) = (Instant::now(), cpu(&cluster));
    pause(IDLE);
    let used = cpu(&cluster).saturating_sub(before);
    let cores = used.as_secs_f64() / began.elapsed().as_secs_f64();
    let mut took = Vec::new();
    for _ in 0..CHANGES {
        took.push(told(&cluster, frontends)?);
    }
    let claim = format!("an epoch reaches all of {frontends} frontends, from the command's start");
    Ok(format!(
        "{}\n{nodes} nodes and {frontends} frontends at rest use {cores:.2} of a core in all.\n",
        row(&claim, &took)
    ))
}

/// The time from the start of a group reset until all frontends have applied it.
fn told(cluster: &Processes, frontends: usize) -> anyhow::Result<Duration> {
    let began = Instant::now();
    let told = cluster.operate_blocking(&["group", "reset", "bench", "--json"])?;
    let told: serde_json::Value = serde_json::from_str(&told)?;
    let epoch = told["epoch"].as_u64().context("an epoch")?;
    for frontend in 0..frontends {
        until("a frontend goes by it", || {
            if has_epoch(cluster, frontend, epoch)? {
                Ok(())
            } else {
                bail!("not yet")
            }
        })?;
    }
    Ok(began.elapsed())
}
