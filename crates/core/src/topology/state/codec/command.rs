//! Protobuf encoding of commands. Pure.

use super::error::{DecodeError, bad_field, malformed};
use super::group::{definition, spec_to_wire};
use super::member::{
    joiner, joiner_to_wire, optional_id, optional_id_to_wire, status, status_to_wire,
};
use super::pb::command_envelope::Command as Wire;
use super::pb::reset_group::Group as WireGroup;
use super::{changes, databases, decode_all, identity, pb};
use crate::topology::commands::{
    AbortRun, ActivateRun, Assign, Audited, Command, CopiesRun, DatabaseCommand, FailOver,
    Finalize, GroupRef, MoveRun, NewShare, PrepareMoves, Resume, Run, SetGroups, SetStatus,
    SetTiming, SetVoting, ShareConnections,
};
use gcache_types::ids::{Epoch, GroupId, Incarnation, NodeId, Partition, Tenure};

fn audited_to_wire(audited: &Audited) -> pb::Audited {
    let command = audited.command.as_deref();
    pb::Audited {
        who: audited.who.to_string(),
        what: audited.what.to_string(),
        at_unix_ms: audited.at_unix_ms,
        command: command.map(|command| Box::new(to_wire(command))),
    }
}

fn audited(wire: pb::Audited) -> Result<Command, DecodeError> {
    let command = wire.command.map(|command| from_wire(*command));
    let command = command.transpose()?;
    // Reject nested audit records, which would allow unbounded recursion.
    if matches!(command, Some(Command::Audited(_))) {
        return Err(bad_field("the command of an audit record"));
    }
    Ok(Command::Audited(Audited {
        who: wire.who.into(),
        what: wire.what.into(),
        at_unix_ms: wire.at_unix_ms,
        command: command.map(Box::new),
    }))
}

pub(super) fn to_wire(command: &Command) -> pb::CommandEnvelope {
    pb::CommandEnvelope {
        version: command.version(),
        command: Some(payload_to_wire(command)),
    }
}

#[expect(clippy::too_many_lines, reason = "one arm for each command")]
fn payload_to_wire(command: &Command) -> Wire {
    match command {
        Command::Join(node) => Wire::Join(joiner_to_wire(node)),
        Command::Resume(resume) => Wire::Resume(pb::Resume {
            id: resume.id.0,
            node: Some(joiner_to_wire(&resume.node)),
        }),
        Command::SetStatus(set) => Wire::SetStatus(pb::SetStatus {
            id: set.id.0,
            status: status_to_wire(set.status),
            incarnation: set.incarnation.0,
        }),
        Command::Assign(assign) => Wire::Assign(pb::Assign {
            expected_epoch: assign.expected.0,
            runs: assign.runs.iter().map(run_to_wire).collect(),
        }),
        Command::PrepareMoves(prepare) => Wire::PrepareMoves(pb::PrepareMoves {
            expected_epoch: prepare.expected.0,
            runs: prepare.runs.iter().map(move_run_to_wire).collect(),
        }),
        Command::ActivateMoves(runs) => Wire::ActivateMoves(pb::ActivateMoves {
            runs: runs.iter().map(activate_run_to_wire).collect(),
        }),
        Command::AbortMoves(runs) => Wire::AbortMoves(pb::AbortMoves {
            runs: runs.iter().map(abort_run_to_wire).collect(),
        }),
        Command::FailOver(fail_over) => Wire::FailOver(pb::FailOver {
            expected_epoch: fail_over.expected.0,
            id: fail_over.id.0,
            incarnation: fail_over.incarnation.0,
            runs: fail_over.runs.iter().map(run_to_wire).collect(),
        }),
        Command::ResetGroup(group) => Wire::ResetGroup(pb::ResetGroup {
            group: Some(match group {
                GroupRef::Name(name) => WireGroup::Name(name.to_string()),
                GroupRef::Id(id) => WireGroup::Id(id.0),
            }),
        }),
        Command::RemoveMember(id) => Wire::RemoveMember(pb::RemoveMember { id: id.0 }),
        Command::SetPaused(is_paused) => Wire::SetPaused(pb::SetPaused {
            is_paused: *is_paused,
        }),
        Command::SetCopies(runs) => Wire::SetCopies(pb::SetCopies {
            runs: runs.iter().map(copies_run_to_wire).collect(),
        }),
        Command::Finalize(finalize) => Wire::Finalize(pb::Finalize {
            cluster_name: finalize.cluster_name.to_string(),
        }),
        Command::SetVoting(set) => Wire::SetVoting(pb::SetVoting {
            id: set.id.0,
            incarnation: set.incarnation.0,
            votes_last: set.votes_last,
        }),
        Command::SetTiming(set) => Wire::SetTiming(pb::SetTiming {
            expected: set.expected.0,
            lease_ms: set.lease_ms,
            down_ms: set.down_ms,
        }),
        Command::LowerDown(since) => Wire::LowerDown(pb::LowerDown { since: since.0 }),
        Command::SetConnections(budget) => {
            Wire::SetConnections(pb::SetConnections { most: *budget })
        }
        Command::ShareConnections(plan) => Wire::ShareConnections(shares_to_wire(plan)),
        Command::Database(command) => databases::command_to_wire(command),
        Command::SetGroups(set) => Wire::SetGroups(set_groups_to_wire(set)),
        Command::Audited(audited) => Wire::Audited(Box::new(audited_to_wire(audited))),
        Command::Identity(command) => Wire::Identity(identity::command_to_wire(command)),
        Command::UpdateFingerprint(update) => {
            Wire::UpdateFingerprint(changes::update_to_wire(update))
        }
        Command::LearnStatements(command) => {
            Wire::LearnStatements(super::statements::update_to_wire(command))
        }
        Command::ReviseStatements(command) => {
            Wire::ReviseStatements(super::statements::revision_to_wire(command))
        }
        Command::StartStatements(command) => {
            Wire::StartStatements(super::statements::start_to_wire(command))
        }
    }
}

