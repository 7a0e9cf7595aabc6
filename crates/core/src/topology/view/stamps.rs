//! A member's role in a partition, and the stamps of valid entries. Pure.
//!
//! A node reads its view once per request ([`View::standing`]). [`Stamps`] are built only here, so that reads, loads
//! and operator queries agree on which entries are valid.

use branches::prefetch_read_data;

use super::{Role, Route, View};
use crate::topology::model::group::CacheGroup;
use crate::topology::model::partitions::Copies;
use gcache_types::ids::{Generation, NodeId, Partition, Tenure};

/// A member's role in a partition, with the partition's route and copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionRole {
    /// The members that serve the partition.
    pub route: Route,
    /// Whether the standby stores copies, and since which epoch.
    pub copies: Copies,
    /// The member's role.
    pub role: Role,
}

/// The stamps of a group's valid entries in one partition and view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamps {
    /// The partition's tenure, with which new entries are stamped.
    pub tenure: Tenure,
    /// An earlier tenure whose entries stay valid.
    pub inherits: Option<Tenure>,
    /// The stamp of the copies that a standby may serve.
    pub copies: Option<Tenure>,
    /// The group's generation.
    pub generation: Generation,
}

impl Stamps {
    /// The stamps of a removed group: no entry is valid, and loaded values are not cached.
    pub const NOTHING: Self = Self {
        tenure: Tenure(u64::MAX),
        inherits: None,
        copies: None,
        generation: Generation(u32::MAX),
    };

    /// Whether an entry or token of this tenure is valid.
    #[must_use]
    pub(crate) fn accept_tenure(&self, tenure: Tenure) -> bool {
        tenure == self.tenure || Some(tenure) == self.inherits
    }
}

impl PartitionRole {
    /// Returns the valid stamps for `group` in this partition.
    #[must_use]
    #[inline]
    pub fn stamps_of(&self, group: &CacheGroup) -> Stamps {
        stamps(&self.route, self.copies, group.generation)
    }
}

impl View {
    /// Returns the role of `node` in `partition`, with its route; panics as [`route_of`](Self::route_of) does.
    #[must_use]
    #[inline(always)]
    pub fn standing(&self, node: NodeId, partition: Partition) -> PartitionRole {
        let route = self.route_of(partition);
        PartitionRole {
            route,
            copies: self.copies_of(partition),
            role: self.role_in_route(node, &route),
        }
    }

    /// Prefetches the data that [`standing`](Self::standing) reads. The two tables together exceed the L1 cache.
    #[inline]
    pub fn prefetch_standing(&self, partition: Partition) {
        let index = usize::from(partition.0);
        prefetch_read_data::<_, 0>(self.slots.as_ptr().wrapping_add(index));
        prefetch_read_data::<_, 0>(self.copies.as_ptr().wrapping_add(index));
    }

    /// Returns the valid stamps for `group` in `partition`; panics as [`route_of`](Self::route_of) does.
    #[must_use]
    #[inline]
    pub fn stamps_of(&self, partition: Partition, group: &CacheGroup) -> Stamps {
        stamps(
            &self.route_of(partition),
            self.copies_of(partition),
            group.generation,
        )
    }
}

#[inline]
fn stamps(route: &Route, copies: Copies, generation: Generation) -> Stamps {
    Stamps {
        tenure: route.tenure,
        inherits: route.inherits,
        copies: copies.stamp(),
        generation,
    }
}
