//! Applies commands that affect the change reader and the followed groups. Pure.

use super::epoch::{bump, next_epoch};
use super::{databases, groups};
use crate::topology::commands::refusal::Refusal;
use crate::topology::commands::{
    Change, FollowCommand, LearnStatements, Observation, ReaderHeader, ReviseStatements,
    StartStatements, UpdateFingerprint,
};
use crate::topology::model::changes::{
    Assignee, GroupProgress, MAX_RESET_RECORDS, ResetRecord, Started,
};
use crate::topology::model::databases::History;
use crate::topology::model::follow::{OnBehind, ResetReason};
use crate::topology::model::group::GroupDefinition;
use crate::topology::model::rules::invalid_statements_field;
use crate::topology::state::State;
use gcache_sql::learning::MAX_LEARNED_BYTES;
use gcache_sql::{Derivation, Statements};
use gcache_types::ids::{Epoch, GroupId, NodeId};

/// The limit on the derivations of all groups, which are sent with every topology. Admissions double it.
const MAX_DERIVATION_BYTES: usize = 512 << 10;

pub(super) fn apply(state: &mut State, command: &FollowCommand) -> Result<Change, Refusal> {
    if let Some(header) = command.header()
        && !advance(state, header)?
    {
        return Ok(Change::Nothing);
    }
    match *command {
        FollowCommand::SetReader {
            expected_term,
            reader,
            spare,
        } => {
            check_term(state, expected_term)?;
            set_reader(state, reader, spare)
        }
        FollowCommand::Resign { node, term } => {
            check_reader(state, node, term)?;
            let successor = state.changes.spare.take().or(state.changes.reader);
            begin_term(state, successor);
            Ok(bump(state))
        }
        FollowCommand::StartFollowing {
            header,
            definition,
            started,
            keep_entries,
            reason,
            at_unix_ms,
        } => {
            check_definition(state, header.group, definition)?;
            let record = ResetRecord {
                reason,
                at_unix_ms,
                kept_entries: keep_entries,
            };
            start(state, header, started, record)
        }
        FollowCommand::StopFollowing { header } => {
            progress(state, header.group).started = None;
            Ok(bump(state))
        }
        FollowCommand::ResetFollowed {
            header,
            reason,
            at_unix_ms,
        } => {
            let record = ResetRecord {
                reason,
                at_unix_ms,
                kept_entries: false,
            };
            reset(state, header.group, record)
        }
    }
}

pub(super) fn start_statements(
    state: &mut State,
    command: &StartStatements,
) -> Result<Change, Refusal> {
    let StartStatements { start, derivation } = command;
    let FollowCommand::StartFollowing { header, .. } = start else {
        return Err(invalid("start", 0, "the start of a group"));
    };
    check_size(state, header.group, derivation)?;
    let change = apply(state, start)?;
    if let (Change::Reset(..), Some(group)) = (&change, state.groups.get_mut(&header.group)) {
        group.derivation = Some(derivation.clone());
    }
    Ok(change)
}

pub(super) fn revise_statements(
    state: &mut State,
    command: &ReviseStatements,
) -> Result<Change, Refusal> {
    let header = command.header;
    if !advance(state, header)? {
        return Ok(Change::Nothing);
    }
    check_definition(state, header.group, command.definition)?;
    check_size(state, header.group, &command.derivation)?;
    let earlier = state.groups[&header.group]
        .derivation
        .as_ref()
        .and_then(|it| it.admissions.as_ref());
    let admits = (command.derivation.admissions.as_ref().zip(earlier))
        .is_none_or(|(it, earlier)| it.extends(earlier));
    let started = current_start(state, header.group, command.start)?;
    // A reader of an earlier term lacks the new dependencies, so neither its slot nor its barriers may count.
    if admits {
        started.term = header.term;
    }
    groups::group_mut(state, header.group).derivation = Some(command.derivation.clone());
    Ok(bump(state))
}