pub(super) fn from_wire(envelope: pb::CommandEnvelope) -> Result<Command, DecodeError> {
    let version = envelope.version;
    let wire = envelope
        .command
        .ok_or_else(|| malformed("the command is unknown to this executable"))?;
    Ok(match wire {
        Wire::Join(node) => Command::Join(joiner(node)?),
        Wire::Resume(resume) => Command::Resume(Resume {
            id: NodeId(resume.id),
            node: joiner(resume.node.ok_or_else(|| bad_field("node"))?)?,
        }),
        Wire::SetStatus(set) => Command::SetStatus(SetStatus {
            id: NodeId(set.id),
            status: status(set.status)?,
            incarnation: Incarnation(set.incarnation),
        }),
        Wire::Assign(assign) => Command::Assign(Assign {
            expected: Epoch(assign.expected_epoch),
            runs: decode_all(assign.runs, run)?,
        }),
        Wire::PrepareMoves(prepare) => Command::PrepareMoves(PrepareMoves {
            expected: Epoch(prepare.expected_epoch),
            runs: decode_all(prepare.runs, move_run)?,
        }),
        Wire::ActivateMoves(activate) => {
            Command::ActivateMoves(decode_all(activate.runs, activate_run)?)
        }
        Wire::AbortMoves(abort) => Command::AbortMoves(decode_all(abort.runs, abort_run)?),
        Wire::FailOver(fail_over) => Command::FailOver(FailOver {
            expected: Epoch(fail_over.expected_epoch),
            id: NodeId(fail_over.id),
            incarnation: Incarnation(fail_over.incarnation),
            runs: decode_all(fail_over.runs, run)?,
        }),
        Wire::SetGroups(set) => Command::SetGroups(set_groups(set)?),
        Wire::ResetGroup(reset) => Command::ResetGroup(group_ref(reset.group)?),
        Wire::RemoveMember(remove) => Command::RemoveMember(NodeId(remove.id)),
        Wire::SetPaused(set) => Command::SetPaused(set.is_paused),
        Wire::SetCopies(set) => Command::SetCopies(decode_all(set.runs, copies_run)?),
        Wire::Finalize(finalize) => Command::Finalize(Finalize {
            version,
            cluster_name: finalize.cluster_name.into(),
        }),
        Wire::SetVoting(set) => Command::SetVoting(SetVoting {
            id: NodeId(set.id),
            incarnation: Incarnation(set.incarnation),
            votes_last: set.votes_last,
        }),
        Wire::SetTiming(set) => Command::SetTiming(SetTiming {
            expected: Epoch(set.expected),
            lease_ms: set.lease_ms,
            down_ms: set.down_ms,
        }),
        Wire::LowerDown(lower) => Command::LowerDown(Epoch(lower.since)),
        Wire::SetConnections(set) => Command::SetConnections(set.most),
        Wire::ObserveDatabase(wire) => databases::observation(&wire),
        Wire::AcceptRestore(_) => Command::Database(DatabaseCommand::AcceptRestore),
        Wire::Follow(wire) => changes::command(wire)?.into(),
        Wire::Audited(wire) => audited(*wire)?,
        Wire::Identity(wire) => Command::Identity(identity::command(wire)?),
        Wire::UpdateFingerprint(wire) => changes::update(wire)?,
        Wire::LearnStatements(wire) => super::statements::update(wire)?,
        Wire::ReviseStatements(wire) => super::statements::revision(wire)?,
        Wire::StartStatements(wire) => super::statements::start(wire)?,
        Wire::ShareConnections(plan) => Command::ShareConnections(ShareConnections {
            expected: Epoch(plan.expected_epoch),
            shares: plan.shares.into_iter().map(share).collect(),
        }),
    })
}

