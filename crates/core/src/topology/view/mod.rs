//! The view: an immutable in-memory topology snapshot, optimized for reads. Pure.
//!
//! Frontends use it for routing, and nodes to check whether they may serve a key. A process that watches the topology
//! swaps in a new view for every epoch, so readers take no locks.

pub mod fixed;

mod check;
mod stamps;

use std::collections::HashMap;
use std::sync::Arc;

use crate::topology::model::identity::DatabaseIdentity;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, GroupId, NodeId, Partition, Tenure};

use crate::topology::model::changes::{ChangesState, Following};
use crate::topology::model::group::CacheGroup;
use crate::topology::model::member::{Member, MemberStatus};
use crate::topology::model::partitions::{Copies, PartitionTable, PendingMove, partitions};
use crate::topology::placement::rendezvous;

pub(crate) use check::ViewError;
pub use stamps::PartitionRole;
pub use stamps::Stamps;

/// The topology at one epoch.
#[derive(Debug)]
pub struct View {
    cluster: Arc<str>,
    epoch: Epoch,
    /// Sorted by ID.
    members: Box<[Member]>,
    slots: Box<[Slot]>,
    /// Separate from the slots, because frontends do not need them.
    copies: Box<[Copies]>,
    /// Sorted by partition.
    moving: Box<[Moving]>,
    /// Sorted by ID.
    groups: Box<[Arc<CacheGroup>]>,
    groups_by_name: HashMap<Arc<str>, Arc<CacheGroup>, foldhash::fast::RandomState>,
    has_group_tokens: bool,
    /// The database that the cluster has adopted.
    pub database: Option<DatabaseIdentity>,
    changes: ChangesState,
    /// Sorted by group ID.
    following: Box<[(GroupId, Following)]>,
}

/// A dense index into [`View::members`], which lets a frontend store per-member data in a parallel `Vec`. Valid only
/// for the view that returned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberIndex(u16);

impl MemberIndex {
    /// The index into [`View::members`].
    #[must_use]
    pub fn get(self) -> usize {
        usize::from(self.0)
    }
}

/// The members that serve a partition, and the stamps of valid entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The partition.
    pub partition: Partition,
    /// The member that serves the partition.
    pub owner: Option<MemberIndex>,
    /// The member that serves the partition while the owner is unreachable.
    pub standby: Option<MemberIndex>,
    /// Entries of this tenure are valid.
    pub tenure: Tenure,
    /// Entries of this earlier tenure are valid too.
    pub inherits: Option<Tenure>,
    /// The epoch in which ownership began. Later than the tenure if the partition was moved.
    pub since: Epoch,
}

/// A partition that is moving to a new owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moving {
    /// The partition.
    pub partition: Partition,
    /// The current owner.
    pub from: NodeId,
    /// The target of the move.
    pub to: NodeId,
    /// The tenure after the move.
    pub tenure: Tenure,
}

/// The role of a member for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Serves the partition.
    Owner,
    /// Serves the partition while the owner is unreachable.
    Standby,
    /// Responds with `NotOwner`.
    Neither,
}

/// The stored form of a [`Route`]: half a cache line, aligned so that it never straddles two.
#[derive(Clone, Copy, Debug, PartialEq)]
#[repr(align(32))]
struct Slot {
    owner: Option<MemberIndex>,
    standby: Option<MemberIndex>,
    tenure: Tenure,
    /// 0 means `None`, because epochs start at 1.
    inherits: Tenure,
    since: Epoch,
}

const _: () = assert!(size_of::<Slot>() == 32);

