//! Appends records to the audit log.

use std::sync::Arc;

use super::apply_to;
use crate::topology::commands::refusal::Refusal;
use crate::topology::commands::{Audited, Change, Command};
use crate::topology::model::audit_log::{AuditRecord, KEPT_CHANGES, MAX_WHAT_BYTES, MAX_WHO_BYTES};
use crate::topology::state::State;

/// Applies the wrapped command, if any, and appends its audit record.
pub(super) fn apply(state: &mut State, audited: &Audited) -> Result<Change, Refusal> {
    let Audited {
        who,
        what,
        at_unix_ms,
        command,
    } = audited;
    if who.len() > MAX_WHO_BYTES || what.len() > MAX_WHAT_BYTES {
        return Err(Refusal::LongNote);
    }
    let change = match command.as_deref() {
        Some(Command::Audited(_)) => return Err(Refusal::LongNote),
        Some(command) => apply_to(state, command)?,
        None => Change::Nothing,
    };
    append(state, *at_unix_ms, who.clone(), what.clone());
    Ok(change)
}

/// Appends an audit record for a member's join or removal.
pub(super) fn record_membership(state: &mut State, command: &Command, name: Option<Arc<str>>) {
    let (name, what) = match command {
        Command::Join(joiner) => (joiner.name.clone(), "joined"),
        Command::RemoveMember(_) => (name.unwrap_or_default(), "is removed"),
        _ => return,
    };
    if state.has_audit_log() {
        append(state, 0, name, what.into());
    }
}

/// Returns the name of the member that `command` removes. Must be called before the command is applied.
pub(super) fn removed_member_name(state: &State, command: &Command) -> Option<Arc<str>> {
    match command {
        Command::RemoveMember(id) => Some(state.member(*id)?.name.clone()),
        _ => None,
    }
}

pub(super) fn append(state: &mut State, at_unix_ms: u64, who: Arc<str>, what: Arc<str>) {
    let audit_record = AuditRecord {
        epoch: state.epoch(),
        at_unix_ms,
        who,
        what,
    };
    let records = Arc::make_mut(&mut state.audit);
    if records.len() >= KEPT_CHANGES {
        records.drain(..=records.len() - KEPT_CHANGES);
    }
    records.push(audit_record);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::commands::{COMMAND_VERSION, Finalize};
    use crate::topology::fixtures::cluster;
    use crate::topology::fixtures::named;
    use crate::topology::state::versions::AUDIT_VERSION;
    use gcache_types::ids::NodeId;

    fn audited(who: &str, command: Option<Command>) -> Command {
        Command::Audited(Audited {
            who: who.into(),
            what: "tried".into(),
            at_unix_ms: 7,
            command: command.map(Box::new),
        })
    }

    #[test]
    fn an_audited_command_can_finalize_the_next_version() {
        let mut first = named("n1");
        (first.version, first.cluster_name) = (COMMAND_VERSION + 1, Some("east".into()));
        let mut state = State::founded(gcache_types::ids::ClusterId(1), first);
        state.version = AUDIT_VERSION;
        let finalize = Command::Finalize(Finalize {
            version: COMMAND_VERSION + 1,
            cluster_name: "east".into(),
        });
        state
            .apply(&audited("operator/ann", Some(finalize)))
            .unwrap();
        assert_eq!(state.version(), COMMAND_VERSION + 1);
    }

    #[test]
    fn applied_commands_are_audited_with_their_actor_and_refused_ones_are_not() {
        let mut state = cluster(2);
        let before = state.audit().len();
        state
            .apply_unchecked(&audited("operator/ann", Some(Command::SetPaused(true))))
            .unwrap();
        assert!(state.is_paused());
        let audit_record = state.audit().last().unwrap().clone();
        assert_eq!(
            (&*audit_record.who, audit_record.epoch),
            ("operator/ann", state.epoch())
        );
        let refused = audited("operator/ann", Some(Command::RemoveMember(NodeId(99))));
        assert!(state.apply_unchecked(&refused).is_err());
        let nested = audited("a", Some(audited("b", None)));
        assert!(state.apply_unchecked(&nested).is_err());
        assert!(
            state
                .apply_unchecked(&audited(&"x".repeat(MAX_WHO_BYTES + 1), None))
                .is_err()
        );
        assert_eq!(state.audit().len(), before + 1);
        for _ in 0..=KEPT_CHANGES {
            state.apply_unchecked(&audited("b", None)).unwrap();
        }
        assert_eq!(state.audit().len(), KEPT_CHANGES);
        assert_eq!(State::decode(&state.encode()).unwrap(), state);
    }
}
