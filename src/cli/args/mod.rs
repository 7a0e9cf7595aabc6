//! Flags that commands share. A flag that corresponds to a setting only overrides the configuration.

pub(super) mod common;
pub(super) mod guard;
pub(super) mod help;
mod operator;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args as ClapArgs;

use self::help::FRONTEND;
pub(super) use self::operator::{Credentials, OperatorArgs};
use gcache_runtime::config::read_duration;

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

pub(in crate::cli) fn duration(text: &str) -> Result<Duration, String> {
    read_duration(text)
}
