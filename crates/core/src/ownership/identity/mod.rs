//! Decides which database a process may use, and what it reports to the cluster. Pure.
//!
//! A process uses one identity at a time: the adopted one. There are two exceptions, so that reads need no quorum.
//! Before the first adoption and after a promotion, it uses what it finds, and has the groups reset if the cluster
//! decides otherwise. Without a lease it stores nothing, and may use any server that has the adopted tables.

pub mod adoption;
#[cfg(test)]
mod tests;

use crate::topology::model::identity::{Continuity, DatabaseIdentity, Finding, IdentityState};
use gcache_types::ids::ClusterId;

/// Why a process may use an identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// The cluster has recorded it in the replicated state.
    Adopted,
    /// The cluster is expected to adopt it.
    Provisional,
    /// Only until the process has a lease.
    Isolated,
}

/// The outcome of the latest login to the primary.
#[derive(Debug, Default)]
enum Observed {
    #[default]
    Nothing,
    /// The login failed, or could not read the identity.
    Failure,
    Found {
        identity: DatabaseIdentity,
        overlaps: bool,
    },
}

/// One process's view of the database identity.
#[derive(Debug, Default)]
pub struct IdentityTracker {
    cluster: Option<ClusterId>,
    round: u64,
    adopted: Option<DatabaseIdentity>,
    observed: Observed,
    /// The identity of the open connections.
    in_use: Option<(DatabaseIdentity, Basis)>,
    has_used_adopted: bool,
    has_had_lease: bool,
    /// How many times rows may have been stored from a database that is no longer used, and how many were reported.
    foreign_loads: (u64, u64),
}

impl IdentityTracker {
    /// The adoption round that this process last saw.
    pub fn round(&self) -> u64 {
        self.round
    }

    /// The identity that this process loads from, whether adopted or provisional.
    pub fn in_use(&self) -> Option<&DatabaseIdentity> {
        self.in_use.as_ref().map(|(identity, _)| identity)
    }

    /// The identity that replicas and `changes.url` must agree with.
    pub fn reference(&self) -> Option<&DatabaseIdentity> {
        self.in_use().or(self.adopted.as_ref())
    }

    /// Whether the identity in use is adopted rather than provisional.
    pub fn is_using_adopted(&self) -> bool {
        matches!(self.in_use, Some((_, Basis::Adopted)))
    }

    /// Records a login's identity. `overlaps` is whether its server was running when the adopted one last responded.
    /// Returns whether it differs from the previous outcome.
    pub fn observe(&mut self, identity: &DatabaseIdentity, overlaps: bool) -> bool {
        if let Observed::Found {
            identity: previous,
            overlaps: has_overlapped,
        } = &mut self.observed
            && previous.is_same(identity)
        {
            *has_overlapped |= overlaps;
            return false;
        }
        let identity = identity.clone();
        self.observed = Observed::Found { identity, overlaps };
        true
    }

    /// Records a login that found no identity.
    pub fn observe_failure(&mut self) {
        self.observed = Observed::Failure;
    }

    /// Whether `identity` may be used now.
    ///
    /// # Errors
    /// How it differs from the adopted one.
    pub fn permit(&self, identity: &DatabaseIdentity, is_isolated: bool) -> Result<Basis, String> {
        let Some(adopted) = &self.adopted else {
            return Ok(Basis::Provisional);
        };
        if identity.matches(adopted) {
            Ok(Basis::Adopted)
        } else if identity.is_promotion_of(adopted)
            && (self.has_used_adopted || adopted.server.is_none())
        {
            Ok(Basis::Provisional)
        } else if is_isolated
            && identity.has_same_tables(adopted)
            && (self.has_used_adopted || !self.has_had_lease)
        {
            Ok(Basis::Isolated)
        } else {
            Err(identity.difference(adopted))
        }
    }

    /// Whether the latest login found an identity that may not be used.
    pub fn is_refused(&self, is_isolated: bool) -> bool {
        matches!(&self.observed, Observed::Found { identity, .. } if self.permit(identity, is_isolated).is_err())
    }

