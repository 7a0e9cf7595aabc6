//! Standby placement: selects the member that serves each partition while its owner is unreachable. Pure.
//!
//! Called by `placement` once the owners are chosen. The rules and bounds are explained at
//! [`place`](crate::topology::placement::place).

use super::quota::apportion;
use super::ring::{Ring, STANDBY, rank, take_lowest};
use super::rounding::{ONE, round};
use crate::topology::model::partitions::{PartitionTable, partitions};
use gcache_types::hash::PARTITIONS;
use gcache_types::ids::Partition;

/// One owner's partitions, grouped by their current standby if it is still eligible.
struct Row {
    /// The partitions of each standby, by ring index.
    standby_partitions: Vec<Vec<Partition>>,
    /// The partitions that need a new standby.
    unassigned: Vec<Partition>,
    /// Each member's weight as a standby of this owner, by ring index; 0 if it is ineligible.
    weights: Vec<u32>,
}

impl Row {
    /// The owner's partition count.
    fn owned(&self) -> usize {
        self.unassigned.len() + self.standby_partitions.iter().map(Vec::len).sum::<usize>()
    }
}

/// Returns the ring index of each partition's standby, given that of its owner.
pub(super) fn place_standbys(
    ring: &Ring<'_>,
    owners: &[Option<usize>],
    current: Option<&PartitionTable>,
) -> Vec<Option<usize>> {
    let mut rows = rows(ring, owners, current);
    let quotas = quotas(&rows);
    let mut standbys = vec![None; PARTITIONS];
    for (row, quotas) in rows.iter_mut().zip(&quotas) {
        rebalance(ring, row, quotas);
        for (ring_index, standby_partitions) in row.standby_partitions.iter().enumerate() {
            for partition in standby_partitions {
                standbys[usize::from(partition.0)] = Some(ring_index);
            }
        }
    }
    standbys
}

fn rows(ring: &Ring<'_>, owners: &[Option<usize>], current: Option<&PartitionTable>) -> Vec<Row> {
    let row = |owner| Row {
        standby_partitions: vec![Vec::new(); ring.len()],
        unassigned: Vec::new(),
        weights: ring.standby_weights(owner),
    };
    let mut rows: Vec<Row> = (0..ring.len()).map(row).collect();
    let standbys = ring.indices(current, |assignment| assignment.standby);
    for ((partition, owner), standby) in partitions().zip(owners).zip(standbys) {
        let Some(owner) = *owner else { continue };
        let row = &mut rows[owner];
        match standby {
            Some(ring_index) if row.weights[ring_index] > 0 => {
                row.standby_partitions[ring_index].push(partition)
            }
            _ => row.unassigned.push(partition),
        }
    }
    rows
}

/// Returns the partition quota for each pair of owner and standby. Weighted shares are rounded so that each pair and
/// each standby's total stay within one of the exact value.
fn quotas(rows: &[Row]) -> Vec<Vec<u64>> {
    // The exact shares have different denominators, one for each zone or member. In units of 2⁻³² a row still
    // sums exactly, and no share is off by more than one such unit.
    let shares: Vec<Vec<u64>> = rows
        .iter()
        .map(|row| apportion(row.owned() as u64 * ONE, &row.weights, |_, _| false))
        .collect();
    round(&shares, |owner, ring_index, floor| {
        rows[owner].standby_partitions[ring_index].len() as u64 > floor
    })
}

/// Moves partitions from standbys above their quota to those below it. If the owner has no eligible standby, all quotas
/// are 0 and its partitions get none.
fn rebalance(ring: &Ring<'_>, row: &mut Row, quotas: &[u64]) {
    let Row {
        standby_partitions,
        unassigned,
        ..
    } = row;
    let by_rank = |ring_index| move |partition| rank(STANDBY, partition, ring.id(ring_index));
    for (ring_index, standby_partitions) in standby_partitions.iter_mut().enumerate() {
        let retained = take_lowest(
            standby_partitions,
            quotas[ring_index] as usize,
            by_rank(ring_index),
        );
        unassigned.append(standby_partitions);
        *standby_partitions = retained;
    }
    for (ring_index, standby_partitions) in standby_partitions.iter_mut().enumerate() {
        let deficit = quotas[ring_index] as usize - standby_partitions.len();
        standby_partitions.extend(take_lowest(unassigned, deficit, by_rank(ring_index)));
    }
}
