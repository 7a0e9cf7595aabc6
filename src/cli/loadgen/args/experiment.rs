//! The flags of `gcache loadgen --experiment`.

use std::path::PathBuf;

use clap::{Args as ClapArgs, Subcommand, ValueEnum};

use crate::cli::args::help::{CLUSTER, examples};
use crate::cli::args::{Credentials, OperatorArgs};
use gcache_loadgen::experiments::scenario::action::Action;
use gcache_loadgen::experiments::scenario::spec::Scenario;

/// The driver for fault injection and scaling.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(in crate::cli) enum Driver {
    /// The local ECS emulator (`./justw ecs-local up`), which supports every action. If GCACHE_ECS_LOCAL is not
    /// set, kills, pauses and restarts node processes on this machine
    Local,
    /// The AWS CLI, with your credentials. Stops tasks and changes task counts; requires --yes
    Ecs,
    /// Prints each action for you to perform, and waits until it takes effect
    Manual,
}

/// Flags for experiments.
#[derive(Debug, ClapArgs)]
#[command(next_help_heading = "Experiments")]
pub(in crate::cli) struct Experiment {
    /// Built-in experiment to run instead of a load test
    #[arg(long, value_name = "NAME", value_parser = Scenario::names())]
    pub(in crate::cli) experiment: Option<String>,
    /// Custom scenario file; see crates/loadgen/src/experiments/scenarios for examples
    #[arg(long, value_name = "FILE", conflicts_with = "experiment")]
    pub(in crate::cli) scenario: Option<PathBuf>,
    /// Skip the long-running steps
    #[arg(long)]
    pub(in crate::cli) quick: bool,
    /// Enable the near cache for the experiment's temporary groups. For an existing group, set near_cache in its file
    #[arg(long, conflicts_with = "group")]
    pub(in crate::cli) near_cache: bool,
    /// Driver for fault injection and scaling; without one, those steps are skipped
    #[arg(long, value_name = "DRIVER")]
    pub(in crate::cli) driver: Option<Driver>,
    /// Allow --driver ecs to stop tasks in the cluster
    #[arg(long)]
    pub(in crate::cli) yes: bool,
    /// Number of runs, 1 to 20; the worst run decides each hypothesis
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=20))]
    pub(in crate::cli) repeat: u8,
    /// Actions to skip, such as kill-leader,spot
    #[arg(long, value_name = "ACTION,…", value_delimiter = ',')]
    pub(in crate::cli) without: Vec<Action>,
    /// Note to include in the report
    #[arg(long, value_name = "TEXT")]
    pub(in crate::cli) note: Option<String>,
    /// URL to upload report.json to with PUT, such as a presigned S3 URL
    #[arg(long, value_name = "URL")]
    pub(in crate::cli) upload: Option<String>,
    /// Report directory [default: experiment-NAME, or none with --upload]
    #[arg(long, value_name = "DIR")]
    pub(in crate::cli) out: Option<PathBuf>,
    /// Port for the experiment's live metrics; 0 selects a free port [default: 2112, or a free port if that is in use]
    #[arg(long, value_name = "PORT")]
    pub(in crate::cli) admin_port: Option<u16>,
    /// Node addresses for experiments [env: GCACHE_SEEDS] [default: the gcache dev at --url, or the host of --url]
    #[arg(long, value_name = "HOST[:PORT],…", help_heading = CLUSTER)]
    pub(in crate::cli) seeds: Option<String>,
    /// Cluster name [env: GCACHE_CLUSTER_NAME] [default: gcache]
    #[arg(long, value_name = "NAME", help_heading = CLUSTER)]
    pub(in crate::cli) cluster_name: Option<String>,
    /// Frontend TLS bundle (a file or env:NAME) for direct lookups on nodes, which serve values only to frontends
    /// [env: GCACHE_FRONTEND_TLS_BUNDLE]
    #[arg(long, value_name = "FILE", help_heading = CLUSTER)]
    pub(in crate::cli) frontend_tls_bundle: Option<String>,
    #[command(flatten)]
    pub(in crate::cli) credentials: Credentials,
}

impl Experiment {
    /// Whether an experiment or a scenario was requested.
    pub(in crate::cli) fn is_requested(&self) -> bool {
        self.experiment.is_some() || self.scenario.is_some()
    }

    /// Moves the cluster connection flags out of these arguments.
    pub(in crate::cli) fn operator_args(&mut self) -> OperatorArgs {
        OperatorArgs {
            seeds: self.seeds.take(),
            cluster_name: self.cluster_name.take(),
            credentials: std::mem::take(&mut self.credentials),
            json: false,
        }
    }
}

/// Subcommands for existing reports.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Reports {
    /// Compare experiment reports side by side
    #[command(after_help = examples(&["gcache loadgen compare before after"]))]
    Compare {
        /// Report directories
        #[arg(required = true, num_args = 2..)]
        runs: Vec<PathBuf>,
    },
    /// Regenerate an experiment report from its report.json
    #[command(after_help = examples(&["gcache loadgen render experiment-fault"]))]
    Render {
        /// Directory that contains report.json and receives the rendered pages
        run: PathBuf,
    },
    /// Merge separate runs of one experiment, judged by the worst run as with --repeat
    #[command(after_help = examples(&["gcache loadgen merge --out merged first second third"]))]
    Merge {
        /// Directory for the merged report and a copy of each run
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// Report directories
        #[arg(required = true)]
        runs: Vec<PathBuf>,
    },
}
