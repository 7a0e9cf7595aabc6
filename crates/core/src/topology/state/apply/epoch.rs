//! Epoch and tenure allocation, and detection of stale plans. Pure.

use crate::topology::commands::Change;
use crate::topology::commands::refusal::Refusal;
use crate::topology::state::State;
use gcache_types::ids::{Epoch, Tenure};

/// The epoch that the current command creates.
pub(in crate::topology) fn next_epoch(state: &State) -> Epoch {
    Epoch(state.epoch.0 + 1)
}

/// The tenure of the partitions that the current command assigns.
pub(super) fn next_tenure(state: &State) -> Tenure {
    Tenure(next_epoch(state).0)
}

/// Increments the epoch.
pub(super) fn bump(state: &mut State) -> Change {
    state.epoch = next_epoch(state);
    Change::Epoch(state.epoch)
}

/// Checks that a plan is based on the current epoch.
pub(super) fn check_epoch(state: &State, expected: Epoch) -> Result<(), Refusal> {
    let found = state.epoch;
    if expected == found {
        Ok(())
    } else {
        Err(Refusal::StaleEpoch { expected, found })
    }
}
