//! Applies changes to standby copies. Pure.

use std::sync::Arc;

use super::epoch::next_epoch;
use super::partitions::{SeenPartitions, install_table};
use crate::topology::commands::refusal::Refusal;
use crate::topology::commands::{Change, CopiesRun};
use crate::topology::model::partitions::{Assignment, Copies, PartitionTable};
use crate::topology::state::State;

/// Enables or disables standby copies. Either change invalidates the existing copies.
pub(super) fn set(state: &mut State, runs: &[CopiesRun]) -> Result<Change, Refusal> {
    let mut table = state.table.clone();
    let needs_copies = state.has_copies();
    let mut seen = SeenPartitions::default();
    for run in runs {
        for partition in seen.run(run.first, run.count)? {
            let previous = state.table[partition];
            if previous.copies.since != run.since {
                return Err(Refusal::OtherCopies {
                    partition,
                    expected: run.since,
                    found: previous.copies.since,
                });
            }
            if run.are_kept && (previous.standby.is_none() || !needs_copies) {
                return Err(Refusal::NobodyCopies(partition));
            }
            let copies = Copies {
                since: next_epoch(state),
                are_kept: run.are_kept,
            };
            if previous.copies.are_kept != run.are_kept {
                Arc::make_mut(&mut table).set(partition, Assignment { copies, ..previous });
            }
        }
    }
    Ok(install_table(state, table))
}

/// Starts a new copies epoch for all partitions, or disables copies if no group has `copies = 2`. A standby has missed
/// the earlier invalidations of a newly replicated group.
pub(super) fn renew(state: &mut State) {
    let (epoch, needs_copies) = (next_epoch(state), state.has_copies());
    let table = PartitionTable::from_fn(|partition| {
        let previous = state.table[partition];
        let copies = Copies {
            since: epoch,
            are_kept: needs_copies && previous.standby.is_some(),
        };
        Assignment { copies, ..previous }
    });
    state.table = Arc::new(table);
}
