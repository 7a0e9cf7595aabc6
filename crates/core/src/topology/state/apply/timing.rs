//! Applies lease timing commands. Pure.
//!
//! `topology/lease` explains why a shorter down timeout takes two commands, and why each increments the epoch.

use super::epoch::{bump, next_epoch};
use crate::topology::commands::refusal::Refusal;
use crate::topology::commands::{Change, SetTiming};
use crate::topology::model::timing::mistakes;
use crate::topology::state::State;
use gcache_types::ids::Epoch;

/// Sets the lease duration and the down timeout.
pub(super) fn set(state: &mut State, set: &SetTiming) -> Result<Change, Refusal> {
    check_since(state, set.expected)?;
    let errors = mistakes(set.lease_ms, set.down_ms);
    if !errors.is_empty() {
        return Err(Refusal::BadTiming(errors.join("; ")));
    }
    let current = state.timing;
    if (current.lease_ms, current.wanted_down_ms()) == (set.lease_ms, set.down_ms) {
        return Ok(Change::Nothing);
    }
    state.timing = current.set(set.lease_ms, set.down_ms, next_epoch(state));
    Ok(bump(state))
}

/// Activates the shorter down timeout that was set in epoch `since`.
pub(super) fn lower_down(state: &mut State, since: Epoch) -> Result<Change, Refusal> {
    check_since(state, since)?;
    if state.timing.lowers_to.is_none() {
        return Ok(Change::Nothing);
    }
    state.timing = state.timing.lowered();
    Ok(bump(state))
}

/// Checks that the timing was last set in epoch `expected`.
fn check_since(state: &State, expected: Epoch) -> Result<(), Refusal> {
    let found = state.timing.since;
    if expected == found {
        Ok(())
    } else {
        Err(Refusal::StaleTiming { expected, found })
    }
}