impl View {
    /// Builds a view of this topology.
    ///
    /// A down member can still own partitions. Its requests go to the standby until they are reassigned.
    ///
    /// # Errors
    ///
    /// Returns all validation errors.
    pub fn build(
        cluster: impl Into<Arc<str>>,
        epoch: Epoch,
        mut members: Vec<Member>,
        table: &PartitionTable,
        mut groups: Vec<CacheGroup>,
    ) -> Result<Self, ViewError> {
        members.sort_unstable_by_key(|member| member.id);
        groups.sort_unstable_by_key(|group| group.id);
        check::check(epoch, &members, table, &groups)?;
        let index = |id| index_of(&members, id);
        let slots = table
            .iter()
            .map(|(_, assignment)| Slot {
                owner: assignment.owner.and_then(index),
                standby: assignment.standby.and_then(index),
                tenure: assignment.tenure,
                inherits: assignment.inherits.unwrap_or_default(),
                since: assignment.since,
            })
            .collect();
        let copies = table.iter().map(|(_, assignment)| assignment.copies);
        let copies = copies.collect();
        let moving = table.iter().filter_map(|(partition, assignment)| {
            let PendingMove { to, tenure } = assignment.move_to?;
            Some(Moving {
                partition,
                from: assignment.owner?,
                to,
                tenure,
            })
        });
        let moving = moving.collect();
        let groups: Box<[_]> = groups.into_iter().map(Arc::new).collect();
        Ok(Self {
            cluster: cluster.into(),
            epoch,
            slots,
            copies,
            moving,
            members: members.into_boxed_slice(),
            groups_by_name: groups.iter().map(|g| (g.name.clone(), g.clone())).collect(),
            has_group_tokens: groups.iter().any(|it| it.definition.has_token()),
            groups,
            database: None,
            changes: ChangesState::default(),
            following: Box::default(),
        })
    }

    /// Returns the view with this state of the change stream.
    #[must_use]
    pub fn with_changes(mut self, changes: ChangesState) -> Self {
        let following = changes.groups.iter().filter_map(|(id, progress)| {
            let following = Following {
                follow: self.cache_group(*id)?.definition.follow.clone()?,
                definition: progress.definition,
                started: progress.started,
                retained_from: progress.retained_from,
            };
            Some((*id, following))
        });
        self.following = following.collect();
        self.changes = changes;
        self
    }

    /// The change reader, its spare and the progress of the followed groups.
    #[must_use]
    pub fn changes(&self) -> &ChangesState {
        &self.changes
    }

    /// The options and progress of a group with `follow`. A binary search among the followed groups.
    #[must_use]
    #[inline]
    pub fn following(&self, id: GroupId) -> Option<&Following> {
        let position = self.following.binary_search_by_key(&id, |(id, _)| *id);
        position.ok().map(|position| &self.following[position].1)
    }

    /// Whether both views have the same members, and route every key in the same way.
    pub(crate) fn has_same_placement(&self, other: &Self) -> bool {
        (&self.cluster, &self.members) == (&other.cluster, &other.members)
            && (&self.slots, &self.copies, &self.moving)
                == (&other.slots, &other.copies, &other.moving)
    }

    /// Whether any group requires its own token.
    #[inline]
    pub fn has_group_tokens(&self) -> bool {
        self.has_group_tokens
    }