pub(super) fn learn_statements(
    state: &mut State,
    command: &LearnStatements,
) -> Result<Change, Refusal> {
    let LearnStatements {
        header,
        definition,
        update,
    } = command;
    if !advance(state, *header)? {
        return Ok(Change::Nothing);
    }
    check_definition(state, header.group, *definition)?;
    let group = groups::group_mut(state, header.group);
    let all = group.statements().map(|it| {
        let is_removed =
            |name: &str| it.is_learned(name) && update.removed.iter().any(|it| it == name);
        it.only(|name| !is_removed(name))
            .learn(update.added.clone())
    });
    if all
        .as_ref()
        .is_none_or(|it| invalid_statements_field(it).is_some())
    {
        return Err(invalid(
            "group",
            header.group.0.into(),
            "a group that may learn these statements",
        ));
    }
    group.set_learned(all);
    let learned = state.groups.values().filter_map(|it| it.learned.as_deref());
    let size: usize = learned.map(Statements::learned_bytes).sum();
    if size > MAX_LEARNED_BYTES {
        return Err(invalid(
            "size of the learned statements",
            size as u64,
            "at most 1 MiB for all groups",
        ));
    }
    Ok(bump(state))
}

fn check_size(state: &State, id: GroupId, derivation: &Derivation) -> Result<(), Refusal> {
    let others = state.groups.values().filter(|group| group.id != id);
    let derivations = others
        .filter_map(|group| group.derivation.as_deref())
        .chain([derivation]);
    let size: usize = derivations.map(Derivation::size).sum();
    let (limit, expects) = match derivation.admissions {
        Some(_) => (
            2 * MAX_DERIVATION_BYTES,
            "at most 1 MiB for all statement groups; list fewer statements",
        ),
        None => (
            MAX_DERIVATION_BYTES,
            "at most 512 KiB for all statement groups; list fewer statements",
        ),
    };
    if size > limit {
        return Err(invalid("size of the dependencies", size as u64, expects));
    }
    Ok(())
}

fn check_definition(state: &mut State, group: GroupId, definition: Epoch) -> Result<(), Refusal> {
    if progress(state, group).definition != definition {
        return Err(invalid(
            "definition",
            definition.0,
            "the group's current definition",
        ));
    }
    Ok(())
}

pub(super) fn update_fingerprint(
    state: &mut State,
    update: &UpdateFingerprint,
) -> Result<Change, Refusal> {
    if !advance(state, update.header)? {
        return Ok(Change::Nothing);
    }
    let started = current_start(state, update.header.group, update.start)?;
    // A reader of an earlier term may skip a new partition's changes, so a copy of its slot must not continue the group.
    (started.fingerprint, started.term) = (update.fingerprint, update.header.term);
    Ok(bump(state))
}

fn current_start(state: &mut State, group: GroupId, id: u64) -> Result<&mut Started, Refusal> {
    let started = progress(state, group).started.as_mut();
    started
        .filter(|started| started.id == id)
        .ok_or_else(|| invalid("start", id, "the group's current start"))
}

fn invalid(field: &'static str, found: u64, expects: &'static str) -> Refusal {
    Refusal::BadField {
        field,
        found: found.to_string(),
        expects,
    }
}

fn check_term(state: &State, term: u64) -> Result<(), Refusal> {
    if state.changes.term != term {
        return Err(invalid("term", term, "the change reader's current term"));
    }
    Ok(())
}

fn check_reader(state: &State, node: NodeId, term: u64) -> Result<(), Refusal> {
    check_term(state, term)?;
    if state.changes.reader.map(|reader| reader.node) != Some(node) {
        return Err(invalid("member", node.0, "the change reader"));
    }
    Ok(())
}

/// Checks the header and records its sequence number. Returns false for a command that is already applied.
fn advance(state: &mut State, header: ReaderHeader) -> Result<bool, Refusal> {
    check_reader(state, header.node, header.term)?;
    let Some(progress) = state.changes.groups.get_mut(&header.group) else {
        return Err(invalid("group", header.group.0.into(), "a followed group"));
    };
    let is_new = header.sequence > progress.sequence;
    progress.sequence = progress.sequence.max(header.sequence);
    Ok(is_new)
}

fn progress(state: &mut State, group: GroupId) -> &mut GroupProgress {
    let progress = state.changes.groups.get_mut(&group);
    progress.expect("the header names a followed group")
}

fn set_reader(
    state: &mut State,
    reader: Option<Assignee>,
    spare: Option<Assignee>,
) -> Result<Change, Refusal> {
    for assignee in reader.iter().chain(&spare) {
        state.require_incarnation(assignee.node, assignee.incarnation)?;
    }
    if let Some(spare) = spare
        && reader.is_none_or(|reader| reader.node == spare.node)
    {
        let expects = "the spare of a reader on another node";
        return Err(invalid("member", spare.node.0, expects));
    }
    if (reader, spare) == (state.changes.reader, state.changes.spare) {
        return Ok(Change::Nothing);
    }
    if reader != state.changes.reader {
        begin_term(state, reader);
    }
    state.changes.spare = spare;
    Ok(bump(state))
}

