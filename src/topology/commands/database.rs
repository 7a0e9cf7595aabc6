//! The commands that change what the cluster knows about its database. Pure.

use super::follow::FollowCommand;
use crate::ids::NodeId;
use crate::topology::model::databases::{Databases, History};

/// A change to the remembered system identifiers and timelines, or to the state of the change stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DatabaseCommand {
    /// Records a timeline. A new system identifier resets all groups, unless it is the cluster's first.
    Observe(Observation),
    /// Forgets the highest timelines and resets all groups.
    AcceptRestore,
    /// Assigns the change reader or records its progress.
    #[doc(hidden)]
    Follow(FollowCommand),
}

/// The highest timeline that a member has seen for the database that it loads from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observation {
    pub(crate) reporter: NodeId,
    pub(crate) history: History,
    /// The number of accepted restores that the reporter knew.
    pub(crate) restores: u64,
    /// The reporter's clock: data for operators, never compared.
    pub(crate) at_unix_ms: u64,
}

impl Observation {
    /// Whether it adds to `databases`. One that predates an accepted restore does not.
    pub(crate) fn is_new(&self, databases: &Databases) -> bool {
        self.restores == databases.restores && !databases.covers(self.history)
    }
}