    /// The cluster ID.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The version of the topology.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// All members regardless of status, sorted by ID.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Looks up a member by ID.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.index_of(id).map(|index| self.at(index))
    }

    /// Finds a member's index in [`members`](Self::members) by binary search.
    #[must_use]
    pub fn index_of(&self, id: NodeId) -> Option<MemberIndex> {
        index_of(&self.members, id)
    }

    /// The member at an index that this view returned.
    ///
    /// # Panics
    ///
    /// May panic on an index from another view.
    #[must_use]
    #[inline]
    pub fn at(&self, index: MemberIndex) -> &Member {
        &self.members[index.get()]
    }

    /// All groups, sorted by ID.
    pub fn cache_groups(&self) -> impl ExactSizeIterator<Item = &Arc<CacheGroup>> {
        self.groups.iter()
    }

    /// Looks up a group by ID, using binary search.
    #[must_use]
    #[inline]
    pub fn cache_group(&self, id: GroupId) -> Option<&Arc<CacheGroup>> {
        let position = self
            .groups
            .binary_search_by_key(&id, |group| group.id)
            .ok()?;
        Some(&self.groups[position])
    }

    /// Looks up a group by name.
    #[must_use]
    pub fn cache_group_by_name(&self, name: &str) -> Option<&Arc<CacheGroup>> {
        self.groups_by_name.get(name)
    }

    /// Returns the route of a key, with a single array lookup.
    #[must_use]
    #[inline]
    pub fn route(&self, hash: KeyHash) -> Route {
        self.route_of(hash.partition())
    }

    /// Returns the route of a partition.
    ///
    /// # Panics
    ///
    /// If `partition` is not below [`PARTITIONS`](gcache_types::hash::PARTITIONS).
    #[must_use]
    #[inline]
    pub fn route_of(&self, partition: Partition) -> Route {
        let Slot {
            owner,
            standby,
            tenure,
            inherits,
            since,
        } = self.slots[usize::from(partition.0)];
        Route {
            partition,
            owner,
            standby,
            tenure,
            inherits: (inherits != Tenure(0)).then_some(inherits),
            since,
        }
    }

    /// Whether a partition's standby stores copies, and since which epoch.
    ///
    /// # Panics
    ///
    /// If `partition` is not below [`PARTITIONS`](gcache_types::hash::PARTITIONS).
    #[must_use]
    #[inline]
    pub(crate) fn copies_of(&self, partition: Partition) -> Copies {
        self.copies[usize::from(partition.0)]
    }

    /// The move of a partition, if it is moving.
    #[must_use]
    pub(crate) fn moving_of(&self, partition: Partition) -> Option<&Moving> {
        let position = self
            .moving
            .binary_search_by_key(&partition, |moving| moving.partition);
        position.ok().map(|position| &self.moving[position])
    }

    /// The partitions that are moving, in ascending order.
    #[must_use]
    pub fn moving(&self) -> &[Moving] {
        &self.moving
    }

    /// Every partition's route, in ascending order.
    pub fn routes(&self) -> impl ExactSizeIterator<Item = Route> {
        partitions().map(|partition| self.route_of(partition))
    }

    /// The latest ownership or copies epoch among the partitions that `node` owns; 0 if it owns none.
    #[must_use]
    pub fn latest_since(&self, node: NodeId) -> Epoch {
        let Some(member_index) = self.index_of(node) else {
            return Epoch::default();
        };
        let partition_data = self.slots.iter().zip(&self.copies);
        let owned = partition_data.filter(|(slot, _)| slot.owner == Some(member_index));
        let since = owned.map(|(slot, copies)| slot.since.max(copies.since));
        since.max().unwrap_or_default()
    }

    /// Whether `node` owns `partition`; panics as [`route_of`](Self::route_of) does.
    #[must_use]
    pub fn is_owner(&self, node: NodeId, partition: Partition) -> bool {
        self.role_of(node, partition) == Role::Owner
    }

    /// The role of `node` for `partition`; panics as [`route_of`](Self::route_of) does.
    #[must_use]
    pub fn role_of(&self, node: NodeId, partition: Partition) -> Role {
        self.role_in_route(node, &self.route_of(partition))
    }

    #[inline]
    fn role_in_route(&self, node: NodeId, route: &Route) -> Role {
        let is_node = |index: Option<MemberIndex>| index.is_some_and(|i| self.at(i).id == node);
        if is_node(route.owner) {
            Role::Owner
        } else if is_node(route.standby) {
            Role::Standby
        } else {
            Role::Neither
        }
    }

    /// Selects the member that loads a key when its owner and standby are both unreachable: the reachable member with
    /// the highest score, preferring members that are up.
    ///
    /// A member that is not up is used if no other is reachable, as when it is on the frontend's side of a network
    /// partition. This is safe because a last resort never caches values.
    ///
    /// The owner and standby are not excluded, so `is_reachable` must reject them. It is called for only a few members,
    /// in no particular order.
    #[must_use]
    pub fn last_resort(
        &self,
        hash: KeyHash,
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> Option<&Member> {
        let mut best = None;
        for member in self.members.iter() {
            let is_up = member.status == MemberStatus::Up;
            let rank = (is_up, rendezvous::score(hash, member.id));
            // Members are sorted, so ties go to the lower ID.
            let is_better = best.is_none_or(|(highest, _)| rank > highest);
            if is_better && is_reachable(member.id) {
                best = Some((rank, member));
            }
        }
        best.map(|(_, member)| member)
    }
}

/// Returns the index of `id` in `members`, which must be sorted by ID and have at most
/// [`MAX_MEMBERS`](crate::topology::model::member::MAX_MEMBERS) elements.
fn index_of(members: &[Member], id: NodeId) -> Option<MemberIndex> {
    let position = members.binary_search_by_key(&id, |member| member.id).ok()?;
    Some(MemberIndex(
        u16::try_from(position).expect("a view has at most MAX_MEMBERS members"),
    ))
}

#[cfg(test)]
mod tests;
