//! Applies commands to the state. Pure and deterministic: no clocks or randomness, and iteration is in ID order.
//!
//! [`State::apply`](super::State::apply) passes these functions a copy of the state and discards it if the command is
//! refused, so they need no rollback.

mod audit;
mod changes;
mod connections;
mod copies;
mod databases;
pub(in crate::topology) mod epoch;
mod groups;
mod identity;
mod members;
mod partitions;
mod plan;
mod timing;

use self::epoch::bump;
use crate::topology::commands::refusal::Refusal;
use crate::topology::commands::{Change, Command, Finalize};
use crate::topology::state::versions::UNFINALIZED_VERSION;
use crate::topology::state::{BootstrapParams, State};

pub(super) use groups::{MAX_NOTE_BYTES, check_set, check_spec};
pub(super) use members::{check_cluster_name, check_joiner, check_settings};

impl BootstrapParams {
    /// Validates the bootstrap parameters.
    ///
    /// # Errors
    /// Fails if the bootstrap node's metadata or settings are invalid.
    pub fn check(&self) -> Result<(), Refusal> {
        check_joiner(&self.first)?;
        check_settings(&self.settings, &self.first)
    }
}

impl State {
    /// Applies `command` atomically. The result is the same on every node.
    ///
    /// # Errors
    /// Returns the reason if the command is refused. The state is then unchanged.
    pub fn apply(&mut self, command: &Command) -> Result<Change, Refusal> {
        self.check_version(command)?;
        self.apply_unchecked(command)
    }

    /// Like [`apply`](Self::apply), but skips the version check.
    ///
    /// # Errors
    /// Returns the reason if the command is refused. The state is then unchanged.
    pub fn apply_unchecked(&mut self, command: &Command) -> Result<Change, Refusal> {
        // Modify a clone, so that a refusal leaves no partial changes.
        let mut next = self.clone();
        let removed_name = audit::removed_member_name(&next, command);
        let change = apply_to(&mut next, command)?;
        audit::record_membership(&mut next, command, removed_name);
        next.version = next.version.max(command.version());
        *self = next;
        Ok(change)
    }
}

/// Dispatches `command` to its handler.
fn apply_to(state: &mut State, command: &Command) -> Result<Change, Refusal> {
    match command {
        Command::Join(joiner) => members::join(state, joiner),
        Command::Resume(resume) => members::resume(state, resume),
        Command::SetStatus(set) => members::set_status(state, set),
        Command::RemoveMember(id) => members::remove(state, *id),
        Command::Assign(assign) => partitions::assign(state, assign),
        Command::PrepareMoves(prepare) => partitions::prepare(state, prepare),
        Command::ActivateMoves(runs) => partitions::activate(state, runs),
        Command::AbortMoves(runs) => partitions::abort(state, runs),
        Command::FailOver(fail_over) => partitions::fail_over(state, fail_over),
        Command::ResetGroup(group) => groups::reset(state, group),
        Command::SetPaused(is_paused) => Ok(set_paused(state, *is_paused)),
        Command::SetCopies(runs) => copies::set(state, runs),
        Command::Finalize(command) => finalize(state, command),
        Command::SetVoting(set) => members::set_voting(state, set),
        Command::SetTiming(set) => timing::set(state, set),
        Command::LowerDown(since) => timing::lower_down(state, *since),
        Command::SetConnections(budget) => connections::set(state, *budget),
        Command::ShareConnections(plan) => connections::share(state, plan),
        Command::Database(command) => databases::apply(state, command),
        Command::SetGroups(set) => groups::set(state, set),
        Command::Audited(audited) => audit::apply(state, audited),
        Command::Identity(command) => identity::apply(state, command),
        Command::UpdateFingerprint(update) => changes::update_fingerprint(state, update),
        Command::ReviseStatements(command) => changes::revise_statements(state, command),
        Command::LearnStatements(command) => changes::learn_statements(state, command),
        Command::StartStatements(command) => changes::start_statements(state, command),
    }
}

/// Finalizes a version, and sets the cluster name if there is none.
fn finalize(state: &mut State, command: &Finalize) -> Result<Change, Refusal> {
    let version = command.version;
    if version <= UNFINALIZED_VERSION {
        return Err(Refusal::NeedsNoFinalizing(version));
    }
    check_cluster_name(&command.cluster_name)?;
    match &state.cluster_name {
        Some(ours) if *ours != command.cluster_name => {
            Err(members::name_mismatch(ours, Some(&command.cluster_name)))
        }
        Some(_) if version <= state.version => Ok(Change::Nothing),
        _ => {
            connections::begin(state, version);
            // Earlier releases replace their views for this, which takes a new epoch.
            if state.begins_normalizing_uuids(version) {
                epoch::bump(state);
            }
            state.cluster_name = Some(command.cluster_name.clone());
            Ok(Change::Finalized(version))
        }
    }
}

/// Pauses or resumes the ring. Incrementing the epoch invalidates earlier plans, so no move starts after a pause is
/// committed.
fn set_paused(state: &mut State, is_paused: bool) -> Change {
    if state.is_paused == is_paused {
        return Change::Nothing;
    }
    state.is_paused = is_paused;
    bump(state)
}

#[cfg(test)]
mod tests;
