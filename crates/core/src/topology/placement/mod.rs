//! Placement: chooses the owner and the standby of each partition. Pure and deterministic.
//!
//! Used by the leader, at bootstrap and during recovery. The same members and current table give the same result
//! everywhere: arithmetic is on integers, members are sorted by ID, and partitions are selected by a stable hash.
//!
//! The ring is an explicit table of equal ranges, as in Dynamo (DeCandia et al. 2007, §6.2, strategy 3). Unlike random
//! tokens, this gives exact quotas and minimal movement.

mod quota;
pub(crate) mod rendezvous;
mod ring;
mod rounding;
mod standby;

use self::quota::apportion;
use self::ring::{OWNER, Ring, rank, take_lowest};
use self::standby::place_standbys;
use crate::topology::model::member::Member;
use crate::topology::model::partitions::{Assignment, PartitionTable, partitions};
use gcache_types::hash::PARTITIONS;
use gcache_types::ids::{Epoch, Partition, Tenure};

/// Assigns each partition an owner and a standby from the eligible `members`, with minimal changes to `current`.
///
/// # Owners
///
/// Each member owns its weighted share, rounded up or down, so the error is less than one partition. Among all such
/// tables, the result moves the fewest partitions. A join therefore moves only each member's excess over its new quota,
/// a leave redistributes the leaving member's partitions, and a weight change moves the difference. With unequal
/// weights, the rounding can shift and cause extra moves, fewer than there are members. No method that stays within one
/// partition of the exact share avoids this (Balinski and Young 1982). An unowned partition goes to its standby if that
/// member is below its quota, because it may hold copies. Moved partitions are spread over the entire ring.
///
/// # Standbys
///
/// The standby is never the owner, and is in a different zone if any eligible member is. An owner's partitions are
/// divided among its eligible standbys by weight, to within one partition, which spreads its load when it fails. Each
/// member's total over all owners is also within one of its exact share. Zones of equal weight therefore have equal
/// standby load, and a lighter zone has more load relative to its weight. In a single zone, the same holds for members.
/// A standby is replaced only if it is ineligible or above its share.
///
/// # Arguments
///
/// `epoch` is the epoch of the resulting command, and must be newer than every tenure in `current`. A partition whose
/// owner changes starts tenure `epoch` and inherits nothing; the others keep their tenures. Copies are not updated.
///
/// `members` can be in any order. IDs must be unique, and there can be at most
/// [`MAX_MEMBERS`](crate::topology::model::member::MAX_MEMBERS). If no member is eligible, nothing is assigned.
///
/// # Panics
///
/// If two members have the same ID.
#[must_use]
pub fn place(members: &[Member], current: Option<&PartitionTable>, epoch: Epoch) -> PartitionTable {
    let ring = Ring::new(members);
    let owners = place_owners(&ring, current);
    let standbys = place_standbys(&ring, &owners, current);
    PartitionTable::from_fn(|partition| {
        let index = usize::from(partition.0);
        let owner = owners[index].map(|ring_index| ring.id(ring_index));
        let standby = standbys[index].map(|ring_index| ring.id(ring_index));
        match current.map(|table| table[partition]) {
            Some(before) if before.owner == owner => Assignment { standby, ..before },
            _ => Assignment {
                owner,
                standby,
                tenure: Tenure(epoch.0),
                since: epoch,
                ..Assignment::default()
            },
        }
    })
}

/// Returns the ring index of each partition's owner.
fn place_owners(ring: &Ring<'_>, current: Option<&PartitionTable>) -> Vec<Option<usize>> {
    if ring.len() == 0 {
        return vec![None; PARTITIONS];
    }
    let mut owned = vec![Vec::new(); ring.len()];
    let mut ownerless = Vec::new();
    let owners = ring.indices(current, |assignment| assignment.owner);
    for (partition, owner) in partitions().zip(owners) {
        owner
            .map_or(&mut ownerless, |ring_index| &mut owned[ring_index])
            .push(partition);
    }
    let prefers = |ring_index: usize, floor: u64| owned[ring_index].len() as u64 > floor;
    let quotas = apportion(PARTITIONS as u64, &ring.weights(), prefers);

    for (ring_index, owned) in owned.iter_mut().enumerate() {
        let excess = owned.len().saturating_sub(quotas[ring_index] as usize);
        ownerless.extend(take_lowest(owned, excess, |partition| {
            rank(OWNER, partition, ring.id(ring_index))
        }));
    }
    fill_quotas(ring, &quotas, &mut owned, ownerless, current);

    let mut owners = vec![None; PARTITIONS];
    for (ring_index, owned) in owned.iter().enumerate() {
        for partition in owned {
            owners[usize::from(partition.0)] = Some(ring_index);
        }
    }
    owners
}

/// Fills each member's quota from `ownerless`, whose size must equal the total deficit. A member first gets the
/// partitions for which it is the standby.
fn fill_quotas(
    ring: &Ring<'_>,
    quotas: &[u64],
    owned: &mut [Vec<Partition>],
    mut ownerless: Vec<Partition>,
    current: Option<&PartitionTable>,
) {
    let standbys = ring.indices(current, |assignment| assignment.standby);
    let mut standby_partitions = vec![Vec::new(); ring.len()];
    ownerless.retain(|partition| match standbys[usize::from(partition.0)] {
        Some(ring_index) => {
            standby_partitions[ring_index].push(*partition);
            false
        }
        None => true,
    });
    let mut fill = |ring_index: usize, from: &mut Vec<Partition>| {
        let deficit = quotas[ring_index] as usize - owned[ring_index].len();
        owned[ring_index].extend(take_lowest(from, deficit, |partition| {
            rank(OWNER, partition, ring.id(ring_index))
        }));
    };
    for (ring_index, mut standby_partitions) in standby_partitions.into_iter().enumerate() {
        fill(ring_index, &mut standby_partitions);
        ownerless.append(&mut standby_partitions);
    }
    for ring_index in 0..ring.len() {
        fill(ring_index, &mut ownerless);
    }
    assert!(
        ownerless.is_empty(),
        "quotas sum to the number of partitions"
    );
}

#[cfg(test)]
mod golden;
#[cfg(test)]
mod tests;
