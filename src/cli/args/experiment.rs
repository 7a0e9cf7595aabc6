//! The flags of `gcache loadgen --experiment`.

use std::path::PathBuf;

use clap::{Args as ClapArgs, Subcommand, ValueEnum};

use super::Reach;
use crate::cli::security::Credentials;
use crate::loadgen::experiments::action::Action;
use crate::loadgen::experiments::scenario::Scenario;

/// Who does what an experiment does to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(in crate::cli) enum Driver {
    /// The local ECS (`just ecs-local up`), which can do everything; where GCACHE_ECS_LOCAL does not say that there is one,
    /// the nodes are processes of this machine, which are killed, held still and begun again
    Local,
    /// The `aws` command line, with your credentials: it stops tasks and changes how many run. Needs --yes
    Ecs,
    /// You: it says what to do, and waits until it sees it
    Manual,
}

/// An experiment in place of a plain load.
#[derive(Debug, ClapArgs)]
#[command(next_help_heading = "Experiments")]
pub(in crate::cli) struct Experiment {
    /// Hold what is claimed of a cluster against what it does, and write a report
    #[arg(long, value_name = "NAME", value_parser = Scenario::names())]
    pub(in crate::cli) experiment: Option<String>,
    /// The same with a scenario of your own: src/loadgen/experiments/scenarios has examples
    #[arg(long, value_name = "FILE", conflicts_with = "experiment")]
    pub(in crate::cli) scenario: Option<PathBuf>,
    /// Leave out what takes long
    #[arg(long)]
    pub(in crate::cli) quick: bool,
    /// Who does what is done to the cluster; without one those parts are left out
    #[arg(long, value_name = "WHO")]
    pub(in crate::cli) driver: Option<Driver>,
    /// Let --driver ecs end tasks of the cluster
    #[arg(long)]
    pub(in crate::cli) yes: bool,
    /// Do it so many times: verdicts tell the least and the most
    #[arg(long, value_name = "TIMES", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=20))]
    pub(in crate::cli) repeat: u8,
    /// Leave out what does this to the cluster, for example kill-leader,spot
    #[arg(long, value_name = "ACTION,…", value_delimiter = ',')]
    pub(in crate::cli) without: Vec<Action>,
    /// What is special about this run, for its report
    #[arg(long, value_name = "TEXT")]
    pub(in crate::cli) note: Option<String>,
    /// Send report.json there by PUT, too: for example a presigned URL of S3
    #[arg(long, value_name = "URL")]
    pub(in crate::cli) upload: Option<String>,
    /// The folder of the report [default: experiment-NAME; with --upload none]
    #[arg(long, value_name = "DIR")]
    pub(in crate::cli) out: Option<PathBuf>,
    /// Node addresses [default: GCACHE_SEEDS, the gcache dev at --url, or the host of --url]
    #[arg(long, value_name = "HOST[:PORT],…")]
    pub(in crate::cli) seeds: Option<String>,
    /// The name of the cluster; by default what GCACHE_CLUSTER_NAME says, or gcache
    #[arg(long, value_name = "NAME")]
    pub(in crate::cli) cluster_name: Option<String>,
    /// The frontends' bundle, a file or env:NAME, for nodes that are asked directly: they show values to nobody else; by
    /// default what GCACHE_FRONTEND_TLS_BUNDLE says
    #[arg(long, value_name = "FILE")]
    pub(in crate::cli) frontend_tls_bundle: Option<String>,
    #[command(flatten)]
    pub(in crate::cli) credentials: Credentials,
}

impl Experiment {
    /// Whether there is to be one.
    pub(in crate::cli) fn is_wanted(&self) -> bool {
        self.experiment.is_some() || self.scenario.is_some()
    }

    /// How its cluster is reached.
    pub(in crate::cli) fn reach(&mut self) -> Reach {
        Reach {
            seeds: self.seeds.take(),
            cluster_name: self.cluster_name.take(),
            credentials: std::mem::take(&mut self.credentials),
            json: false,
        }
    }
}

/// What is done with reports that are there.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Reports {
    /// Print what was measured for each hypothesis in several runs, beside each other
    ///
    /// Example: gcache loadgen compare before after
    Compare {
        /// Folders of reports
        #[arg(required = true, num_args = 2..)]
        runs: Vec<PathBuf>,
    },
    /// Make the pages of a report from its report.json
    ///
    /// Example: gcache loadgen render experiment-fault
    Render {
        /// The folder where it is, and where the pages go
        run: PathBuf,
    },
}
