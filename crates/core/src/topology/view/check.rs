//! Validation of a view's members, groups and partition table. Pure.
//!
//! Called by [`View::build`](super::View::build). A single pass reports all violations. Each is reported once, even if it
//! affects many partitions, so the number of errors is bounded by the input.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use thiserror::Error;

use crate::topology::model::group::CacheGroup;
use crate::topology::model::member::{MAX_MEMBERS, MAX_WEIGHT, Member};
use crate::topology::model::partitions::{Assignment, PartitionTable};
use gcache_types::ids::{Epoch, GroupId, NodeId, Partition};

/// All validation errors of a view. The topology itself is invalid, so a retry does not help.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub struct ViewError {
    /// The violations. Never empty.
    pub mistakes: Vec<ViewViolation>,
}

impl fmt::Display for ViewError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("invalid topology: ")?;
        for (index, violation) in self.mistakes.iter().enumerate() {
            let separator = if index == 0 { "" } else { "; " };
            write!(f, "{separator}{violation}")?;
        }
        Ok(())
    }
}

/// One validation error. Partition errors carry the first affected partition and a count of the others.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ViewViolation {
    /// More than [`MAX_MEMBERS`].
    #[error("{0} members exceed the limit of {MAX_MEMBERS}")]
    TooManyMembers(usize),
    /// Two members share an ID.
    #[error("member id {0} occurs twice")]
    DuplicateMemberId(NodeId),
    /// Two members share a name.
    #[error("member name {0:?} occurs twice")]
    DuplicateMemberName(Arc<str>),
    /// A weight of 0 or above [`MAX_WEIGHT`].
    #[error("member {id} has weight {weight}, outside the range 1 to {MAX_WEIGHT}")]
    WeightOutOfRange {
        /// The member.
        id: NodeId,
        /// The invalid weight.
        weight: u32,
    },
    /// Two groups share an ID.
    #[error("group id {0} occurs twice")]
    DuplicateGroupId(GroupId),
    /// Two groups share a name.
    #[error("group name {0:?} occurs twice")]
    DuplicateGroupName(Arc<str>),
    /// An owner, standby or move target is not a member.
    #[error("partition {first} and {others} others refer to member {id}, which does not exist")]
    UnknownMember {
        /// The unknown ID.
        id: NodeId,
        /// The first affected partition.
        first: Partition,
        /// The number of other affected partitions.
        others: usize,
    },
    /// A partition violates a per-partition invariant.
    #[error("partition {first} and {others} others: {rule}")]
    BrokenRule {
        /// The rule.
        rule: PartitionRule,
        /// The first affected partition.
        first: Partition,
        /// The number of other affected partitions.
        others: usize,
    },
}

/// A per-partition invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum PartitionRule {
    /// The standby differs from the owner.
    #[error("the standby is the owner")]
    StandbyIsNotOwner,
    /// A partition with a standby has an owner.
    #[error("the partition has a standby but no owner")]
    StandbyHasOwner,
    /// Ownership began no earlier than its tenure, and no later than the current epoch.
    #[error("the tenure is newer than the ownership, or the ownership is newer than the epoch")]
    TenureWithinEpoch,
    /// An inherited tenure is older than the tenure.
    #[error("the inherited tenure is not older than the tenure")]
    InheritsOlder,
    /// A move goes from an owner to another member.
    #[error("the partition is moving to its current owner, or is moving without an owner")]
    MovesElsewhere,
    /// A move's tenure is newer than the current tenure, and no later than the current epoch.
    #[error("the move's tenure is not newer than the current tenure, or is newer than the epoch")]
    MoveTenureNewer,
    /// A partition with copies has a standby, and its copies epoch is no later than the current epoch.
    #[error("the partition has copies but no standby, or copies from a later epoch")]
    CopiesWithStandby,
}

impl PartitionRule {
    const ALL: [Self; 7] = [
        Self::StandbyIsNotOwner,
        Self::StandbyHasOwner,
        Self::TenureWithinEpoch,
        Self::InheritsOlder,
        Self::MovesElsewhere,
        Self::MoveTenureNewer,
        Self::CopiesWithStandby,
    ];

