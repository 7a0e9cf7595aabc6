//! The flags of `gcache loadgen`.

pub(super) mod experiment;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args as ClapArgs;

use self::experiment::{Experiment, Reports};
use crate::cli::args::help::{FRONTEND, LOAD, OUTPUT, VERIFICATION};
use crate::cli::args::{ClientArgs, duration};
use gcache_loadgen::ReadCommand;
use gcache_loadgen::plan::{Arrivals, Distribution};
use gcache_runtime::config::OriginUrl;

#[derive(Debug, ClapArgs)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(in crate::cli) struct Loadgen {
    #[command(subcommand)]
    pub(in crate::cli) reports: Option<Reports>,
    /// Cache group
    #[arg(long, value_name = "NAME", required_unless_present_any = ["experiment", "scenario"])]
    pub(in crate::cli) group: Option<String>,
    /// Number of distinct keys
    #[arg(long, value_name = "N", required_unless_present_any = ["experiment", "scenario"])]
    pub(in crate::cli) keys: Option<u64>,
    /// Key template, such as 'user-{}'; {} is replaced by an index from 1 to N
    #[arg(long, value_name = "TEXT", default_value = "{}")]
    pub(in crate::cli) key_format: String,
    /// Key distribution: zipf:EXPONENT (ranks scattered over the keys), uniform, or hot:K (uniform over the first K
    /// keys)
    #[arg(long, value_name = "KIND", default_value = "zipf:0.99")]
    pub(in crate::cli) distribution: Distribution,
    /// Random seed for the key sequence
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(in crate::cli) seed: u64,
    /// Measurement duration
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub(in crate::cli) duration: Duration,
    /// Unmeasured warm-up before the measurement
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = duration)]
    pub(in crate::cli) warmup: Duration,
    /// Open loop (the default mode): requests per second, sent without waiting for responses [default: 1000]
    #[arg(long, value_name = "PER_SECOND", allow_negative_numbers = true, help_heading = LOAD)]
    pub(in crate::cli) rate: Option<f64>,
    /// Open loop: request spacing, even or poisson [default: even]
    #[arg(long, value_name = "KIND", help_heading = LOAD)]
    pub(in crate::cli) arrivals: Option<Arrivals>,
    /// Open loop: connection limit [default: 1024]
    #[arg(long, value_name = "N", help_heading = LOAD)]
    pub(in crate::cli) max_connections: Option<usize>,
    /// Closed loop: number of connections, each with one request in flight
    #[arg(long, value_name = "N", help_heading = LOAD)]
    pub(in crate::cli) connections: Option<usize>,
    /// Closed loop over the Redis protocol: commands that each connection sends at once [default: 1]
    #[arg(long, value_name = "N", conflicts_with_all = ["experiment", "scenario"], help_heading = LOAD)]
    pub(in crate::cli) pipeline: Option<usize>,
    /// Redis protocol read command: gcache.get, get, or mget:N (N keys). Only gcache.get reports the hit ratio
    /// [default: gcache.get]
    #[arg(long, value_name = "COMMAND", conflicts_with_all = ["experiment", "scenario"], help_heading = LOAD)]
    pub(in crate::cli) command: Option<ReadCommand>,
    /// Share of requests that delete their key instead of reading it, 0 to 1 [default: 0]
    #[arg(long, value_name = "RATIO", allow_negative_numbers = true, help_heading = LOAD)]
    #[arg(conflicts_with_all = ["experiment", "scenario"])]
    pub(in crate::cli) delete_ratio: Option<f64>,
    /// Frontend URL (http, https, redis or rediss); repeat it to spread connections over several frontends
    /// [default: HTTP port 9999 on 127.0.0.1]
    #[arg(long = "url", value_name = "URL", help_heading = FRONTEND)]
    pub(in crate::cli) urls: Vec<String>,
    #[command(flatten)]
    pub(in crate::cli) client: ClientArgs,
    /// Request timeout
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration, help_heading = FRONTEND)]
    pub(in crate::cli) timeout: Duration,
    /// Hedge slow requests and retry failed ones on the other addresses of all URLs, as the documented clients do.
    /// --connections and --max-connections then limit requests in flight; hedges open extra connections
    #[arg(long, conflicts_with_all = ["experiment", "scenario"], help_heading = FRONTEND)]
    pub(in crate::cli) failover: bool,
    /// File for a JSON copy of the report
    #[arg(long, value_name = "FILE", help_heading = OUTPUT)]
    pub(in crate::cli) json: Option<PathBuf>,
    /// File for per-second statistics, written as JSON lines during the run
    #[arg(long, value_name = "FILE", help_heading = OUTPUT)]
    pub(in crate::cli) timeline: Option<PathBuf>,
    /// Origin to compare each key's last response with after the run
    #[arg(long, value_name = "URL", requires = "groups", value_parser = origin_url, help_heading = VERIFICATION)]
    pub(in crate::cli) verify_with: Option<OriginUrl>,
    /// Groups file for --verify-with
    #[arg(long, value_name = "FILE", requires = "verify_with", help_heading = VERIFICATION)]
    pub(in crate::cli) groups: Option<PathBuf>,
    #[command(flatten)]
    pub(in crate::cli) experiment: Experiment,
}

fn origin_url(text: &str) -> Result<OriginUrl, String> {
    OriginUrl::parse(text).ok_or_else(|| format!("expected {}", OriginUrl::EXPECTED))
}
