//! The barrier: the reader's statement that invalidations are complete up to a WAL position. Pure.

use std::fmt;
use std::sync::Arc;

use super::Position;
use gcache_types::hash::PARTITIONS;
use gcache_types::ids::{Epoch, GroupId, Partition};

/// The response to a node's barrier request. A request can receive several barriers, for different groups or with fewer
/// pending partitions, and each is valid by itself.
///
/// For each listed group, outside the pending partitions, the invalidations of all commits up to `position` are
/// acknowledged. The reader obtained `position` after the request arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Barrier {
    /// The request's sequence number.
    pub request: u64,
    /// Whether the groups' fingerprints were also checked after the request arrived.
    pub is_periodic: bool,
    /// The reader's term.
    pub term: u64,
    /// The epoch that includes all starts and resets that the barrier relies on.
    pub epoch: Epoch,
    /// The primary's insert position, or an earlier one that no visible commit exceeds.
    pub position: Position,
    /// The groups that the barrier covers.
    pub groups: Arc<[GroupStart]>,
    /// The partitions that the barrier does not cover.
    pub pending: PartitionSet,
}

/// One uninterrupted period of following a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupStart {
    /// The group.
    pub group: GroupId,
    /// The ID of the period's `Started` record. IDs increase and are never 0.
    pub start: u64,
}

/// An immutable set of partitions that is cheap to clone.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PartitionSet(Option<Arc<[u8; PARTITIONS / 8]>>);

impl PartitionSet {
    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether the set contains `partition`.
    #[must_use]
    pub fn contains(&self, partition: Partition) -> bool {
        let index = usize::from(partition.0);
        let byte = self.as_bytes().get(index / 8);
        byte.is_some_and(|byte| byte >> (index % 8) & 1 == 1)
    }

    /// The wire form: no bytes for the empty set, else one bit for each partition.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |bits| &bits[..])
    }

    /// Parses the wire form. `None` if the length is wrong.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::default());
        }
        bytes.try_into().ok().map(Self::from_bits)
    }

    fn from_bits(bits: [u8; PARTITIONS / 8]) -> Self {
        Self(bits.iter().any(|byte| *byte != 0).then(|| Arc::new(bits)))
    }
}

impl FromIterator<Partition> for PartitionSet {
    fn from_iter<I: IntoIterator<Item = Partition>>(partitions: I) -> Self {
        let mut bits = [0; PARTITIONS / 8];
        for Partition(index) in partitions {
            bits[usize::from(index / 8)] |= 1 << (index % 8);
        }
        Self::from_bits(bits)
    }
}

impl fmt::Debug for PartitionSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = 0..PARTITIONS as u16;
        let members = all.filter(|index| self.contains(Partition(*index)));
        f.debug_set().entries(members).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_set_round_trips() {
        let set: PartitionSet = [0, 9, 4095].map(Partition).into_iter().collect();
        assert_eq!(format!("{set:?}"), "{0, 9, 4095}");
        assert_eq!(PartitionSet::from_bytes(set.as_bytes()), Some(set));
        assert!(PartitionSet::from_bytes(&[]).unwrap().is_empty());
        assert!(PartitionSet::from_bytes(&[0; 512]).unwrap().is_empty());
        assert_eq!(PartitionSet::from_bytes(&[1; 511]), None);
    }
}
