//! The arguments of `gcache top`.

use std::time::Duration;

use clap::{Args as ClapArgs, ValueEnum};

use crate::cli::args::OperatorArgs;
use gcache_runtime::config::read_duration;

/// `gcache top`.
#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Top {
    /// Print one interval and exit (implied by --json)
    #[arg(long)]
    pub(in crate::cli) once: bool,
    /// Refresh interval, 1s to 1m
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = read_interval)]
    pub(in crate::cli) every: Duration,
    /// View to start with, or to print
    #[arg(long, value_name = "VIEW", value_enum, default_value = "processes")]
    pub(in crate::cli) view: TopView,
    #[command(flatten)]
    pub(in crate::cli) operator: OperatorArgs,
}

/// A view of `gcache top`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(in crate::cli) enum TopView {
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
