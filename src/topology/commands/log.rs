//! The content of a Raft log entry. New commands go here, because the released [`Command`] is frozen. Pure.

use std::sync::Arc;

use super::Command;
use super::follow::{LearnStatements, ReviseStatements, StartStatements, UpdateFingerprint};
use super::group_version::required_version;
use super::identity::IdentityCommand;
use crate::statements::comparison::COMPARISON_VERSION;
use crate::statements::learning::{LEARNING_VERSION, LONG_SQL_VERSION, MAX_SHORT_SQL_BYTES};
use crate::statements::{ADMISSION_VERSION, STATEMENTS_VERSION, TEXT_LISTS_VERSION};
use crate::topology::model::audit_log::AUDIT_VERSION;
use crate::topology::model::changes::FINGERPRINT_UPDATE_VERSION;
use crate::topology::model::group::GroupDefinition;
use crate::topology::model::identity::IDENTITY_VERSION;

/// A change to the replicated state.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LogCommand {
    /// A released command. Construct it with `From`, which maps `SetGroups` and `Audited` to the variants below.
    Cluster(Command),
    /// Creates, changes and removes groups, as one revision.
    SetGroups(SetDefinitions),
    /// Applies a command, and records who requested it.
    Audited(AuditedCommand),
    /// Reports or adopts a database identity.
    Identity(IdentityCommand),
    /// Changes a followed group's fingerprint without a reset.
    UpdateFingerprint(UpdateFingerprint),
    /// Starts following a statement group.
    StartStatements(StartStatements),
    /// Changes which of its statements are cached.
    ReviseStatements(ReviseStatements),
    /// Changes which statements it has learned.
    LearnStatements(LearnStatements),
}

/// A new revision of the groups.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SetDefinitions {
    /// The expected current revision; 0 if there is none.
    pub(crate) expected: u64,
    /// Groups that are created or changed, by name.
    pub(crate) upserts: Vec<(Arc<str>, GroupDefinition)>,
    /// Names of groups that are removed.
    pub(crate) removed: Vec<Arc<str>>,
    /// The proposer's Unix time in milliseconds. Informational only; never compared.
    pub(crate) at_unix_ms: u64,
    /// The operator's note.
    pub(crate) note: String,
}

/// An audit record and the command that it describes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AuditedCommand {
    /// The caller's identity, at most [`MAX_WHO_BYTES`](crate::topology::model::audit_log::MAX_WHO_BYTES).
    pub(crate) who: Arc<str>,
    /// A description of the change, at most [`MAX_WHAT_BYTES`](crate::topology::model::audit_log::MAX_WHAT_BYTES).
    pub(crate) what: Arc<str>,
    /// The proposer's wall-clock time. Informational only; never compared.
    pub(crate) at_unix_ms: u64,
    /// The command to apply; `None` if separate commands make the change.
    pub(crate) command: Option<Box<LogCommand>>,
}

impl LogCommand {
    /// The lowest [`COMMAND_VERSION`](super::COMMAND_VERSION) that can apply this command.
    pub(crate) fn version(&self) -> u32 {
        match self {
            Self::Cluster(command) => command.version(),
            Self::SetGroups(set) => set
                .upserts
                .iter()
                .map(|(_, definition)| required_version(definition))
                .max()
                .unwrap_or(1),
            Self::Audited(audited) => audited
                .command
                .as_deref()
                .map_or(1, Self::version)
                .max(AUDIT_VERSION),
            Self::Identity(_) => IDENTITY_VERSION,
            Self::UpdateFingerprint(_) => FINGERPRINT_UPDATE_VERSION,
            Self::LearnStatements(learn)
                if learn
                    .update
                    .added
                    .iter()
                    .any(|(_, sql)| sql.len() > MAX_SHORT_SQL_BYTES) =>
            {
                LONG_SQL_VERSION
            }
            Self::LearnStatements(_) => LEARNING_VERSION,
            Self::StartStatements(StartStatements { derivation, .. })
            | Self::ReviseStatements(ReviseStatements { derivation, .. })
                if derivation.has_text_lists() =>
            {
                TEXT_LISTS_VERSION
            }
            Self::ReviseStatements(_) => ADMISSION_VERSION,
            Self::StartStatements(start) if start.derivation.admissions.is_some() => {
                ADMISSION_VERSION
            }
            Self::StartStatements(start) if start.derivation.comparison.is_some() => {
                COMPARISON_VERSION
            }
            Self::StartStatements(_) => STATEMENTS_VERSION,
        }
    }
}
