//! Builds audit records for operator commands.

use tonic::Extensions;

use gcache_core::topology::commands::{
    Audited, Command, DatabaseCommand, GroupRef, IdentityCommand,
};
use gcache_core::topology::model::audit_log::{MAX_WHAT_BYTES, MAX_WHO_BYTES, shortened};
use gcache_core::topology::model::timing::shown;
use gcache_core::topology::state::State;
use gcache_runtime::clock::unix_ms;
use gcache_runtime::security::Peer;

/// Identifies the peer of a connection by its certificate's role and name, or else by its address.
pub(super) fn actor_name(connection: &Extensions) -> String {
    let peer = connection.get::<Peer>();
    let identity = peer.and_then(|peer| peer.identity.as_deref());
    match (identity, peer.and_then(|peer| peer.address)) {
        (Some(identity), _) => format!("{}/{}", identity.role.word(), identity.name),
        (None, Some(address)) => format!("{} (plain text)", address.ip()),
        (None, None) => "unknown".to_owned(),
    }
}

/// Wraps the command in an audit record, unless stored state without an audit log has yet to be finalized.
pub(super) fn audited(state: &State, command: &Command, actor: &str) -> Command {
    if state.has_audit_log() {
        audit_record(actor, &describe(state, command), Some(command))
    } else {
        command.clone()
    }
}

/// Builds an audit record, optionally wrapping a command.
pub(super) fn audit_record(actor: &str, description: &str, command: Option<&Command>) -> Command {
    Command::Audited(Audited {
        who: shortened(actor, MAX_WHO_BYTES).into(),
        what: shortened(description, MAX_WHAT_BYTES).into(),
        at_unix_ms: unix_ms(),
        command: command.cloned().map(Box::new),
    })
}

/// Describes an operator command for the audit log.
fn describe(state: &State, command: &Command) -> String {
    match command {
        Command::SetGroups(set) => {
            let changed = set.upserts.iter().map(|(name, _)| format!("{name} set"));
            let removed = set.removed.iter().map(|name| format!("{name} removed"));
            let changes: Vec<_> = changed.chain(removed).collect();
            format!(
                "groups, revision {}: {}",
                set.expected + 1,
                changes.join(", ")
            )
        }
        Command::Audited(audited) => audited.what.to_string(),
        Command::Identity(IdentityCommand::Adopt(adoption)) => adoption.describe(state.identity()),
        Command::ResetGroup(GroupRef::Name(name)) => format!("group {name} reset"),
        Command::ResetGroup(GroupRef::Id(id)) => {
            let name = state.cache_groups().find(|group| group.id == *id);
            let name = name.map_or("?", |group| &*group.name);
            format!("group {name} reset")
        }
        Command::SetPaused(true) => "ring paused".to_owned(),
        Command::SetPaused(false) => "ring resumed".to_owned(),
        Command::Finalize(request) => format!("finalized at version {}", request.version),
        Command::SetTiming(set) => {
            format!(
                "settings: lease={}, down_after={}",
                shown(set.lease_ms),
                shown(set.down_ms)
            )
        }
        Command::SetConnections(limit) => format!("settings: origin.connections={limit}"),
        Command::Database(DatabaseCommand::AcceptRestore) => {
            "database restore accepted: all groups reset".to_owned()
        }
        // Not an operator command.
        _ => "a change".to_owned(),
    }
}
