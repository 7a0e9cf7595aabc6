//! The parameters of a new cluster.

use crate::topology::commands::{Joiner, SharedSettings};
use gcache_types::ids::ClusterId;

/// The parameters for bootstrapping a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapParams {
    /// A randomly generated ID.
    pub cluster: ClusterId,
    /// The clusters that this one supersedes, oldest first. Only the last [`KEPT_SUPERSEDED`](super::KEPT_SUPERSEDED)
    /// are retained.
    pub supersedes: Vec<ClusterId>,
    /// The settings that all processes must share.
    pub settings: SharedSettings,
    /// The bootstrap node, which becomes member 1.
    pub first: Joiner,
}
