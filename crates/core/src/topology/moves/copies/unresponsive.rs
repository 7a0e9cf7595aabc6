//! An owner's report of a standby that does not acknowledge invalidations.

use gcache_types::ids::{Epoch, NodeId};

/// A standby that may have copies but no longer acknowledges invalidations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnresponsiveStandby {
    /// The standby.
    pub standby: NodeId,
    /// The report applies to copies enabled in or before this epoch.
    pub since: Epoch,
}
