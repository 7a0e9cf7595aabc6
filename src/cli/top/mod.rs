//! `gcache top`: live statistics of a cluster's processes, cache groups and hot keys.
//!
//! `sampler` scrapes the processes in the `roster`. `rates` compares two samples, and `stats`, `groups` and `tokens`
//! aggregate the result. `views` formats it, `layout` fits it to the terminal, and `screen` handles keys and drawing.

mod format;
mod layout;
mod rates;
mod roster;
mod sampler;
mod screen;
mod stats;
mod totals;
mod views;

use std::io::IsTerminal;
use std::time::Duration;

use clap::{Args as ClapArgs, ValueEnum};
use serde_json::json;
use tokio::time::sleep_until;

use self::sampler::Sampler;
use self::views::Snapshot;
use super::args::OperatorArgs;
use super::cluster_client::Cluster;
use super::failure::Failure;
use super::print::{print_json, write};
use gcache_runtime::config::read_duration;
use gcache_runtime::metrics::Registry;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::boxed_local;

/// The width of `--once` output that does not go to a terminal.
const DEFAULT_WIDTH: usize = 80;

/// Shows the cluster until the user quits, or prints one interval.
pub(super) async fn top(args: Top) -> Result<(), Failure> {
    let cluster = Cluster::from_args(&args.operator).await?;
    let security = cluster.caller().security;
    let sampler = Sampler::start(cluster, args.every).await?;
    if args.operator.json || args.once {
        return print_once(sampler, &args).await;
    }
    // The screen may stay open for longer than an operator's certificate is valid.
    let renewal = Shutdown::new();
    security.keep(&Registry::new(), &renewal);
    let result = boxed_local(screen::show(sampler, args.view)).await;
    renewal.begin();
    result
}

async fn print_once(mut sampler: Sampler, args: &Top) -> Result<(), Failure> {
    sleep_until(sampler.due()).await;
    let (stats, error) = sampler.sample().await;
    if let Some(error) = error {
        return Err(Failure::Failed(error));
    }
    let hot_keys = if args.view == TopView::Keys {
        Some(sampler.hot_keys().await?)
    } else {
        None
    };
    if args.operator.json {
        let mut value = json!(stats);
        if let Some(hot_keys) = hot_keys {
            value["hot_keys"] = json!(hot_keys);
        }
        return print_json(&value);
    }
    let snapshot = Snapshot {
        stats,
        error: None,
        hot_keys: hot_keys.map(Ok),
    };
    write(snapshot.text(args.view, output_width()).as_bytes(), false)
}

fn output_width() -> usize {
    if !std::io::stdout().is_terminal() {
        return DEFAULT_WIDTH;
    }
    match ratatui::crossterm::terminal::size() {
        Ok((columns, _)) if columns > 0 => usize::from(columns),
        _ => DEFAULT_WIDTH,
    }
}

/// `gcache top`.
#[derive(Debug, ClapArgs)]
pub(super) struct Top {
    /// Print one interval and exit (implied by --json)
    #[arg(long)]
    pub(super) once: bool,
    /// Refresh interval, 1s to 1m
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = read_interval)]
    pub(super) every: Duration,
    /// View to start with, or to print
    #[arg(long, value_name = "VIEW", value_enum, default_value = "processes")]
    pub(super) view: TopView,
    #[command(flatten)]
    pub(super) operator: OperatorArgs,
}

/// A view of `gcache top`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum TopView {
    /// Nodes, frontends and client tokens
    Processes,
    /// Cache groups
    Groups,
    /// The most requested keys
    #[value(alias = "hotkeys", alias = "hot-keys")]
    Keys,
}

fn read_interval(text: &str) -> Result<Duration, String> {
    let range = Duration::from_secs(1)..=Duration::from_secs(60);
    let parsed = Some(read_duration(text)?).filter(|interval| range.contains(interval));
    parsed.ok_or_else(|| "expected a duration from 1s to 1m".into())
}
