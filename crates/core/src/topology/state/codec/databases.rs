//! Protobuf encoding of system identifiers, timelines and their commands. Pure.

use super::error::{DecodeError, bad_field};
use super::{changes, pb};
use crate::topology::commands::{Command, DatabaseCommand, Observation};
use crate::topology::model::databases::{Database, Databases, History, MAX_DATABASES};
use crate::topology::state::State;
use gcache_types::ids::NodeId;

pub(super) fn command_to_wire(command: &DatabaseCommand) -> pb::command_envelope::Command {
    use pb::command_envelope::Command as Wire;
    match command {
        DatabaseCommand::Observe(observation) => Wire::ObserveDatabase(pb::ObserveDatabase {
            reporter: observation.reporter.0,
            system_id: observation.history.system_id,
            timeline: observation.history.timeline,
            restores: observation.restores,
            at_unix_ms: observation.at_unix_ms,
        }),
        DatabaseCommand::AcceptRestore => Wire::AcceptRestore(pb::AcceptRestore {}),
        DatabaseCommand::Follow(command) => Wire::Follow(changes::command_to_wire(command)),
    }
}

pub(super) fn observation(wire: &pb::ObserveDatabase) -> Command {
    Command::Database(DatabaseCommand::Observe(Observation {
        reporter: NodeId(wire.reporter),
        history: History {
            system_id: wire.system_id,
            timeline: wire.timeline,
        },
        restores: wire.restores,
        at_unix_ms: wire.at_unix_ms,
    }))
}

/// Returns `None` for the default value, which preserves the encoding of earlier versions.
pub(super) fn to_wire(databases: &Databases) -> Option<pb::Databases> {
    let known = databases.known.iter().map(|known| pb::Database {
        system_id: known.system_id,
        timeline: known.timeline,
        abandoned: known.abandoned,
    });
    (*databases != Databases::default()).then(|| pb::Databases {
        known: known.collect(),
        restores: databases.restores,
        changed_at_unix_ms: databases.changed_at_unix_ms,
    })
}

pub(super) fn from_wire(wire: Option<pb::Databases>) -> Databases {
    let wire = wire.unwrap_or_default();
    let known = wire.known.iter().map(|known| Database {
        system_id: known.system_id,
        timeline: known.timeline,
        abandoned: known.abandoned,
    });
    Databases {
        known: known.collect(),
        restores: wire.restores,
        changed_at_unix_ms: wire.changed_at_unix_ms,
    }
}

/// Checks the invariants of the recorded databases.
pub(super) fn check(state: &State) -> Result<(), DecodeError> {
    let databases = &state.databases;
    let known = &databases.known;
    let is_repeated = |index: usize| {
        let mut earlier = known[..index].iter();
        earlier.any(|other| other.system_id == known[index].system_id)
    };
    let is_valid = known.len() <= MAX_DATABASES
        && !(0..known.len()).any(is_repeated)
        // Each accepted restore increments the epoch.
        && databases.restores <= state.epoch.0;
    if is_valid {
        Ok(())
    } else {
        Err(bad_field("a database timeline"))
    }
}

/// One command of each kind, for the golden file.
#[cfg(test)]
pub(super) fn example_commands() -> [(&'static str, Command); 2] {
    let observe = DatabaseCommand::Observe(Observation {
        reporter: NodeId(2),
        history: History {
            system_id: 7_400_000_000_000_000_001,
            timeline: 3,
        },
        restores: 1,
        at_unix_ms: 1_700_000_000_000,
    });
    let accept = DatabaseCommand::AcceptRestore;
    [
        ("observe_database", Command::Database(observe)),
        ("accept_restore", Command::Database(accept)),
    ]
}
