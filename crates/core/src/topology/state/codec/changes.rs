//! Protobuf encoding of the `follow` options and of the change reader's state and commands. Pure.

use std::time::Duration;

use super::error::{DecodeError, bad_field};
use super::pb;
use super::pb::follow_command::Command as Wire;
use crate::topology::commands::{Command, FollowCommand, ReaderHeader, UpdateFingerprint};
use crate::topology::model::changes::{
    Assignee, ChangesState, GroupProgress, MAX_RESET_RECORDS, ResetRecord, Started,
};
use crate::topology::model::follow::{
    Consistency, Follow, FollowAction, FollowedTable, OnBehind, OnChange, ResetReason,
};
use crate::topology::state::State;
use gcache_types::ids::{Epoch, Generation, GroupId, Incarnation, NodeId, as_millis};

pub(super) fn follow_to_wire(follow: Follow) -> pb::Follow {
    let tables = follow.tables.into_iter().map(|entry| pb::FollowedTable {
        table: entry.table,
        action: entry.action.kind().to_owned(),
        columns: entry.action.columns().to_vec(),
        query: entry.action.query().unwrap_or_default().to_owned(),
    });
    pb::Follow {
        tables: tables.collect(),
        max_staleness_ms: as_millis(follow.max_staleness),
        on_behind: follow.on_behind.name().to_owned(),
        consistency: follow.consistency.name().to_owned(),
        on_change: follow.on_change.name().to_owned(),
    }
}

pub(super) fn follow(wire: pb::Follow) -> Result<Follow, DecodeError> {
    let tables = wire.tables.into_iter().map(|entry| {
        let action = FollowAction::from_parts(&entry.action, entry.columns, entry.query);
        Ok(FollowedTable {
            table: entry.table,
            action: action.ok_or_else(|| bad_field("follow"))?,
        })
    });
    Ok(Follow {
        tables: tables.collect::<Result<_, DecodeError>>()?,
        max_staleness: Duration::from_millis(wire.max_staleness_ms),
        on_behind: OnBehind::from_name(&wire.on_behind).ok_or_else(|| bad_field("on_behind"))?,
        consistency: Consistency::from_name(&wire.consistency)
            .ok_or_else(|| bad_field("consistency"))?,
        on_change: OnChange::from_name(&wire.on_change).ok_or_else(|| bad_field("on_change"))?,
    })
}

pub(super) fn command_to_wire(command: &FollowCommand) -> pb::FollowCommand {
    let wire = match *command {
        FollowCommand::SetReader {
            expected_term,
            reader,
            spare,
        } => Wire::SetReader(pb::SetReader {
            expected_term,
            reader: reader.map(assignee_to_wire),
            spare: spare.map(assignee_to_wire),
        }),
        FollowCommand::Resign { node, term } => Wire::Resign(pb::Resign { node: node.0, term }),
        FollowCommand::StartFollowing {
            header,
            definition,
            started,
            keep_entries,
            reason,
            at_unix_ms,
        } => Wire::StartFollowing(pb::StartFollowing {
            header: Some(header_to_wire(header)),
            definition: definition.0,
            started: Some(started_to_wire(started)),
            keep_entries,
            reason: reason.name().to_owned(),
            at_unix_ms,
        }),
        FollowCommand::StopFollowing { header } => Wire::StopFollowing(header_to_wire(header)),
        FollowCommand::ResetFollowed {
            header,
            reason,
            at_unix_ms,
        } => Wire::ResetFollowed(pb::ResetFollowed {
            header: Some(header_to_wire(header)),
            reason: reason.name().to_owned(),
            at_unix_ms,
        }),
    };
    pb::FollowCommand {
        command: Some(wire),
    }
}

pub(super) fn command(wire: pb::FollowCommand) -> Result<FollowCommand, DecodeError> {
    Ok(match wire.command.ok_or_else(|| bad_field("command"))? {
        Wire::SetReader(set) => FollowCommand::SetReader {
            expected_term: set.expected_term,
            reader: set.reader.map(assignee),
            spare: set.spare.map(assignee),
        },
        Wire::Resign(resign) => FollowCommand::Resign {
            node: NodeId(resign.node),
            term: resign.term,
        },
        Wire::StartFollowing(start) => FollowCommand::StartFollowing {
            header: header(start.header.ok_or_else(|| bad_field("header"))?),
            definition: Epoch(start.definition),
            started: started(start.started.ok_or_else(|| bad_field("started"))?),
            keep_entries: start.keep_entries,
            reason: reason(&start.reason)?,
            at_unix_ms: start.at_unix_ms,
        },
        Wire::StopFollowing(stop) => FollowCommand::StopFollowing {
            header: header(stop),
        },
        Wire::ResetFollowed(reset) => FollowCommand::ResetFollowed {
            header: header(reset.header.ok_or_else(|| bad_field("header"))?),
            reason: reason(&reset.reason)?,
            at_unix_ms: reset.at_unix_ms,
        },
    })
}

pub(super) fn update_to_wire(update: &UpdateFingerprint) -> pb::UpdateFingerprint {
    pb::UpdateFingerprint {
        header: Some(header_to_wire(update.header)),
        start: update.start,
        fingerprint: update.fingerprint,
    }
}

pub(super) fn update(wire: pb::UpdateFingerprint) -> Result<Command, DecodeError> {
    Ok(Command::UpdateFingerprint(UpdateFingerprint {
        header: header(wire.header.ok_or_else(|| bad_field("header"))?),
        start: wire.start,
        fingerprint: wire.fingerprint,
    }))
}

