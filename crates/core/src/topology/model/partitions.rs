//! The partition table: each partition's owner, tenure and standby. Pure data.
//!
//! [`place`](crate::topology::placement::place) computes the table, Raft replicates it, and a
//! [`View`](crate::topology::view::View) exposes it to readers.

use std::collections::BTreeMap;
use std::ops::Index;

use thiserror::Error;

use gcache_types::hash::PARTITIONS;
use gcache_types::ids::{Epoch, NodeId, Partition, Tenure};

/// The members that serve one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The member that serves the partition; `None` only while no member is eligible.
    pub owner: Option<NodeId>,
    /// The member that serves the partition while the owner is unreachable. Never the owner; `None` only while no
    /// second member is eligible.
    pub standby: Option<NodeId>,
    /// The epoch of the command that created this ownership: the one that assigned the partition, or the one
    /// that prepared its move.
    pub tenure: Tenure,
    /// The epoch in which ownership began. Equal to the tenure, or later if the partition was moved.
    pub since: Epoch,
    /// An earlier tenure whose entries stay valid.
    pub inherits: Option<Tenure>,
    /// The pending move, if any.
    pub move_to: Option<PendingMove>,
    /// Whether the standby keeps copies.
    pub copies: Copies,
}

/// Whether a standby stores copies for groups with `copies = 2`, and since which epoch.
///
/// Copies are stamped with that epoch as their tenure. It changes with the owner, the standby and the set of replicated
/// groups. An entry from an earlier period is therefore never a valid copy, since the standby may have missed
/// invalidations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Copies {
    /// The epoch of the command that set `are_kept`.
    pub since: Epoch,
    /// Whether the standby stores copies. If not, the owner need not forward invalidations to it.
    pub are_kept: bool,
}

impl Copies {
    /// The tenure stamp of valid copies; `None` if copies are disabled.
    #[must_use]
    pub fn stamp(self) -> Option<Tenure> {
        self.are_kept.then_some(Tenure(self.since.0))
    }
}

impl Assignment {
    /// The epoch that must be settled before the owner acknowledges invalidations on its own. Before that epoch,
    /// another member may have owned the partition or stored copies.
    #[must_use]
    pub(crate) fn acts_since(&self) -> Epoch {
        self.since.max(self.copies.since)
    }

    /// Sets `copies` for an assignment that replaces `previous` in `epoch`. Copies carry over if the owner and
    /// standby are unchanged. Otherwise they restart if `needs_copies`, and are disabled if not.
    #[must_use]
    pub(in crate::topology) fn with_copies(
        self,
        previous: &Self,
        epoch: Epoch,
        needs_copies: bool,
    ) -> Self {
        let is_same = (previous.owner, previous.standby) == (self.owner, self.standby);
        let is_enabled = needs_copies && self.standby.is_some();
        let copies = if is_same || !(is_enabled || previous.copies.are_kept) {
            previous.copies
        } else {
            Copies {
                since: epoch,
                are_kept: is_enabled,
            }
        };
        Self { copies, ..self }
    }
}

/// A pending move of a partition to a new owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingMove {
    /// The target of the move. Never the current owner.
    pub to: NodeId,
    /// The next tenure: the epoch of the command that prepared the move. Newer than the current tenure.
    pub tenure: Tenure,
}

/// One [`Assignment`] for each of the [`PARTITIONS`] partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionTable(Box<[Assignment]>);

/// The error for a partition table that does not have exactly [`PARTITIONS`] entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a partition table must have {PARTITIONS} assignments, got {0}")]
pub struct WrongLength(pub usize);

impl PartitionTable {
    /// A table of the assignments that `assign` returns for each partition, called in ascending order.
    #[must_use]
    pub fn from_fn(assign: impl FnMut(Partition) -> Assignment) -> Self {
        Self(partitions().map(assign).collect())
    }

