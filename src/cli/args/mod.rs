//! Flags that commands share. A flag that corresponds to a setting only overrides the configuration.

pub(super) mod common;
pub(super) mod help;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args as ClapArgs;

use self::help::{CLUSTER, FRONTEND, OUTPUT};
use gcache_postgres::setup::GuardChoice;
use gcache_runtime::config::{SEEDS_VARIABLE, read_duration};

/// TLS and token flags for connections to a frontend.
#[derive(Debug, ClapArgs)]
pub(super) struct ClientArgs {
    /// CA certificates (PEM) for an HTTPS frontend: a file or env:NAME [default: the system's CAs]
    #[arg(long, value_name = "FILE", help_heading = FRONTEND)]
    pub(super) ca: Option<PathBuf>,
    /// File containing the bearer token; overrides GCACHE_TOKEN
    #[arg(long, value_name = "FILE", help_heading = FRONTEND)]
    pub(super) token_file: Option<PathBuf>,
    /// Accept a local address that forwards to gcache without TLS, such as a published port or a tunnel
    #[arg(long, help_heading = FRONTEND)]
    pub(super) forwarded: bool,
}

pub(super) fn duration(text: &str) -> Result<Duration, String> {
    read_duration(text)
}

/// The connection and output flags of operator commands.
#[derive(Debug, ClapArgs)]
pub(super) struct OperatorArgs {
    /// Node addresses, at least one of which must respond [env: GCACHE_SEEDS] [default: the gcache on this machine]
    #[arg(long, value_name = "HOST[:PORT],…", help_heading = CLUSTER)]
    pub(super) seeds: Option<String>,
    /// Cluster name [env: GCACHE_CLUSTER_NAME] [default: gcache]
    #[arg(long, value_name = "NAME", help_heading = CLUSTER)]
    pub(super) cluster_name: Option<String>,
    #[command(flatten)]
    pub(super) credentials: Credentials,
    /// Print JSON instead of text
    #[arg(long, help_heading = OUTPUT)]
    pub(super) json: bool,
}

/// The mTLS flags of operator commands.
#[derive(Debug, Default, ClapArgs)]
pub(super) struct Credentials {
    /// Operator TLS bundle: a file or env:NAME [env: GCACHE_TLS_BUNDLE]
    #[arg(long, value_name = "FILE", help_heading = CLUSTER)]
    pub(super) tls_bundle: Option<String>,
    /// Client certificate from your own CA, instead of a bundle
    #[arg(
        long,
        value_name = "FILE",
        requires = "tls_key",
        conflicts_with = "tls_bundle",
        help_heading = CLUSTER
    )]
    pub(super) tls_certificate: Option<PathBuf>,
    /// Private key for --tls-certificate
    #[arg(long, value_name = "FILE", requires = "tls_ca", help_heading = CLUSTER)]
    pub(super) tls_key: Option<PathBuf>,
    /// CA certificates for verifying the nodes
    #[arg(long, value_name = "FILE", requires = "tls_certificate", help_heading = CLUSTER)]
    pub(super) tls_ca: Option<PathBuf>,
}

impl OperatorArgs {
    /// Returns the name and value of the flag or variable that sets the seeds, or `None` if neither is set.
    pub(super) fn explicit_seeds(&self) -> Option<(&'static str, String)> {
        if let Some(text) = &self.seeds {
            return Some(("--seeds", text.clone()));
        }
        let text = std::env::var_os(SEEDS_VARIABLE)?;
        Some((SEEDS_VARIABLE, text.to_string_lossy().into_owned()))
    }
}

// The flags with which `gcache setup` and `gcache changes sql` decide on the guard.
#[derive(Debug, ClapArgs)]
pub(super) struct GuardFlags {
    /// Install the guard even after --no-guard, or where dumps then include it, as on a managed service
    #[arg(long)]
    guard: bool,
    /// Do without the guard's event triggers; a migration can then make writes fail or leave wrong rows cached
    #[arg(long, conflicts_with = "guard")]
    no_guard: bool,
}

impl GuardFlags {
    pub(super) fn choice(&self) -> GuardChoice {
        if self.no_guard {
            GuardChoice::Waived
        } else if self.guard {
            GuardChoice::Required
        } else {
            GuardChoice::Default
        }
    }
}