/// A command for the golden file.
#[cfg(test)]
pub(super) fn example_update() -> Command {
    Command::UpdateFingerprint(UpdateFingerprint {
        header: ReaderHeader {
            node: NodeId(1),
            term: 2,
            group: GroupId(3),
            sequence: 4,
        },
        start: 5,
        fingerprint: 6,
    })
}

pub(super) fn header_to_wire(header: ReaderHeader) -> pb::ReaderHeader {
    pb::ReaderHeader {
        node: header.node.0,
        term: header.term,
        group: header.group.0,
        sequence: header.sequence,
    }
}

pub(super) fn header(wire: pb::ReaderHeader) -> ReaderHeader {
    ReaderHeader {
        node: NodeId(wire.node),
        term: wire.term,
        group: GroupId(wire.group),
        sequence: wire.sequence,
    }
}

fn assignee_to_wire(assignee: Assignee) -> pb::Assignee {
    pb::Assignee {
        node: assignee.node.0,
        incarnation: assignee.incarnation.0,
    }
}

fn assignee(wire: pb::Assignee) -> Assignee {
    Assignee {
        node: NodeId(wire.node),
        incarnation: Incarnation(wire.incarnation),
    }
}

fn started_to_wire(started: Started) -> pb::Started {
    pb::Started {
        id: started.id,
        stream: started.stream,
        term: started.term,
        fingerprint: started.fingerprint,
        system_id: started.system_id,
        timeline: started.timeline,
        lsn: started.lsn,
    }
}

fn started(wire: pb::Started) -> Started {
    Started {
        id: wire.id,
        stream: wire.stream,
        term: wire.term,
        fingerprint: wire.fingerprint,
        system_id: wire.system_id,
        timeline: wire.timeline,
        lsn: wire.lsn,
    }
}

fn reason(name: &str) -> Result<ResetReason, DecodeError> {
    ResetReason::from_name(name).ok_or_else(|| bad_field("a reset reason"))
}

/// Returns `None` for the default value, which preserves the encoding of earlier versions.
pub(super) fn to_wire(changes: &ChangesState) -> Option<pb::Changes> {
    let record = |record: &ResetRecord| pb::ResetRecord {
        reason: record.reason.name().to_owned(),
        at_unix_ms: record.at_unix_ms,
        kept_entries: record.kept_entries,
    };
    let groups = changes
        .groups
        .iter()
        .map(|(id, progress)| pb::GroupProgress {
            group: id.0,
            definition: progress.definition.0,
            started: progress.started.map(started_to_wire),
            restart_reason: progress
                .restart_reason
                .map(|reason| reason.name().to_owned()),
            retained_from: progress.retained_from.0,
            sequence: progress.sequence,
            resets: progress.resets.iter().map(record).collect(),
        });
    (*changes != ChangesState::default()).then(|| pb::Changes {
        term: changes.term,
        reader: changes.reader.map(assignee_to_wire),
        spare: changes.spare.map(assignee_to_wire),
        groups: groups.collect(),
    })
}

pub(super) fn from_wire(wire: Option<pb::Changes>) -> Result<ChangesState, DecodeError> {
    let wire = wire.unwrap_or_default();
    let groups = wire.groups.iter();
    let groups = groups.map(|wire| Ok((GroupId(wire.group), progress(wire)?)));
    Ok(ChangesState {
        term: wire.term,
        reader: wire.reader.map(assignee),
        spare: wire.spare.map(assignee),
        groups: groups.collect::<Result<_, DecodeError>>()?,
    })
}

fn progress(wire: &pb::GroupProgress) -> Result<GroupProgress, DecodeError> {
    let resets = wire.resets.iter().map(|record| {
        Ok(ResetRecord {
            reason: reason(&record.reason)?,
            at_unix_ms: record.at_unix_ms,
            kept_entries: record.kept_entries,
        })
    });
    Ok(GroupProgress {
        definition: Epoch(wire.definition),
        started: wire.started.map(started),
        restart_reason: wire.restart_reason.as_deref().map(reason).transpose()?,
        retained_from: Generation(wire.retained_from),
        sequence: wire.sequence,
        resets: resets.collect::<Result<_, DecodeError>>()?,
    })
}

/// Checks the invariants of the change reader's state.
pub(super) fn check(state: &State) -> Result<(), DecodeError> {
    let changes = &state.changes;
    let followed = state
        .cache_groups()
        .filter(|group| group.definition.is_followed());
    let is_valid_progress = |(id, progress): (&GroupId, &GroupProgress)| {
        let is_valid_start =
            |started: Started| started.stream <= started.term && started.term <= changes.term;
        progress.definition <= state.epoch
            && progress.retained_from <= state.groups[id].generation
            && progress.resets.len() <= MAX_RESET_RECORDS
            && progress.started.is_none_or(is_valid_start)
    };
    let has_other_reader = |spare: Assignee| {
        changes
            .reader
            .is_some_and(|reader| reader.node != spare.node)
    };
    let is_valid = followed.map(|group| &group.id).eq(changes.groups.keys())
        && changes.groups.iter().all(is_valid_progress)
        && changes.spare.is_none_or(has_other_reader)
        // Each term increments the epoch.
        && changes.term <= state.epoch.0;
    if is_valid {
        Ok(())
    } else {
        Err(bad_field("the change reader's state"))
    }
}
