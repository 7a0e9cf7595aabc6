//! Offline recovery after permanent quorum loss (`gcache cluster recover`): bootstraps a new cluster from the old Raft
//! logs.
//!
//! All nodes with a log in the data directory must be stopped. A [`LogInventory`] opens and locks the logs, a [`Plan`]
//! describes the recovery, and [`LogInventory::recover`] executes it. After a crash at any point, the same command
//! resumes.

mod bootstrap_node;
mod error;
mod inventory;
mod preflight;
mod ranking;
mod stages;

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;

pub use self::inventory::{DiscoveredLog, LogInventory};
use gcache_core::topology::state::State;
use gcache_core::topology::state::recover::Recovery;
use gcache_types::ids::NodeId;

pub use self::bootstrap_node::BootstrapNode;
pub use self::error::RecoveryError;

/// A planned recovery. Creating it has no side effects.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The state to recover from.
    pub from: Arc<State>,
    /// The new cluster's parameters. The bootstrap node's nonce is generated later, with its directory.
    pub recovery: Recovery,
    /// The directory name of the source log, or `None` if the state comes from a snapshot file.
    pub log: Option<String>,
}

impl Plan {
    /// Sets the new cluster's name. Returns false if the source state has no name, because it predates version 3.
    pub fn rename(&mut self, name: &str) -> bool {
        let has_name = self.from.cluster_name().is_some();
        if has_name {
            self.recovery.founder.cluster_name = Some(name.into());
        }
        has_name
    }
}

/// The result of a recovery.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The initial state of the new cluster.
    pub state: State,
    /// The bootstrap node's ID in the new cluster.
    pub founder: NodeId,
    /// The quarantine path of the bootstrap node's previous directory, if it had one.
    pub aside: Option<PathBuf>,
}
