//! Protobuf encoding of the database identity and its commands. Pure.

use super::error::{DecodeError, bad_field};
use super::pb;
use super::pb::identity_command::Command as Wire;
use crate::topology::commands::{AdoptIdentity, IdentityCommand, ReportIdentity};
use crate::topology::model::identity::{
    Continuity, DatabaseIdentity, Finding, IdentityState, Report, ServerRun,
};
use crate::topology::state::State;
use gcache_types::ids::{Incarnation, NodeId};

/// The exclusive limit of the decoded counters, so that they cannot overflow.
const MAX_COUNTER: u64 = 1 << 62;

pub(super) fn command_to_wire(command: &IdentityCommand) -> pb::IdentityCommand {
    let command = Some(match command {
        IdentityCommand::Report(report) => Wire::Report(pb::ReportIdentity {
            reporter: report.reporter.0,
            incarnation: report.incarnation.0,
            round: report.round,
            finding: report.finding.as_ref().map(finding_to_wire),
            resets_groups: report.resets_groups,
        }),
        IdentityCommand::Adopt(adoption) => Wire::Adopt(pb::AdoptIdentity {
            reporter: adoption.reporter.0,
            round: adoption.round,
            identity: Some(identity_to_wire(&adoption.identity)),
            resets_groups: adoption.resets_groups,
            at_unix_ms: adoption.at_unix_ms,
        }),
        IdentityCommand::Shutdown { reporter, known } => Wire::Shutdown(pb::ReportShutdown {
            reporter: reporter.0,
            known: *known,
        }),
    });
    pb::IdentityCommand { command }
}

pub(super) fn command(wire: pb::IdentityCommand) -> Result<IdentityCommand, DecodeError> {
    Ok(match wire.command.ok_or_else(invalid)? {
        Wire::Report(report) => IdentityCommand::Report(ReportIdentity {
            reporter: NodeId(report.reporter),
            incarnation: Incarnation(report.incarnation),
            round: report.round,
            finding: report.finding.map(finding).transpose()?,
            resets_groups: report.resets_groups,
        }),
        Wire::Adopt(adoption) => IdentityCommand::Adopt(AdoptIdentity {
            reporter: NodeId(adoption.reporter),
            round: adoption.round,
            identity: identity(adoption.identity.ok_or_else(invalid)?)?,
            resets_groups: adoption.resets_groups,
            at_unix_ms: adoption.at_unix_ms,
        }),
        Wire::Shutdown(shutdown) => IdentityCommand::Shutdown {
            reporter: NodeId(shutdown.reporter),
            known: shutdown.known,
        },
    })
}

/// Returns `None` for the default value, which preserves the encoding of earlier versions.
pub(super) fn to_wire(state: &IdentityState) -> Option<pb::IdentityState> {
    let report = |(node, report): (&NodeId, &Report)| pb::IdentityReport {
        node: node.0,
        incarnation: report.incarnation.0,
        finding: Some(finding_to_wire(&report.finding)),
    };
    (*state != IdentityState::default()).then(|| pb::IdentityState {
        adopted: state.adopted.as_ref().map(identity_to_wire),
        round: state.round,
        reports: state.reports.iter().map(report).collect(),
        shutdowns: state.shutdowns,
    })
}

pub(super) fn from_wire(wire: Option<pb::IdentityState>) -> Result<IdentityState, DecodeError> {
    let wire = wire.unwrap_or_default();
    let reports = wire.reports.into_iter().map(|report| {
        let stored = Report {
            incarnation: Incarnation(report.incarnation),
            finding: finding(report.finding.ok_or_else(invalid)?)?,
        };
        Ok((NodeId(report.node), stored))
    });
    Ok(IdentityState {
        adopted: wire.adopted.map(identity).transpose()?,
        round: wire.round,
        reports: reports.collect::<Result<_, DecodeError>>()?,
        shutdowns: wire.shutdowns,
    })
}

/// Checks the invariants of the identity's state.
pub(super) fn check(state: &State) -> Result<(), DecodeError> {
    let identity = &state.identity;
    let is_valid = identity.round.max(identity.shutdowns) < MAX_COUNTER
        && identity.reports.keys().all(|node| *node < state.next_node);
    is_valid.then_some(()).ok_or_else(invalid)
}

fn invalid() -> DecodeError {
    bad_field("a database identity")
}

fn identity_to_wire(identity: &DatabaseIdentity) -> pb::DatabaseIdentity {
    pb::DatabaseIdentity {
        system_id: identity.system_id,
        oid: identity.oid,
        name: identity.name.to_string(),
        schemas: identity.schemas.to_string(),
        server: identity.server.map(|server| pb::ServerRun {
            timeline: server.timeline,
            started_at_unix_us: server.started_at_unix_us,
        }),
    }
}

fn identity(wire: pb::DatabaseIdentity) -> Result<DatabaseIdentity, DecodeError> {
    let identity = DatabaseIdentity {
        system_id: wire.system_id,
        oid: wire.oid,
        name: wire.name.into(),
        schemas: wire.schemas.into(),
        server: wire.server.map(|server| ServerRun {
            timeline: server.timeline,
            started_at_unix_us: server.started_at_unix_us,
        }),
    };
    identity.is_valid().then_some(identity).ok_or_else(invalid)
}

fn finding_to_wire(finding: &Finding) -> pb::IdentityFinding {
    match finding {
        Finding::Abstains => pb::IdentityFinding::default(),
        Finding::Other(identity, continuity) => pb::IdentityFinding {
            other: Some(identity_to_wire(identity)),
            is_successor: *continuity != Continuity::Unknown,
            overlaps: *continuity == Continuity::Overlap,
        },
    }
}

fn finding(wire: pb::IdentityFinding) -> Result<Finding, DecodeError> {
    let continuity = match (wire.is_successor, wire.overlaps) {
        (false, _) => Continuity::Unknown,
        (true, false) => Continuity::Successor,
        (true, true) => Continuity::Overlap,
    };
    let other = wire.other.map(identity).transpose()?;
    Ok(other.map_or(Finding::Abstains, |other| Finding::Other(other, continuity)))
}

/// One command of each kind, for the golden file.
#[cfg(test)]
pub(super) fn example_commands() -> [(&'static str, IdentityCommand); 3] {
    let (reporter, identity) = (NodeId(2), DatabaseIdentity::example(1_700_000_000_000_000));
    let report = IdentityCommand::Report(ReportIdentity {
        reporter,
        incarnation: Incarnation(3),
        round: 4,
        finding: Some(Finding::Other(identity.clone(), Continuity::Overlap)),
        resets_groups: true,
    });
    let adopt = IdentityCommand::Adopt(AdoptIdentity {
        reporter,
        round: 4,
        identity,
        resets_groups: true,
        at_unix_ms: 1_700_000_000_000,
    });
    let shutdown = IdentityCommand::Shutdown { reporter, known: 5 };
    [
        ("report_identity", report),
        ("adopt_identity", adopt),
        ("report_shutdown", shutdown),
    ]
}
