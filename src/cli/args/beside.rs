//! The flags of commands that stand beside a process: in its container, or in that of what watches it.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args as ClapArgs;

use super::help::TARGET;
use super::{Common, duration, flag};
use crate::config::{Flag, Host, read_host};

#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Monitoring {
    /// Output directory, at the path where Prometheus and Grafana will read it; existing files are overwritten
    #[arg(value_name = "DIR")]
    pub(in crate::cli) folder: PathBuf,
    /// Service discovery URL for Prometheus: /targets on any node's admin port
    #[arg(
        long,
        value_name = "URL",
        default_value = "http://127.0.0.1:2112/targets"
    )]
    pub(in crate::cli) targets: String,
    /// Prometheus URL for Grafana
    #[arg(long, value_name = "URL", default_value = "http://localhost:9090")]
    pub(in crate::cli) prometheus: String,
    /// Value of the gcache:environment tag on the AWS resources to monitor
    #[arg(long, value_name = "NAME", default_value = "gcache")]
    pub(in crate::cli) environment: String,
}

/// `gcache database-role`.
#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct DatabaseRole {
    /// PostgreSQL URL that connects as the owner of the tables
    #[arg(long, value_name = "URL")]
    pub(in crate::cli) origin: Option<String>,
    /// Comma-separated schemas whose tables the role can read
    #[arg(
        long,
        value_name = "NAMES",
        value_delimiter = ',',
        default_value = "public"
    )]
    pub(in crate::cli) schema: Vec<String>,
    #[command(flatten)]
    pub(in crate::cli) common: Common,
}

impl DatabaseRole {
    /// The settings that flags stand for.
    pub(in crate::cli) fn flags(&self) -> Vec<Flag> {
        let own = flag("--origin", "origin.url", &self.origin);
        self.common.flags().chain(own).collect()
    }
}

#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Healthcheck {
    /// Check that the process is ready to serve
    #[arg(long)]
    pub(in crate::cli) ready: bool,
    /// Check that the process is alive and has been ready at least once
    #[arg(long, conflicts_with = "ready")]
    pub(in crate::cli) started: bool,
    /// Timeout for the check
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub(in crate::cli) timeout: Duration,
    /// The process's --host: an address, from-task-metadata, or auto, which uses GCACHE__PROCESS__HOST or the
    /// process's default
    #[arg(long, value_name = "IP", default_value = "auto", conflicts_with = "url", value_parser = host, help_heading = TARGET)]
    pub(in crate::cli) host: Host,
    /// The process's admin port
    #[arg(
        long,
        value_name = "PORT",
        default_value_t = 2112,
        conflicts_with = "url",
        help_heading = TARGET
    )]
    pub(in crate::cli) admin_port: u16,
    /// Base URL of the admin port, instead of --host and --admin-port
    #[arg(long, help_heading = TARGET)]
    pub(in crate::cli) url: Option<String>,
}

fn host(text: &str) -> Result<Host, String> {
    read_host(text).map_err(|expects| format!("expected {expects}"))
}