    /// Records that a connection with a [permitted](Self::permit) identity is used. Returns whether earlier connections
    /// must be closed.
    pub fn begin_use(&mut self, identity: &DatabaseIdentity, basis: Basis) -> bool {
        self.has_used_adopted |= basis == Basis::Adopted;
        let previous = self.in_use.replace((identity.clone(), basis));
        previous.is_some_and(|(previous, _)| !previous.is_same(identity))
    }

    /// Records that the process is about to hold a lease. Returns whether its connections must be closed first.
    pub fn begin_lease(&mut self) -> bool {
        self.has_had_lease = true;
        let ended = self.in_use.take_if(|(_, basis)| *basis == Basis::Isolated);
        ended.is_some()
    }

    /// Merges the replicated state of `cluster`. Returns whether the connections must be closed.
    pub fn learn(&mut self, cluster: ClusterId, state: &IdentityState) -> bool {
        let is_same_cluster = self.cluster.replace(cluster) == Some(cluster);
        // Nodes that share a process share a tracker, and one of them may lag.
        if is_same_cluster && state.round <= self.round {
            return false;
        }
        (self.round, self.has_used_adopted) = (state.round, false);
        self.adopted.clone_from(&state.adopted);
        if self.adopted.is_none() && is_same_cluster {
            // A restore was accepted. Reporting the abandoned server would undo that.
            self.observed = Observed::Nothing;
            return self.in_use.take().is_some();
        }
        if let Observed::Found { overlaps, .. } = &mut self.observed {
            *overlaps = false;
        }
        let Some((identity, basis)) = self.in_use.take() else {
            return false;
        };
        let permitted = self.permit(&identity, false);
        if let Ok(basis) = permitted {
            return self.begin_use(&identity, basis);
        }
        if basis == Basis::Provisional {
            self.record_foreign_loads();
        }
        true
    }

    /// Records that rows may have been stored from another database. Its connections must be closed already.
    pub fn record_foreign_loads(&mut self) {
        self.foreign_loads.0 += 1;
    }

    /// A number for [`confirm_reset`](Self::confirm_reset), if the groups have to be reset.
    pub fn pending_reset(&self) -> Option<u64> {
        let (recorded, reported) = self.foreign_loads;
        (recorded > reported).then_some(recorded)
    }

    /// Records that the reset with this number from [`pending_reset`](Self::pending_reset) is done.
    pub fn confirm_reset(&mut self, number: u64) {
        self.foreign_loads.1 = number.max(self.foreign_loads.1);
    }

    /// Whether another member has found an identity that this process has not, so that its last login may be outdated.
    pub fn is_contested(&self, peer_identities: &[DatabaseIdentity]) -> bool {
        peer_identities.iter().any(|peer| match &self.observed {
            Observed::Found { identity, .. } => !identity.matches(peer),
            Observed::Nothing | Observed::Failure => true,
        })
    }

    /// What the cluster should know. `peer_identities` are the identities that other members have reported.
    pub fn finding(&self, peer_identities: &[DatabaseIdentity]) -> Option<Finding> {
        let (identity, overlaps) = match &self.observed {
            Observed::Nothing => return None,
            Observed::Failure => return (!peer_identities.is_empty()).then_some(Finding::Abstains),
            Observed::Found { identity, overlaps } => (identity, *overlaps),
        };
        if self.adopted.as_ref().is_some_and(|it| identity.matches(it)) {
            // A URL that accepts any server says nothing about which one is the primary.
            let accepts_any_server = identity.server.is_none()
                && !peer_identities.is_empty()
                && peer_identities.iter().all(|peer| identity.matches(peer));
            return accepts_any_server.then_some(Finding::Abstains);
        }
        let continuity = match (self.has_used_adopted, overlaps) {
            (false, _) => Continuity::Unknown,
            (true, false) => Continuity::Successor,
            (true, true) => Continuity::Overlap,
        };
        Some(Finding::Other(identity.clone(), continuity))
    }
}
