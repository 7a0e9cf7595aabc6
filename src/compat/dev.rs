//! The released entry point of a single-process development cluster.

use std::path::PathBuf;
use std::sync::Arc;

use crate::config::{Config, PortChoice, RuntimeConfig};
use crate::dev::{Addresses, DevContext, spawn};
use crate::net::Cores;
use crate::origin::Origin;
use crate::shutdown::Shutdown;
use crate::task::boxed;
use crate::telemetry::LostLines;
use crate::topology::GroupSpec;

/// The parameters of a development cluster.
pub struct Parts {
    /// The number of nodes, 1 to [`MAX_NODES`](crate::dev::MAX_NODES).
    pub nodes: u16,
    /// The origin that all nodes share.
    pub origin: Arc<dyn Origin>,
    /// The groups to create or update. Other existing groups are kept.
    pub groups: Vec<(String, GroupSpec)>,
    /// The directory for all nodes' Raft logs. An existing cluster is resumed; otherwise a new one is bootstrapped.
    pub data_dir: PathBuf,
    /// The timestamp to record in the revision of the groups.
    pub at_unix_ms: u64,
    /// The counter of dropped log lines.
    pub lost: LostLines,
    /// The shutdown token, which owns every task.
    pub shutdown: Shutdown,
}

/// Starts nodes on free ports, a frontend and one admin port. Returns once all members are up and serve their share of
/// the partitions, there are enough voters, and the frontend serves the groups.
///
/// # Errors
/// A port is in use; the data directory belongs to a larger cluster or is locked by another process; tokens cannot be
/// loaded; or the cluster is not ready within 30 s, in which case the error names the unmet condition.
pub async fn start(config: &Config, parts: Parts) -> anyhow::Result<Addresses> {
    let mut config = RuntimeConfig::from(config);
    // Disable the Redis protocol listener, because `Addresses` has no field for its port.
    config.resp.port = PortChoice::Off;
    let context = DevContext {
        nodes: parts.nodes,
        origin: super::origin::import(parts.origin),
        groups: super::group::convert_named(&parts.groups),
        data_dir: parts.data_dir,
        at_unix_ms: parts.at_unix_ms,
        lost: parts.lost,
        shutdown: parts.shutdown,
        cores: Cores::default(),
    };
    Ok(boxed(spawn(&config, context)).await?.addresses)
}
