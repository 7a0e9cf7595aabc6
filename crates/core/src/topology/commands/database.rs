//! Commands that update the cluster's database metadata. Pure.

use super::follow::FollowCommand;
use crate::topology::model::databases::{Databases, History};
use gcache_types::ids::NodeId;

/// A change to the recorded system identifiers and timelines, or to the state of the change stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseCommand {
    /// Records a timeline. A new system identifier resets all groups, unless it is the cluster's first.
    Observe(Observation),
    /// Clears the highest timelines and resets all groups.
    AcceptRestore,
    /// Assigns the change reader or records its progress.
    Follow(FollowCommand),
}

/// The highest timeline that a member has seen for the database that it loads from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The member that has seen the timeline.
    pub reporter: NodeId,
    /// The system identifier and timeline that it has seen.
    pub history: History,
    /// The number of accepted restores in the reporter's state.
    pub restores: u64,
    /// The reporter's wall-clock time. Informational only; never compared.
    pub at_unix_ms: u64,
}

impl Observation {
    /// Whether the observation would change `databases`. Always false if it predates an accepted restore.
    pub fn is_new(&self, databases: &Databases) -> bool {
        self.restores == databases.restores && !databases.covers(self.history)
    }
}
