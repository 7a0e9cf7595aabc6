//! Applies commands that change the recorded system identifiers and timelines. Pure.

use super::epoch::bump;
// An import cycle: the start of a followed group records a timeline, and a new timeline stops followed groups.
use super::{audit, changes, groups};
use crate::topology::commands::refusal::Refusal;
use crate::topology::commands::{Change, DatabaseCommand, Observation};
use crate::topology::state::State;

pub(super) fn apply(state: &mut State, command: &DatabaseCommand) -> Result<Change, Refusal> {
    match command {
        DatabaseCommand::Observe(observation) => observe(state, observation),
        DatabaseCommand::AcceptRestore => {
            state.databases.accept_restore();
            if state.has_identity() {
                state.identity.begin_round(None);
            }
            changes::restart_all(state);
            groups::reset_all(state)
        }
        DatabaseCommand::Follow(command) => changes::apply(state, command),
    }
}

/// Records an observed system identifier and timeline.
///
/// Only an unknown system identifier resets the groups, so alternating between two databases causes a single reset. A
/// new timeline is not part of the topology and does not increment the epoch, unless it stops followed groups.
pub(super) fn observe(state: &mut State, observation: &Observation) -> Result<Change, Refusal> {
    let reporter = state.require_member(observation.reporter)?.name.clone();
    let databases = &mut state.databases;
    if !observation.is_new(databases) {
        return Ok(Change::Nothing);
    }
    let system_id = observation.history.system_id;
    let is_replacement = databases.is_replaced_by(system_id);
    databases.record(observation.history);
    if !is_replacement {
        if changes::stop_before(state, observation.history) {
            return Ok(bump(state));
        }
        return Ok(Change::Nothing);
    }
    databases.changed_at_unix_ms = observation.at_unix_ms;
    changes::restart_all(state);
    let change = groups::reset_all(state)?;
    let description = format!("new database system identifier {system_id}: all groups reset");
    audit::append(state, observation.at_unix_ms, reporter, description.into());
    Ok(change)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::commands::{Command, Joiner};
    use crate::topology::fixtures::{cluster, joiner, set_groups, table_spec};
    use crate::topology::model::databases::{History, MAX_DATABASES};
    use crate::topology::state::recover::Recovery;
    use crate::topology::state::versions::DATABASES_VERSION;
    use gcache_types::ids::{ClusterId, NodeId};

    const ACCEPT_RESTORE: Command = Command::Database(DatabaseCommand::AcceptRestore);

    fn state() -> State {
        let mut state = cluster(2);
        state.set_version(DATABASES_VERSION);
        for member in state.members.values_mut() {
            member.version = DATABASES_VERSION;
        }
        let groups = [("a", table_spec("a", 60)), ("b", table_spec("b", 60))];
        let set = Command::SetGroups(set_groups(0, &groups, &[]));
        state.apply(&set).unwrap();
        state
    }

    fn observe_command(system_id: i64, timeline: u32, restores: u64) -> Command {
        Command::Database(DatabaseCommand::Observe(Observation {
            reporter: NodeId(1),
            history: History {
                system_id,
                timeline,
            },
            restores,
            at_unix_ms: 7,
        }))
    }

    fn generations(state: &State) -> Vec<u32> {
        state
            .cache_groups()
            .map(|group| group.generation.0)
            .collect()
    }

    #[test]
    fn the_first_identifier_and_promotions_reset_nothing() {
        let mut state = state();
        let epoch = state.epoch();
        for timeline in [1, 3, 2] {
            state.apply(&observe_command(-5, timeline, 0)).unwrap();
        }
        assert_eq!(state.databases().highest(-5), 3);
        assert_eq!((generations(&state), state.epoch()), (vec![1, 1], epoch));
        assert_eq!(state.databases().changed_at_unix_ms, 0);
    }

    #[test]
    fn a_new_identifier_resets_all_groups_once() {
        let mut state = state();
        for system_id in [1, 2, 2, 1, 2, 1] {
            state.apply(&observe_command(system_id, 1, 0)).unwrap();
        }
        assert_eq!(generations(&state), [2, 2]);
        assert_eq!(state.databases().changed_at_unix_ms, 7);
        assert!(state.audit().last().unwrap().what.contains("identifier 2"));
    }

    #[test]
    fn an_accepted_restore_resets_groups_and_invalidates_earlier_observations() {
        let mut state = state();
        state.apply(&observe_command(1, 3, 0)).unwrap();
        state.apply(&ACCEPT_RESTORE).unwrap();
        state.apply(&observe_command(1, 3, 0)).unwrap();
        state.apply(&observe_command(1, 1, 1)).unwrap();
        let database = state.databases().get(1).unwrap();
        assert_eq!((database.timeline, database.abandoned), (1, 3));
        assert_eq!(generations(&state), [2, 2]);
    }

    #[test]
    fn identifiers_are_bounded_and_survive_snapshots_and_recovery() {
        let mut state = state();
        state.apply(&ACCEPT_RESTORE).unwrap();
        for system_id in 0..40 {
            state.apply(&observe_command(system_id, 2, 1)).unwrap();
        }
        assert_eq!(state.databases().known.len(), MAX_DATABASES);
        assert_eq!(state.databases().highest(39), 2);
        assert_eq!(State::decode(&state.encode()).unwrap(), state);
        let recovery = Recovery {
            cluster: ClusterId(0xabc),
            latched: None,
            founder: Joiner {
                version: DATABASES_VERSION,
                ..joiner(1)
            },
        };
        let recovered = state.recover(recovery).unwrap();
        assert_eq!(recovered.databases(), state.databases());
    }

    #[test]
    fn the_commands_round_trip_and_wait_for_finalize() {
        let mut state = state();
        state.set_version(DATABASES_VERSION - 1);
        for command in [observe_command(-1, 2, 3), ACCEPT_RESTORE] {
            assert_eq!(Command::decode(&command.encode()).unwrap(), command);
            let result = state.apply(&command);
            assert!(matches!(result, Err(Refusal::NotFinalized { .. })));
        }
    }
}
