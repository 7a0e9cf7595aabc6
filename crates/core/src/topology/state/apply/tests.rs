//! Tests of the effects and refusals of individual commands.

mod copies;
mod groups;
mod members;
mod partitions;
mod pause;
mod timing;
mod versions;

use super::*;
use crate::topology::fixtures::{cluster, joiner, status};
use gcache_types::ids::{Epoch, Tenure};

/// Applies a command that must be refused, and asserts that the state is unchanged.
fn apply_refused(state: &mut State, command: &Command) -> Refusal {
    let before = state.encode();
    let refusal = state.apply(command).unwrap_err();
    assert_eq!(state.encode(), before, "{refusal}");
    refusal
}

/// Applies a command that must increment the epoch.
fn apply_change(state: &mut State, command: &Command) -> Change {
    let before = state.epoch();
    let change = state.apply(command).unwrap();
    assert_eq!(state.epoch().0, before.0 + 1, "{command:?}");
    state.view().unwrap();
    change
}

/// Applies a command that must be a no-op.
fn apply_noop(state: &mut State, command: &Command) {
    let before = state.encode();
    assert_eq!(state.apply(command), Ok(Change::Nothing));
    assert_eq!(state.encode(), before);
}
