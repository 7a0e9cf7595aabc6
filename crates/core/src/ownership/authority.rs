//! Derives a member's authority over a partition from its lease. Pure; evaluated for every request.
//!
//! An owner is active only while its lease is valid and its ownership is settled, so no two members with leases act as
//! the owner of one partition. See [`crate::topology::lease`] for the argument.

use crate::cache::Role;
use crate::topology::lease::Lease;
use crate::topology::view::Route;
use gcache_types::ids::{Epoch, Millis};

/// A member's authority over a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authority {
    /// Active: the member has full authority in its role. If it is the owner, its ownership is exclusive.
    Acts,
    /// Taking over: the member became the owner through a move that is not yet settled. The previous owner forwards
    /// every delete until it applies the change. This member serves reads, but acknowledges no deletes until then.
    TakesOver,
    /// Unsettled: the member became the owner without a move. It acts as a standby, because the previous owner may
    /// still be active.
    Arrives,
    /// The node holds no lease: another member may own the partition by now.
    Isolated,
}

/// The lease fields that determine a [`Authority`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseState {
    /// The expiry time, on the member's clock.
    pub until: Millis,
    /// The epoch that all members with a lease have applied.
    pub settled: Epoch,
}

impl LeaseState {
    /// Whether the lease is valid. A member without a valid lease is isolated.
    #[must_use]
    #[inline]
    pub fn is_valid(self, now: Millis) -> bool {
        now < self.until
    }

    /// Returns the member's authority in `role` over the partition of `route`.
    #[must_use]
    #[inline]
    pub fn duty(self, role: Role, route: &Route, now: Millis) -> Authority {
        if !self.is_valid(now) {
            Authority::Isolated
        } else if role != Role::Owner || self.settled >= route.since {
            Authority::Acts
        } else if route.since.0 > route.tenure.0 {
            // Acquired through a move, which completes only after its preparation is settled.
            Authority::TakesOver
        } else {
            Authority::Arrives
        }
    }
}

impl From<&Lease> for LeaseState {
    fn from(lease: &Lease) -> Self {
        Self {
            until: lease.until(),
            settled: lease.settled(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_types::ids::{Partition, Tenure};

    #[test]
    fn an_owner_acts_with_a_lease_and_once_its_ownership_is_settled() {
        use Role::{LastResort, Owner, Standby};
        let lease = LeaseState {
            until: Millis(2_000),
            settled: Epoch(7),
        };
        // The role, the tenure, the first epoch of ownership, the time, and the expected duty.
        let table = [
            (Owner, 7, 7, 1_999, Authority::Acts),
            (Owner, 6, 7, 1_999, Authority::Acts),
            (Owner, 8, 8, 1_999, Authority::Arrives),
            (Owner, 7, 8, 1_999, Authority::TakesOver),
            (Owner, 7, 7, 2_000, Authority::Isolated),
            (Owner, 7, 8, 2_000, Authority::Isolated),
            // A standby or last resort needs only a lease.
            (Standby, 8, 8, 1_999, Authority::Acts),
            (Standby, 7, 8, 1_999, Authority::Acts),
            (Standby, 7, 7, 2_000, Authority::Isolated),
            (LastResort, 8, 8, 1_999, Authority::Acts),
            (LastResort, 7, 7, 2_000, Authority::Isolated),
        ];
        for (role, tenure, since, now, authority) in table {
            let route = Route {
                partition: Partition(0),
                owner: None,
                standby: None,
                tenure: Tenure(tenure),
                inherits: None,
                since: Epoch(since),
            };
            let actual = lease.duty(role, &route, Millis(now));
            assert_eq!(actual, authority, "{role:?} {tenure} {since} {now}");
        }
    }
}