    fn holds(self, assignment: &Assignment, epoch: Epoch) -> bool {
        let Assignment {
            owner,
            standby,
            tenure,
            inherits,
            move_to,
            since,
            copies,
        } = *assignment;
        match self {
            Self::StandbyIsNotOwner => standby.is_none() || standby != owner,
            Self::StandbyHasOwner => standby.is_none() || owner.is_some(),
            Self::TenureWithinEpoch => tenure.0 <= since.0 && since.0 <= epoch.0,
            Self::InheritsOlder => inherits.is_none_or(|inherited| inherited < tenure),
            Self::MovesElsewhere => {
                move_to.is_none_or(|moving| owner.is_some_and(|owner| owner != moving.to))
            }
            Self::MoveTenureNewer => {
                move_to.is_none_or(|moving| tenure < moving.tenure && moving.tenure.0 <= epoch.0)
            }
            Self::CopiesWithStandby => {
                copies.since <= epoch && (standby.is_some() || !copies.are_kept)
            }
        }
    }
}

/// Validates the inputs of a view. `members` and `groups` must be sorted by ID.
pub(super) fn check(
    epoch: Epoch,
    members: &[Member],
    table: &PartitionTable,
    groups: &[CacheGroup],
) -> Result<(), ViewError> {
    let mut errors = Vec::new();
    if members.len() > MAX_MEMBERS {
        errors.push(ViewViolation::TooManyMembers(members.len()));
    }
    let ids = members.iter().map(|member| member.id);
    let names = members.iter().map(|member| member.name.clone());
    errors.extend(duplicates(ids).map(ViewViolation::DuplicateMemberId));
    errors.extend(duplicates(names).map(ViewViolation::DuplicateMemberName));
    for &Member { id, weight, .. } in members {
        if !(1..=MAX_WEIGHT).contains(&weight) {
            errors.push(ViewViolation::WeightOutOfRange { id, weight });
        }
    }
    let ids = groups.iter().map(|group| group.id);
    let names = groups.iter().map(|group| group.name.clone());
    errors.extend(duplicates(ids).map(ViewViolation::DuplicateGroupId));
    errors.extend(duplicates(names).map(ViewViolation::DuplicateGroupName));
    check_partitions(epoch, members, table, &mut errors);
    if errors.is_empty() {
        Ok(())
    } else {
        Err(ViewError { mistakes: errors })
    }
}

fn check_partitions(
    epoch: Epoch,
    members: &[Member],
    table: &PartitionTable,
    errors: &mut Vec<ViewViolation>,
) {
    for rule in PartitionRule::ALL {
        let mut broken = table
            .iter()
            .filter(|(_, assignment)| !rule.holds(assignment, epoch));
        if let Some((first, _)) = broken.next() {
            errors.push(ViewViolation::BrokenRule {
                rule,
                first,
                others: broken.count(),
            });
        }
    }
    let is_unknown = |id: &NodeId| {
        members
            .binary_search_by_key(id, |member| member.id)
            .is_err()
    };
    let mut unknown = Vec::new();
    for (partition, assignment) in table.iter() {
        let target = assignment.move_to.map(|moving| moving.to);
        let referenced = [assignment.owner, assignment.standby, target];
        for id in referenced.into_iter().flatten().filter(is_unknown) {
            unknown.push((id, partition));
        }
    }
    unknown.sort_unstable();
    // Count a partition once even if it refers to the same unknown member twice.
    unknown.dedup();
    for occurrences in unknown.chunk_by(|(a, _), (b, _)| a == b) {
        let (id, first) = occurrences[0];
        errors.push(ViewViolation::UnknownMember {
            id,
            first,
            others: occurrences.len() - 1,
        });
    }
}

/// Returns each duplicated value once, in ascending order.
fn duplicates<T: Ord>(values: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let mut seen = BTreeSet::new();
    let repeated: BTreeSet<T> = values.filter_map(|value| seen.replace(value)).collect();
    repeated.into_iter()
}