fn group_ref(wire: Option<WireGroup>) -> Result<GroupRef, DecodeError> {
    Ok(match wire.ok_or_else(|| bad_field("group"))? {
        WireGroup::Name(name) => GroupRef::Name(name.into()),
        WireGroup::Id(id) => GroupRef::Id(GroupId(id)),
    })
}

/// Decodes a run's first partition and length. `apply` validates the range.
fn span(first: u32, count: u32) -> Result<(Partition, u16), DecodeError> {
    let first = u16::try_from(first).map_err(|_| bad_field("partition"))?;
    let count = u16::try_from(count).map_err(|_| bad_field("partition"))?;
    Ok((Partition(first), count))
}

fn run_to_wire(run: &Run) -> pb::Run {
    pb::Run {
        first: run.first.0.into(),
        count: run.count.into(),
        owner: optional_id_to_wire(run.owner),
        standby: optional_id_to_wire(run.standby),
        is_inheriting: run.is_inheriting,
    }
}

fn run(wire: pb::Run) -> Result<Run, DecodeError> {
    let (first, count) = span(wire.first, wire.count)?;
    Ok(Run {
        first,
        count,
        owner: optional_id(wire.owner),
        standby: optional_id(wire.standby),
        is_inheriting: wire.is_inheriting,
    })
}

fn move_run_to_wire(run: &MoveRun) -> pb::MoveRun {
    pb::MoveRun {
        first: run.first.0.into(),
        count: run.count.into(),
        to: run.to.0,
    }
}

fn move_run(wire: pb::MoveRun) -> Result<MoveRun, DecodeError> {
    let (first, count) = span(wire.first, wire.count)?;
    let to = NodeId(wire.to);
    Ok(MoveRun { first, count, to })
}

fn activate_run_to_wire(run: &ActivateRun) -> pb::ActivateRun {
    pb::ActivateRun {
        first: run.first.0.into(),
        count: run.count.into(),
        tenure: run.tenure.0,
        standby: optional_id_to_wire(run.standby),
    }
}

fn activate_run(wire: pb::ActivateRun) -> Result<ActivateRun, DecodeError> {
    let (first, count) = span(wire.first, wire.count)?;
    Ok(ActivateRun {
        first,
        count,
        tenure: Tenure(wire.tenure),
        standby: optional_id(wire.standby),
    })
}

fn abort_run_to_wire(run: &AbortRun) -> pb::AbortRun {
    pb::AbortRun {
        first: run.first.0.into(),
        count: run.count.into(),
        tenure: run.tenure.0,
    }
}

fn abort_run(wire: pb::AbortRun) -> Result<AbortRun, DecodeError> {
    let (first, count) = span(wire.first, wire.count)?;
    let tenure = Tenure(wire.tenure);
    Ok(AbortRun {
        first,
        count,
        tenure,
    })
}

fn copies_run_to_wire(run: &CopiesRun) -> pb::CopiesRun {
    pb::CopiesRun {
        first: run.first.0.into(),
        count: run.count.into(),
        since: run.since.0,
        are_kept: run.are_kept,
    }
}

fn copies_run(wire: pb::CopiesRun) -> Result<CopiesRun, DecodeError> {
    let (first, count) = span(wire.first, wire.count)?;
    Ok(CopiesRun {
        first,
        count,
        since: Epoch(wire.since),
        are_kept: wire.are_kept,
    })
}

fn shares_to_wire(plan: &ShareConnections) -> pb::ShareConnections {
    let shares = plan.shares.iter().map(|share| pb::NewShare {
        id: share.id.0,
        most: share.most,
        held: share.held,
    });
    pb::ShareConnections {
        expected_epoch: plan.expected.0,
        shares: shares.collect(),
    }
}

fn share(wire: pb::NewShare) -> NewShare {
    NewShare {
        id: NodeId(wire.id),
        most: wire.most,
        held: wire.held,
    }
}

fn set_groups_to_wire(set: &SetGroups) -> pb::SetGroups {
    let upserts = set.upserts.iter();
    pb::SetGroups {
        expected_revision: set.expected,
        upserts: upserts
            .map(|(name, definition)| spec_to_wire(name, definition))
            .collect(),
        removed: set.removed.iter().map(ToString::to_string).collect(),
        at_unix_ms: set.at_unix_ms,
        note: set.note.clone(),
    }
}

fn set_groups(wire: pb::SetGroups) -> Result<SetGroups, DecodeError> {
    Ok(SetGroups {
        expected: wire.expected_revision,
        upserts: decode_all(wire.upserts, definition)?,
        removed: wire.removed.into_iter().map(Into::into).collect(),
        at_unix_ms: wire.at_unix_ms,
        note: wire.note,
    })
}
