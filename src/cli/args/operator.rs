//! The cluster connection flags that all operator commands share.

use std::path::PathBuf;

use clap::Args as ClapArgs;

use super::help::{CLUSTER, OUTPUT};
use gcache_runtime::config::SEEDS_VARIABLE;

/// The connection and output flags of operator commands.
#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct OperatorArgs {
    /// Node addresses, at least one of which must respond [env: GCACHE_SEEDS] [default: the gcache on this machine]
    #[arg(long, value_name = "HOST[:PORT],…", help_heading = CLUSTER)]
    pub(in crate::cli) seeds: Option<String>,
    /// Cluster name [env: GCACHE_CLUSTER_NAME] [default: gcache]
    #[arg(long, value_name = "NAME", help_heading = CLUSTER)]
    pub(in crate::cli) cluster_name: Option<String>,
    #[command(flatten)]
    pub(in crate::cli) credentials: Credentials,
    /// Print JSON instead of text
    #[arg(long, help_heading = OUTPUT)]
    pub(in crate::cli) json: bool,
}

/// The mTLS flags of operator commands.
#[derive(Debug, Default, ClapArgs)]
pub(in crate::cli) struct Credentials {
    /// Operator TLS bundle: a file or env:NAME [env: GCACHE_TLS_BUNDLE]
    #[arg(long, value_name = "FILE", help_heading = CLUSTER)]
    pub(in crate::cli) tls_bundle: Option<String>,
    /// Client certificate from your own CA, instead of a bundle
    #[arg(
        long,
        value_name = "FILE",
        requires = "tls_key",
        conflicts_with = "tls_bundle",
        help_heading = CLUSTER
    )]
    pub(in crate::cli) tls_certificate: Option<PathBuf>,
    /// Private key for --tls-certificate
    #[arg(long, value_name = "FILE", requires = "tls_ca", help_heading = CLUSTER)]
    pub(in crate::cli) tls_key: Option<PathBuf>,
    /// CA certificates for verifying the nodes
    #[arg(long, value_name = "FILE", requires = "tls_certificate", help_heading = CLUSTER)]
    pub(in crate::cli) tls_ca: Option<PathBuf>,
}

impl OperatorArgs {
    /// Returns the name and value of the flag or variable that sets the seeds, or `None` if neither is set.
    pub(in crate::cli) fn explicit_seeds(&self) -> Option<(&'static str, String)> {
        if let Some(text) = &self.seeds {
            return Some(("--seeds", text.clone()));
        }
        let text = std::env::var_os(SEEDS_VARIABLE)?;
        Some((SEEDS_VARIABLE, text.to_string_lossy().into_owned()))
    }
}
