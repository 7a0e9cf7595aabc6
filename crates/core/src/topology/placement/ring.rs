//! The members eligible for placement, and the stable ranking of partitions. Pure.

use crate::topology::model::member::Member;
use crate::topology::model::partitions::{Assignment, PartitionTable};
use gcache_types::hash::PARTITIONS;
use gcache_types::ids::{NodeId, Partition};

/// The eligible members, sorted by ID. A *ring index* is a position in this list.
pub(super) struct Ring<'a>(Vec<&'a Member>);

impl<'a> Ring<'a> {
    pub(super) fn new(members: &'a [Member]) -> Self {
        let mut ring: Vec<&Member> = members.iter().filter(|member| member.may_own()).collect();
        ring.sort_unstable_by_key(|member| member.id);
        assert!(
            ring.is_sorted_by(|a, b| a.id < b.id),
            "a member id occurs twice"
        );
        Self(ring)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn id(&self, ring_index: usize) -> NodeId {
        self.0[ring_index].id
    }

    pub(super) fn index_of(&self, id: NodeId) -> Option<usize> {
        self.0.binary_search_by_key(&id, |member| member.id).ok()
    }

    /// Returns the ring index of the member that `pick` selects for each partition of `current`; `None` if there is no
    /// such member or it is ineligible.
    pub(super) fn indices(
        &self,
        current: Option<&PartitionTable>,
        pick: impl Fn(&Assignment) -> Option<NodeId>,
    ) -> Vec<Option<usize>> {
        let ring_index = |assignment| pick(assignment).and_then(|id| self.index_of(id));
        current.map_or(vec![None; PARTITIONS], |table| {
            table
                .iter()
                .map(|(_, assignment)| ring_index(assignment))
                .collect()
        })
    }

    pub(super) fn weights(&self) -> Vec<u32> {
        self.0.iter().map(|member| member.weight).collect()
    }

    /// Returns each member's weight as a standby of `owner`, or 0 if it is ineligible. Members in other zones are
    /// eligible; with a single zone, all other members are.
    pub(super) fn standby_weights(&self, owner: usize) -> Vec<u32> {
        let zone = &self.0[owner].zone;
        let is_single_zone = self.0.iter().all(|member| member.zone == *zone);
        let allowed = |ring_index: usize, member: &Member| {
            ring_index != owner && (is_single_zone || member.zone != *zone)
        };
        let weight = |(ring_index, member): (usize, &&Member)| {
            if allowed(ring_index, member) {
                member.weight
            } else {
                0
            }
        };
        self.0.iter().enumerate().map(weight).collect()
    }
}

/// The [`rank`] salt for selecting owners.
pub(super) const OWNER: u64 = 0;
/// The [`rank`] salt for selecting standbys, which makes the two selections independent.
pub(super) const STANDBY: u64 = 1;

/// The deterministic pseudorandom rank of a partition for a member, lowest first. Must never change.
///
/// `xxh3_64(partition as 2 little-endian bytes ‖ member id as 8, seed = salt)`.
pub(super) fn rank(salt: u64, partition: Partition, member: NodeId) -> u64 {
    let mut bytes = [0; 10];
    bytes[..2].copy_from_slice(&partition.0.to_le_bytes());
    bytes[2..].copy_from_slice(&member.0.to_le_bytes());
    xxhash_rust::xxh3::xxh3_64_with_seed(&bytes, salt)
}

/// Takes the `count` partitions with the lowest ranks out of `from`, or all if there are fewer.
///
/// The set is deterministic, but its order is not. Ties go to the lower partition number.
pub(super) fn take_lowest(
    from: &mut Vec<Partition>,
    count: usize,
    rank: impl Fn(Partition) -> u64,
) -> Vec<Partition> {
    if count >= from.len() {
        return std::mem::take(from);
    }
    if count == 0 {
        return Vec::new();
    }
    let mut ranked: Vec<_> = from
        .iter()
        .map(|&partition| (rank(partition), partition))
        .collect();
    ranked.select_nth_unstable(count);
    let mut order = ranked.into_iter().map(|(_, partition)| partition);
    let selected = order.by_ref().take(count).collect();
    *from = order.collect();
    selected
}