    /// Every partition with its assignment, in ascending order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (Partition, &Assignment)> {
        partitions().zip(self.0.iter())
    }

    /// Sets the assignment of `partition`, which is below [`PARTITIONS`].
    pub(in crate::topology) fn set(&mut self, partition: Partition, assignment: Assignment) {
        self.0[usize::from(partition.0)] = assignment;
    }

    /// The latest `acts_since` among the partitions that `member` owns; 0 if it
    /// owns none.
    #[must_use]
    pub fn latest_since(&self, member: NodeId) -> Epoch {
        let owned = self
            .0
            .iter()
            .filter(|assignment| assignment.owner == Some(member));
        owned.map(Assignment::acts_since).max().unwrap_or_default()
    }

    /// [`latest_since`](Self::latest_since) for every owner.
    #[must_use]
    pub(crate) fn latest_sinces(&self) -> BTreeMap<NodeId, Epoch> {
        let mut epochs = BTreeMap::new();
        for assignment in &self.0 {
            if let Some(owner) = assignment.owner {
                let latest = epochs.entry(owner).or_insert(Epoch(0));
                *latest = assignment.acts_since().max(*latest);
            }
        }
        epochs
    }

    /// Whether any partition is moving.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.0.iter().any(|assignment| assignment.move_to.is_some())
    }

    /// The number of partitions that `member` owns.
    #[must_use]
    pub fn owned_by(&self, member: NodeId) -> usize {
        self.0
            .iter()
            .filter(|assignment| assignment.owner == Some(member))
            .count()
    }
}

impl TryFrom<Vec<Assignment>> for PartitionTable {
    type Error = WrongLength;

    /// Builds a table from assignments indexed by partition.
    fn try_from(assignments: Vec<Assignment>) -> Result<Self, WrongLength> {
        if assignments.len() != PARTITIONS {
            return Err(WrongLength(assignments.len()));
        }
        Ok(Self(assignments.into_boxed_slice()))
    }
}

impl Index<Partition> for PartitionTable {
    type Output = Assignment;

    /// # Panics
    ///
    /// If `partition` is not below [`PARTITIONS`].
    fn index(&self, partition: Partition) -> &Assignment {
        &self.0[usize::from(partition.0)]
    }
}

/// A change of one partition's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The partition.
    pub partition: Partition,
    /// The previous owner, if any.
    pub from: Option<NodeId>,
    /// The new owner, if any.
    pub to: Option<NodeId>,
}

/// The partitions whose owner differs between two tables, in ascending order.
#[must_use]
pub fn moves(from: &PartitionTable, to: &PartitionTable) -> Vec<Move> {
    from.iter()
        .zip(to.0.iter())
        .filter(|((_, before), after)| before.owner != after.owner)
        .map(|((partition, before), after)| Move {
            partition,
            from: before.owner,
            to: after.owner,
        })
        .collect()
}

/// Every partition, in ascending order.
pub fn partitions() -> impl ExactSizeIterator<Item = Partition> {
    const LAST: u16 = (PARTITIONS - 1) as u16;
    (0..LAST + 1).map(Partition)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_of_another_length_is_refused() {
        for length in [0, PARTITIONS - 1, PARTITIONS + 1] {
            let assignments = vec![Assignment::default(); length];
            assert_eq!(
                PartitionTable::try_from(assignments),
                Err(WrongLength(length))
            );
        }
        assert!(PartitionTable::try_from(vec![Assignment::default(); PARTITIONS]).is_ok());
    }

    #[test]
    fn moves_are_the_partitions_whose_owner_differs() {
        let before = PartitionTable::from_fn(|partition| Assignment {
            owner: Some(NodeId(u64::from(partition.0 % 2))),
            ..Assignment::default()
        });
        let after = PartitionTable::from_fn(|partition| Assignment {
            owner: match partition.0 {
                7 => Some(NodeId(9)),
                8 => None,
                _ => before[partition].owner,
            },
            // Changing only the standby is not a move.
            standby: Some(NodeId(5)),
            ..Assignment::default()
        });
        let expected = [
            Move {
                partition: Partition(7),
                from: Some(NodeId(1)),
                to: Some(NodeId(9)),
            },
            Move {
                partition: Partition(8),
                from: Some(NodeId(0)),
                to: None,
            },
        ];
        assert_eq!(moves(&before, &after), expected);
        assert_eq!(moves(&after, &after), []);
        assert_eq!(before.owned_by(NodeId(1)), PARTITIONS / 2);
    }
}