fn begin_term(state: &mut State, reader: Option<Assignee>) {
    state.changes.term += 1;
    state.changes.reader = reader;
    for progress in state.changes.groups.values_mut() {
        progress.sequence = 0;
    }
}

fn start(
    state: &mut State,
    header: ReaderHeader,
    started: Started,
    mut record: ResetRecord,
) -> Result<Change, Refusal> {
    if started.term != header.term || started.stream > started.term {
        return Err(invalid("stream", started.stream, "a stream of this term"));
    }
    if started.timeline < state.databases.highest(started.system_id) {
        let expects = "the database's highest timeline";
        return Err(invalid("timeline", started.timeline.into(), expects));
    }
    let observation = Observation {
        reporter: header.node,
        history: History {
            system_id: started.system_id,
            timeline: started.timeline,
        },
        restores: state.databases.restores,
        at_unix_ms: record.at_unix_ms,
    };
    // A command increments the epoch only once, even if the observation also increments it.
    let epoch = state.epoch;
    databases::observe(state, &observation)?;
    state.epoch = epoch;

    let serves_behind = serves_behind(&state.groups[&header.group].definition);
    let progress = progress(state, header.group);
    let is_gap = progress.started.replace(started).is_some_and(|before| {
        (before.system_id, before.timeline) == (started.system_id, started.timeline)
            && before.fingerprint == started.fingerprint
            && before.lsn <= started.lsn
    });
    record.kept_entries &= is_gap && serves_behind;
    record.reason = progress.restart_reason.take().unwrap_or(record.reason);
    reset(state, header.group, record)
}

fn reset(state: &mut State, group: GroupId, record: ResetRecord) -> Result<Change, Refusal> {
    let retained_from = progress(state, group).retained_from;
    let generation = groups::raise_generation(state, group)?;
    let progress = progress(state, group);
    if record.kept_entries {
        progress.retained_from = retained_from;
    }
    if progress.resets.len() == MAX_RESET_RECORDS {
        progress.resets.remove(0);
    }
    progress.resets.push(record);
    bump(state);
    Ok(Change::Reset(group, generation))
}

fn serves_behind(spec: &GroupDefinition) -> bool {
    let follow = spec.follow.as_ref();
    follow.is_some_and(|follow| follow.on_behind == OnBehind::Serve)
}

/// Updates the progress of a group that was just created, or changed from `before`.
pub(super) fn define(state: &mut State, id: GroupId, before: Option<&GroupDefinition>) {
    let definition = next_epoch(state);
    let group = &state.groups[&id];
    if !group.definition.is_followed() {
        state.changes.groups.remove(&id);
        return;
    }
    let progress = state.changes.groups.entry(id).or_insert(GroupProgress {
        definition,
        started: None,
        restart_reason: None,
        retained_from: group.generation,
        sequence: 0,
        resets: Vec::new(),
    });
    let is_same = |before: &GroupDefinition| {
        before.has_same_source(&group.definition) && before.follows_same_tables(&group.definition)
    };
    if !before.is_some_and(is_same) {
        progress.definition = definition;
        // A group that has kept its admissions continues.
        if (group.derivation.as_ref()).is_none_or(|it| it.admissions.is_none()) {
            progress.started = None;
            progress.restart_reason = Some(ResetReason::NewDefinition);
        }
    }
    if !serves_behind(&group.definition) {
        progress.retained_from = group.generation;
    }
}

/// Restarts every followed group after the database was replaced or restored. The caller increments the epoch.
pub(super) fn restart_all(state: &mut State) {
    let definition = next_epoch(state);
    for progress in state.changes.groups.values_mut() {
        progress.definition = definition;
        progress.started = None;
        progress.restart_reason = Some(ResetReason::NewDatabase);
    }
}

/// Stops the groups that follow a former primary, which receives no writes and would therefore always appear up to
/// date. Returns whether any group was stopped.
pub(super) fn stop_before(state: &mut State, history: History) -> bool {
    let is_former = |started: &mut Started| {
        started.system_id == history.system_id && started.timeline < history.timeline
    };
    let mut has_stopped = false;
    for progress in state.changes.groups.values_mut() {
        if progress.started.take_if(is_former).is_some() {
            progress.restart_reason = Some(ResetReason::NewTimeline);
            has_stopped = true;
        }
    }
    has_stopped
}

#[cfg(test)]
mod tests;
