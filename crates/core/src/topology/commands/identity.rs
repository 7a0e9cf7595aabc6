//! The commands that agree on the database identity. Pure.

use crate::topology::model::identity::{DatabaseIdentity, Finding, IdentityState};
use gcache_types::ids::{Incarnation, NodeId};

/// A change to the [`IdentityState`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdentityCommand {
    /// Sets or withdraws a member's finding.
    Report(ReportIdentity),
    /// Makes an identity the only one that members use.
    Adopt(AdoptIdentity),
    /// Tells all members to check whether their database servers are shutting down.
    Shutdown {
        /// The member that has seen the shutdown.
        reporter: NodeId,
        /// The number of shutdowns that the reporter knew. The command has no effect after a later one.
        known: u64,
    },
}

/// Sets or withdraws a member's finding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportIdentity {
    /// The member whose finding this is.
    pub reporter: NodeId,
    /// The finding is void once this incarnation has ended.
    pub incarnation: Incarnation,
    /// The finding is ignored unless this is the current round.
    pub round: u64,
    /// `None` withdraws the member's earlier finding.
    pub finding: Option<Finding>,
    /// Resets all groups, because the member has loaded rows from a database that it no longer uses.
    pub resets_groups: bool,
}

/// Makes an identity the only one that members use. Proposed by the leader or an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdoptIdentity {
    /// A member that has reported the identity.
    pub reporter: NodeId,
    /// The command is refused unless this is the current round.
    pub round: u64,
    /// The database that all members are to load from.
    pub identity: DatabaseIdentity,
    /// Whether cached rows may differ from the database's, as opposed to a restart or a promotion.
    pub resets_groups: bool,
    /// The proposer's wall-clock time. Informational only; never compared.
    pub at_unix_ms: u64,
}

impl AdoptIdentity {
    /// The audit record of an adoption that resets the groups.
    pub fn describe(&self, before: &IdentityState) -> String {
        let target = match &before.adopted {
            Some(adopted) => self.identity.difference(adopted),
            None => format!("the database {:?}", self.identity.name),
        };
        format!("all groups reset: moved to {target}")
    }
}

impl IdentityCommand {
    /// The member that sends the command about itself; `None` for an adoption.
    pub fn sender(&self) -> Option<NodeId> {
        match self {
            Self::Report(report) => Some(report.reporter),
            Self::Shutdown { reporter, .. } => Some(*reporter),
            Self::Adopt(_) => None,
        }
    }
}
