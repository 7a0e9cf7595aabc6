//! Measures Raft commits on three real nodes on this machine, on a disk that honors fsync.
//!
//! `just bench-control [--commits N] [--folder DIR]` prints Markdown: commit latency at the client, and the disk's
//! own fsync latency.

use std::fs::File;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use gcache_core::topology::commands::{Command, Joiner, Resume};
use gcache_core::topology::fixtures::named;
use gcache_core::topology::model::member::Zone;
use gcache_rpc::control_proto::EnterRequest;
use gcache_rpc::control_proto::control_client::ControlClient;
use gcache_rpc::control_proto::enter_reply::Outcome;
use gcache_runtime::net::{Caller, DEFAULT_CLUSTER};
use gcache_types::ids::{Incarnation, NodeId};
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::testkit::builder::Builder;
use crate::testkit::place::Place;
use crate::testkit::processes::Processes;

const NODES: usize = 3;

/// Number of synced writes in the disk baseline.
const SYNCS: usize = 500;

/// Size of each write, roughly that of a commit.
const SYNC_BYTES: usize = 400;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of sequential commits
    #[arg(long, default_value_t = 2000)]
    commits: u64,
    /// Parent directory for the data directory, on the disk to measure
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Said by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

/// Runs all measurements and prints the results.
///
/// # Errors
/// A process or a disk operation failed.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn measure(args: Args) -> anyhow::Result<()> {
    let Args {
        commits, folder, ..
    } = args;
    let folder = folder.unwrap_or_else(std::env::temp_dir);
    let folder = tempfile::tempdir_in(folder).context("a folder on the disk")?;
    let mut report = String::from("# The control plane\n\n");
    report += &format!(
        "`just bench-control --commits {commits}` on {}.\n\n",
        machine()
    );
    report += "| ms | p50 | p90 | p99 | max |\n|---|---|---|---|---|\n";
    report += &row(
        "write and fdatasync, this disk alone",
        &syncs(folder.path())?,
    );

    let builder = Builder::at(Place::loopback(), NODES, Some(folder.path()));
    let row_file = "{\"k\":\"a\",\"v\":\"b\"}\n";
    let nodes = builder.file("rows.jsonl", row_file).start().await;
    nodes.until_balanced().await;
    let leader = nodes.leader().await;
    let took = commit(&nodes, leader, commits).await?;
    report += &row("commit, as its client sees it", &took);
    crate::print(&report);
    Ok(())
}

/// Measures the latency of synced appends on this disk.
fn syncs(folder: &Path) -> anyhow::Result<Vec<Duration>> {
    let mut file = File::create(folder.join("syncs"))?;
    let bytes = [1; SYNC_BYTES];
    let mut sync = || {
        let began = Instant::now();
        file.write_all(&bytes)?;
        file.sync_data()?;
        Ok(began.elapsed())
    };
    (0..SYNCS).map(|_| sync()).collect()
}

/// Commits `commits` commands sequentially through the leader, on one connection.
async fn commit(nodes: &Processes, leader: usize, commits: u64) -> anyhow::Result<Vec<Duration>> {
    let channel = Channel::from_shared(format!("http://{}", nodes.target(leader)))?;
    let caller = Caller::from(Ipv4Addr::UNSPECIFIED);
    let mut client = ControlClient::new(caller.over(channel.connect().await?));
    let mut absent = NodeId(0);
    let mut took = Vec::new();
    for incarnation in 1..=commits {
        let node = joiner("absent", incarnation);
        let command = match absent {
            NodeId(0) => Command::Join(node),
            id => Command::Resume(Resume { id, node }),
        };
        let request = EnterRequest {
            command: command.encode(),
            cluster_name: DEFAULT_CLUSTER.to_owned(),
            ..EnterRequest::default()
        };
        let began = Instant::now();
        let reply = client.enter(request).await?.into_inner();
        took.push(began.elapsed());
        match reply.outcome {
            Some(Outcome::Entered(entered)) => absent = NodeId(entered.node),
            other => bail!("commit {incarnation}: {other:?}"),
        }
    }
    Ok(took)
}

/// An unreachable member: nothing listens on its local address.
fn joiner(name: &str, incarnation: u64) -> Joiner {
    Joiner {
        host: "127.255.255.1".into(),
        zone: Zone::new("default"),
        incarnation: Incarnation(incarnation),
        cluster_name: Some("gcache".into()),
        ..named(name)
    }
}

fn row(name: &str, took: &[Duration]) -> String {
    let mut sorted = took.to_vec();
    sorted.sort();
    let at = |share: f64| {
        let index = (sorted.len() as f64 * share) as usize;
        let took = sorted.get(index.min(sorted.len().saturating_sub(1)));
        took.map_or("?".into(), |took| {
            format!("{:.2}", took.as_secs_f64() * 1e3)
        })
    };
    let shares = [0.5, 0.9, 0.99, 1.0].map(at);
    format!("| {name} | {} |\n", shares.join(" | "))
}

fn machine() -> String {
    let said = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let info = said("/proc/cpuinfo");
    let model = info
        .lines()
        .find_map(|line| line.strip_prefix("model name"));
    let model = model
        .unwrap_or_default()
        .trim_start_matches([' ', '\t', ':']);
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = said("/proc/sys/kernel/osrelease");
    format!("{cores} cores ({model}), Linux {}", kernel.trim())
}
