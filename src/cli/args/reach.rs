//! The flags of every operator's command.

use clap::Args as ClapArgs;

use crate::cli::security::Credentials;
use crate::config::SEEDS_VARIABLE;

/// Where an operator's command finds the cluster.
#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Reach {
    /// Node addresses, one of which must respond [default: GCACHE_SEEDS, or the local gcache dev]
    #[arg(long, value_name = "HOST[:PORT],…")]
    pub(in crate::cli) seeds: Option<String>,
    /// The name of the cluster; by default what GCACHE_CLUSTER_NAME says, or gcache
    #[arg(long, value_name = "NAME")]
    pub(in crate::cli) cluster_name: Option<String>,
    #[command(flatten)]
    pub(in crate::cli) credentials: Credentials,
    /// Print JSON instead of a table
    #[arg(long)]
    pub(in crate::cli) json: bool,
}

impl Reach {
    /// The flag or variable that names the seeds, and its text; none if the user gave neither.
    pub(in crate::cli) fn given_seeds(&self) -> Option<(&'static str, String)> {
        if let Some(text) = &self.seeds {
            return Some(("--seeds", text.clone()));
        }
        let text = std::env::var_os(SEEDS_VARIABLE)?;
        Some((SEEDS_VARIABLE, text.to_string_lossy().into_owned()))
    }
}
