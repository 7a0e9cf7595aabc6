//! Columnar encoding of the partition table, with dictionary and run-length compression. Pure.
//!
//! Placement scatters owners around the ring, so run-length encoding alone would save nothing. Each cell is an index
//! into the column's distinct values, and takes one byte if there are fewer than 64. A constant column, such as "no
//! move", is a single run.

use super::error::{DecodeError, bad_field};
use super::member::{optional_id, optional_id_to_wire};
use super::pb;
use crate::topology::model::partitions::{Assignment, Copies, PartitionTable, PendingMove};
use gcache_types::hash::PARTITIONS;
use gcache_types::ids::{Epoch, Tenure};

pub(super) fn table_to_wire(table: &PartitionTable) -> pb::Table {
    let column = |pick: fn(&Assignment) -> u64| {
        let numbers: Vec<u64> = table
            .iter()
            .map(|(_, assignment)| pick(assignment))
            .collect();
        Some(column_to_wire(&numbers))
    };
    pb::Table {
        owner: column(|assignment| optional_id_to_wire(assignment.owner)),
        standby: column(|assignment| optional_id_to_wire(assignment.standby)),
        tenure: column(|assignment| assignment.tenure.0),
        inherits: column(|assignment| assignment.inherits.map_or(0, |tenure| tenure.0)),
        move_to: column(|assignment| assignment.move_to.map_or(0, |moving| moving.to.0)),
        move_tenure: column(|assignment| assignment.move_to.map_or(0, |moving| moving.tenure.0)),
        // Omitted if it equals the tenure for every partition.
        since: if table
            .iter()
            .all(|(_, assignment)| assignment.since.0 == assignment.tenure.0)
        {
            None
        } else {
            column(|assignment| assignment.since.0)
        },
        copies_since: column(|assignment| assignment.copies.since.0).filter(is_not_all_zero),
        copies_kept: column(|assignment| assignment.copies.are_kept.into()).filter(is_not_all_zero),
    }
}

pub(super) fn table(wire: Option<pb::Table>) -> Result<PartitionTable, DecodeError> {
    let wire = wire.ok_or_else(|| bad_field("table"))?;
    let owners = column(wire.owner)?;
    let standbys = column(wire.standby)?;
    let tenures = column(wire.tenure)?;
    let inherits = column(wire.inherits)?;
    let targets = column(wire.move_to)?;
    let move_tenures = column(wire.move_tenure)?;
    let since_epochs = match wire.since {
        None => tenures.clone(),
        since => column(since)?,
    };
    // Omitted if copies were never enabled.
    let copies = |wire: Option<pb::Column>| match wire {
        None => Ok(vec![0; PARTITIONS]),
        wire => column(wire),
    };
    let copies_since = copies(wire.copies_since)?;
    let copies_kept = copies(wire.copies_kept)?;
    Ok(PartitionTable::from_fn(|partition| {
        let index = usize::from(partition.0);
        Assignment {
            owner: optional_id(owners[index]),
            standby: optional_id(standbys[index]),
            tenure: Tenure(tenures[index]),
            since: Epoch(since_epochs[index]),
            inherits: (inherits[index] != 0).then_some(Tenure(inherits[index])),
            move_to: optional_id(targets[index]).map(|to| PendingMove {
                to,
                tenure: Tenure(move_tenures[index]),
            }),
            copies: Copies {
                since: Epoch(copies_since[index]),
                are_kept: copies_kept[index] != 0,
            },
        }
    }))
}

fn is_not_all_zero(column: &pb::Column) -> bool {
    column.values != [0]
}

fn column_to_wire(numbers: &[u64]) -> pb::Column {
    let mut values = numbers.to_vec();
    // Deduplicate first, so that a constant column needs no sorting.
    values.dedup();
    values.sort_unstable();
    values.dedup();
    let mut cells = Vec::new();
    for run in numbers.chunk_by(|a, b| a == b) {
        let index = values
            .binary_search(&run[0])
            .expect("every number is among the values");
        let is_long = run.len() > 1;
        cells.push(index as u32 * 2 + u32::from(is_long));
        if is_long {
            cells.push(run.len() as u32);
        }
    }
    pb::Column { values, cells }
}

/// Decodes a column, which must have exactly [`PARTITIONS`] values.
fn column(wire: Option<pb::Column>) -> Result<Vec<u64>, DecodeError> {
    let pb::Column { values, cells } = wire.ok_or_else(|| bad_field("column"))?;
    let mut numbers = Vec::with_capacity(PARTITIONS);
    let mut cells = cells.into_iter();
    while let Some(cell) = cells.next() {
        let index = usize::try_from(cell / 2).map_err(|_| bad_field("column"))?;
        let number = *values.get(index).ok_or_else(|| bad_field("column"))?;
        let count = match cell % 2 {
            0 => 1,
            _ => cells.next().ok_or_else(|| bad_field("column"))?,
        };
        let count = usize::try_from(count).map_err(|_| bad_field("column"))?;
        if count > PARTITIONS - numbers.len() {
            return Err(bad_field("column"));
        }
        numbers.extend(std::iter::repeat_n(number, count));
    }
    if numbers.len() != PARTITIONS {
        return Err(bad_field("column"));
    }
    Ok(numbers)
}
