//! Configures the measured cluster, and observes it as an operator and a client would.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use serde_json::Value;
use tokio::time::Instant;

use crate::testkit::builder::Builder;
use crate::testkit::http::ask_blocking;
use crate::testkit::place::Place;
use crate::testkit::process::Process;
use crate::testkit::processes::{Processes, Seeds, index_of};
use crate::testkit::wait::pause;

/// Timeout for every wait, long enough that only a real failure reaches it.
const PATIENCE: Duration = Duration::from_secs(60);

/// Poll interval.
const PAUSE: Duration = Duration::from_millis(10);

/// Timeout of one HTTP request.
const REQUEST_MAX: Duration = Duration::from_secs(15);

/// A cluster with a file origin, whose first three nodes are the seeds.
pub(super) fn configure(folder: &Path, nodes: usize) -> Builder {
    let builder = Builder::at(Place::loopback(), nodes, Some(folder));
    let group =
        "[groups.bench]\ntable = 'rows'\nkey_column = 'k'\nvalue_column = 'v'\nttl = '60s'\n";
    let rows = (0..1_000).map(|n| format!("{{\"k\":\"{n}\",\"v\":\"{n}\"}}\n"));
    builder
        .seeds(Seeds::First(3))
        .file("groups.toml", group)
        .file("rows.jsonl", &rows.collect::<String>())
}

/// The output of `cluster status`.
fn status(cluster: &Processes) -> anyhow::Result<Value> {
    let told = cluster.operate_blocking(&["cluster", "status", "--json"])?;
    Ok(serde_json::from_str(&told)?)
}

/// The index of the leader.
pub(super) fn leader(cluster: &Processes) -> anyhow::Result<usize> {
    let status = status(cluster)?;
    status["leader"]
        .as_str()
        .and_then(index_of)
        .context("no leader is elected")
}

/// Waits until `nodes` members are up and own their share of partitions, and three of them are voters.
pub(super) fn complete(cluster: &Processes, nodes: usize) -> anyhow::Result<()> {
    let fair = 4096 / nodes as u64;
    until("the cluster is complete", || {
        let status = status(cluster)?;
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let is_well = |member: &Value| {
            let owned = member["partitions"].as_u64().unwrap_or(0);
            member["status"] == "up" && owned.abs_diff(fair) <= 1
        };
        let voters = members.iter().filter(|member| member["role"] != "learner");
        let is_complete = members.len() == nodes
            && members.iter().all(is_well)
            && voters.count() == nodes.min(3)
            && status["quorum"] == true;
        if !is_complete {
            bail!("{status}");
        }
        Ok(())
    })
}

/// Waits until a frontend serves the group.
pub(super) fn serves(cluster: &Processes, frontend: usize) -> anyhow::Result<()> {
    until("a frontend serves", || {
        match ask(cluster.http(frontend), "GET", "/v1/bench/1")? {
            200 => Ok(()),
            other => bail!("{other}"),
        }
    })
}

/// Whether a frontend has applied this epoch, or a later one.
pub(super) fn has_epoch(cluster: &Processes, frontend: usize, epoch: u64) -> anyhow::Result<bool> {
    let admin = cluster.frontend_admin(frontend);
    let (_, text) = ask_blocking(admin, "GET", "/readyz?verbose", REQUEST_MAX)?;
    let known = text.split("epoch ").nth(1);
    let digits: String = known
        .unwrap_or_default()
        .chars()
        .take_while(char::is_ascii_digit)
        .collect();
    Ok(digits.parse::<u64>().is_ok_and(|known| known >= epoch))
}

/// The total CPU time of all processes.
pub(super) fn cpu(cluster: &Processes) -> Duration {
    let all = cluster.nodes.iter().flatten().chain(&cluster.frontends);
    all.map(Process::cpu).sum()
}

/// Polls until `look` succeeds.
pub(super) fn until<T>(claim: &str, look: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match look() {
            Ok(found) => return Ok(found),
            Err(seen) if began.elapsed() > PATIENCE => return Err(seen.context(claim.to_owned())),
            Err(_) => pause(PAUSE),
        }
    }
}

/// Sends an HTTP request and returns the response status.
pub(super) fn ask(server: SocketAddr, method: &str, path: &str) -> anyhow::Result<u16> {
    Ok(ask_blocking(server, method, path, REQUEST_MAX)?.0)
}
