//! Applies commands that change the origin connection budget and its shares. Pure.

use super::epoch::{bump, check_epoch, next_epoch};
use crate::topology::commands::refusal::Refusal;
use crate::topology::commands::{Change, ShareConnections};
use crate::topology::model::connections::{SPARE, Share, least, mistake};
use crate::topology::state::State;

/// Returns the number of unallocated connections.
pub(super) fn free(state: &State) -> u32 {
    let free = u64::from(state.connections).saturating_sub(held(state));
    u32::try_from(free).unwrap_or(u32::MAX)
}

/// Returns the total number of connections that the members may have open.
fn held(state: &State) -> u64 {
    let shares = state.members.values().map(|member| member.share.held);
    shares.map(u64::from).sum()
}

/// Initializes equal shares if finalizing `version` enables the shared budget.
pub(super) fn begin(state: &mut State, version: u32) {
    if !state.begins_sharing_connections(version) {
        return;
    }
    let members = state.members.len();
    // Every existing member must keep at least one connection.
    state.connections = state.connections.max(least(members));
    let available = (state.connections - SPARE) as usize;
    let limit = Share::first(u32::MAX, state.epoch).most;
    let limit = u32::try_from(available / members.max(1))
        .map_or(limit, |equal_share| equal_share.min(limit));
    for member in state.members.values_mut() {
        member.share = Share {
            most: limit,
            held: limit,
            since: state.epoch,
        };
    }
}

/// Sets the budget. If the current shares exceed it, the leader shrinks them later.
pub(super) fn set(state: &mut State, budget: u32) -> Result<Change, Refusal> {
    if let Some(error) = mistake(budget, state.members.len()) {
        return Err(Refusal::BadConnections(error));
    }
    if state.connections == budget {
        return Ok(Change::Nothing);
    }
    state.connections = budget;
    Ok(bump(state))
}

/// Updates the members' shares. Refuses any increase that would leave the total above the budget.
pub(super) fn share(state: &mut State, plan: &ShareConnections) -> Result<Change, Refusal> {
    check_epoch(state, plan.expected)?;
    let (before, since) = (held(state), next_epoch(state));
    for new in &plan.shares {
        state.require_member(new.id)?;
        let share = &mut state.record_mut(new.id).share;
        *share = Share {
            most: new.most,
            held: new.held.max(new.most),
            since: if share.most == new.most {
                share.since
            } else {
                since
            },
        };
    }
    let (total, budget) = (held(state), state.connections);
    if total > u64::from(budget).max(before) {
        return Err(Refusal::TooManyConnections {
            found: total,
            most: budget,
        });
    }
    Ok(bump(state))
}
