//! Released functions that take or return a released group. The returned groups omit options added since the release.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::group::{Group, GroupSpec, convert_named};
use crate::cache::Freshness;
use crate::ids::{Epoch, GroupId, Millis, Partition};
use crate::metrics::ByGroup;
use crate::ownership::LeaseState;
use crate::ownership::settle::{effective_route, is_settled};
use crate::topology::state::GroupsRevision;
use crate::topology::view::fixed::static_view;
use crate::topology::view::stamps;
use crate::topology::{
    CacheGroup, Member, PartitionRole, PartitionTable, Route, Stamps, State, View, ViewError,
};

/// A revision of the groups, with the complete set of definitions.
#[derive(Clone, Debug, PartialEq)]
pub struct Revision {
    /// The revision number, starting at 1.
    pub number: u64,
    /// The proposer's Unix time in milliseconds. Informational only; never compared.
    pub at_unix_ms: u64,
    /// The operator's note.
    pub note: Arc<str>,
    /// Every group by name.
    pub groups: Arc<BTreeMap<Arc<str>, Arc<GroupSpec>>>,
}

impl From<&GroupsRevision> for Revision {
    fn from(revision: &GroupsRevision) -> Self {
        let groups = revision
            .groups
            .iter()
            .map(|(name, definition)| (name.clone(), Arc::new(definition.as_ref().into())));
        Self {
            number: revision.number,
            at_unix_ms: revision.at_unix_ms,
            note: revision.note.clone(),
            groups: Arc::new(groups.collect()),
        }
    }
}

impl State {
    /// Every group, ordered by ID.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = &Group> {
        let convert = || {
            self.cache_groups()
                .map(|group| Arc::new(group.into()))
                .collect()
        };
        self.mirror
            .groups
            .get_or_init(convert)
            .iter()
            .map(Arc::as_ref)
    }

    /// The retained revisions of the groups, oldest first.
    #[must_use]
    pub fn revisions(&self) -> &[Revision] {
        let convert = || self.group_revisions().iter().map(Into::into).collect();
        self.mirror.revisions.get_or_init(convert)
    }
}

impl View {
    /// Builds the view of a topology.
    ///
    /// # Errors
    /// Every inconsistency among the arguments.
    pub fn new(
        cluster: impl Into<Arc<str>>,
        epoch: Epoch,
        members: Vec<Member>,
        table: &PartitionTable,
        groups: Vec<Group>,
    ) -> Result<Self, ViewError> {
        Self::build(
            cluster,
            epoch,
            members,
            table,
            groups.iter().map(Into::into).collect(),
        )
    }

    fn mirrored_groups(&self) -> &[Arc<Group>] {
        let convert = || {
            self.cache_groups()
                .map(|group| Arc::new(group.as_ref().into()))
                .collect()
        };
        self.mirror.groups.get_or_init(convert)
    }

    /// Every group, ordered by ID.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = &Arc<Group>> {
        self.mirrored_groups().iter()
    }

    /// The group with this ID.
    #[must_use]
    pub fn group(&self, id: GroupId) -> Option<&Arc<Group>> {
        let groups = self.mirrored_groups();
        groups.get(groups.binary_search_by_key(&id, |group| group.id).ok()?)
    }

    /// The group with this name.
    #[must_use]
    pub fn group_by_name(&self, name: &str) -> Option<&Arc<Group>> {
        self.group(self.cache_group_by_name(name)?.id)
    }

    /// The stamps that a valid entry of `group` has in `partition`.
    #[must_use]
    #[inline]
    pub fn stamps(&self, partition: Partition, group: &Group) -> Stamps {
        stamps(
            &self.route_of(partition),
            self.copies_of(partition),
            group.generation,
        )
    }
}

impl PartitionRole {
    /// The stamps that a valid entry of `group` has in this partition.
    #[must_use]
    #[inline]
    pub fn stamps(&self, group: &Group) -> Stamps {
        stamps(&self.route, self.copies, group.generation)
    }
}

/// Builds a static topology. Groups are numbered from 1 in the given order.
///
/// # Errors
/// Every inconsistency among the arguments.
pub fn fixed_view(
    members: Vec<Member>,
    groups: Vec<(String, GroupSpec)>,
) -> Result<View, ViewError> {
    static_view(members, convert_named(&groups))
}

/// Returns the effective route, which determines whether the owner may acknowledge an invalidation in `group`.
#[must_use]
pub fn acts_by(standing: &PartitionRole, group: Option<&Group>) -> Route {
    effective_route(standing, group.map(CacheGroup::from).as_ref())
}

/// Whether this member owns the partition, under a lease that lets it acknowledge an invalidation.
#[must_use]
pub fn is_done(
    standing: &PartitionRole,
    group: Option<&Group>,
    lease: LeaseState,
    now: Millis,
) -> bool {
    is_settled(standing, group.map(CacheGroup::from).as_ref(), lease, now)
}

impl Freshness {
    /// The expiry rules of a group.
    #[must_use]
    pub fn of(spec: &GroupSpec) -> Self {
        Self::for_group(&spec.into())
    }
}

impl<T> ByGroup<T> {
    /// Calls `record` with the metric handles of `group`. On first use, `create` builds the handles.
    pub fn with(&self, group: &Group, create: impl FnOnce(&str) -> T, record: impl FnOnce(&T)) {
        self.with_group(&group.into(), create, record);
    }
}
