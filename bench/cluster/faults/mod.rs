//! Measures bootstrap, failover and propagation times by starting and killing real processes.
//!
//! `just bench-faults [--kills N] [--folder DIR]` prints Markdown. It uses only the public interfaces: `gcache`
//! commands and HTTP requests to the frontends.

mod cluster;
mod crowd;
mod form;
mod kills;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;

use crate::print;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of times the leader is killed
    #[arg(long, default_value_t = 30)]
    kills: usize,
    /// Number of times a three-node cluster is bootstrapped
    #[arg(long, default_value_t = 10)]
    starts: usize,
    /// Nodes in the idle-cluster measurement
    #[arg(long, default_value_t = 12)]
    nodes: usize,
    /// Frontends in the idle-cluster measurement
    #[arg(long, default_value_t = 50)]
    frontends: usize,
    /// Parent directory for the data directories
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Said by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

/// Runs all measurements and prints each result when it is ready.
///
/// # Errors
/// A cluster did not reach an expected state.
pub(crate) fn measure(args: Args) -> anyhow::Result<()> {
    let folder = args.folder.unwrap_or_else(std::env::temp_dir);
    let folder = || tempfile::tempdir_in(&folder).context("a folder for the data");
    print("# Cluster formation, failover and propagation\n\n");
    print(&format!(
        "`just bench-faults --kills {} --starts {}`\n\n",
        args.kills, args.starts
    ));
    print("| s | n | p50 | p95 | max |\n|---|---|---|---|---|\n");
    if args.starts > 0 {
        print(&form::measure(args.starts, folder)?);
    }
    if args.kills > 0 {
        print(&kills::measure(args.kills, &folder()?)?);
    }
    if args.nodes > 0 {
        print(&crowd::measure(args.nodes, args.frontends, &folder()?)?);
    }
    Ok(())
}

/// Formats a table row from the sorted durations, in seconds.
fn row(what: &str, took: &[Duration]) -> String {
    let mut sorted = took.to_vec();
    sorted.sort();
    let at = |share: f64| {
        let last = sorted.len().saturating_sub(1);
        let index = ((sorted.len() as f64 * share).ceil() as usize).saturating_sub(1);
        sorted
            .get(index.min(last))
            .map_or("-".into(), |took| format!("{:.2}", took.as_secs_f64()))
    };
    format!(
        "| {what} | {} | {} | {} | {} |\n",
        sorted.len(),
        at(0.5),
        at(0.95),
        at(1.0)
    )
}
