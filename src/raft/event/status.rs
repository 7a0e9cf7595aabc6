//! The status that the Raft driver publishes.

use super::Role;
use crate::ids::NodeId;
use crate::membership::rollback::AckedState;
use crate::topology::leader;
use crate::topology::model::quorum::Progress;

/// The driver's published status.
#[derive(Clone, Debug, Default)]
pub struct DriverStatus {
    /// The current leader and term.
    pub role: Role,
    /// The last index that was applied.
    pub applied: u64,
    /// The last index that is known to be committed.
    pub commit: u64,
    /// Each peer's replication progress. Empty unless this node is the leader.
    pub progress: Vec<Progress>,
    /// The votes and acknowledgments received from each peer since this node started.
    pub promised: Vec<(NodeId, AckedState)>,
}

impl DriverStatus {
    /// Returns the part of the status that the leader's planning uses.
    #[must_use]
    pub fn leading(&self) -> leader::RaftStatus {
        leader::RaftStatus {
            leads: self.role.is_leader.then_some(self.role.term),
            commit: self.commit,
            applied: self.applied,
            progress: self.progress.clone(),
        }
    }
}
