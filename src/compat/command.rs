//! The released `Command` payloads, and the methods that take a `Command` in place of a [`LogCommand`].
//!
//! Every `Command` converts losslessly, so the rest of the crate may use the methods that are not deprecated.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::group::{GroupSpec, convert_named};
use crate::raft::event::Outcome;
use crate::raft::thread::Handle;
use crate::topology::commands::{AuditedCommand, LogCommand, SetDefinitions};
use crate::topology::model::follow::Follow;
use crate::topology::{Change, Command, DecodeError, Refusal, State};

/// The highest command version that `Command` can fully represent.
const RELEASED_VERSION: u32 = 13;

/// A new revision of the groups.
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(test, deprecated = "use the private successor")]
pub struct SetGroups {
    /// The expected current revision; 0 if there is none.
    pub expected: u64,
    /// Groups that are created or changed, by name.
    pub upserts: Vec<(Arc<str>, GroupSpec)>,
    /// Names of groups that are removed.
    pub removed: Vec<Arc<str>>,
    /// The proposer's Unix time in milliseconds. Informational only; never compared.
    pub at_unix_ms: u64,
    /// The operator's note.
    pub note: String,
}

/// An audit record and the command that it describes.
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(test, deprecated = "use the private successor")]
pub struct Audited {
    /// The caller's identity, at most [`MAX_WHO_BYTES`](crate::topology::model::audit_log::MAX_WHO_BYTES).
    pub who: Arc<str>,
    /// A description of the change, at most [`MAX_WHAT_BYTES`](crate::topology::model::audit_log::MAX_WHAT_BYTES).
    pub what: Arc<str>,
    /// The proposer's wall-clock time. Informational only; never compared.
    pub at_unix_ms: u64,
    /// The command to apply; `None` if separate commands make the change.
    pub command: Option<Box<Command>>,
}

impl From<&Command> for LogCommand {
    fn from(command: &Command) -> Self {
        command.clone().into()
    }
}

impl From<Command> for LogCommand {
    fn from(command: Command) -> Self {
        match command {
            Command::SetGroups(set) => Self::SetGroups(SetDefinitions {
                upserts: set
                    .upserts
                    .into_iter()
                    .map(|(name, spec)| (name, spec.to_log_definition()))
                    .collect(),
                expected: set.expected,
                removed: set.removed,
                at_unix_ms: set.at_unix_ms,
                note: set.note,
            }),
            Command::Audited(audited) => Self::Audited(AuditedCommand {
                command: audited.command.map(|inner| Box::new((*inner).into())),
                who: audited.who,
                what: audited.what,
                at_unix_ms: audited.at_unix_ms,
            }),
            other => Self::Cluster(other),
        }
    }
}

/// Converts `command` so that it encodes as in the released version, which omits a malformed packed `follow`.
///
/// The options are dropped only if the command version stays the same. Otherwise they are kept, so that the entry fails
/// to decode, as it does in the released version.
fn to_encodable(command: &Command) -> LogCommand {
    let original = LogCommand::from(command);
    let mut stripped = original.clone();
    let inner = match &mut stripped {
        LogCommand::Audited(audited) => audited.command.as_deref_mut(),
        other => Some(other),
    };
    if let Some(LogCommand::SetGroups(set)) = inner {
        for (_, definition) in &mut set.upserts {
            definition
                .follow
                .take_if(|follow| *follow == Follow::invalid());
        }
    }
    if stripped.version() == original.version() {
        stripped
    } else {
        original
    }
}

/// Converts to the released type. Like the released version, fails on a newer command or group option instead of
/// dropping it.
fn to_released(command: LogCommand) -> Result<Command, DecodeError> {
    let (found, known) = (command.version(), RELEASED_VERSION);
    match command {
        LogCommand::Cluster(command) => Ok(command),
        LogCommand::SetGroups(set) if found <= known => Ok(Command::SetGroups(SetGroups {
            upserts: convert_named(&set.upserts),
            expected: set.expected,
            removed: set.removed,
            at_unix_ms: set.at_unix_ms,
            note: set.note,
        })),
        LogCommand::Audited(audited) => Ok(Command::Audited(Audited {
            command: audited
                .command
                .map(|inner| to_released(*inner).map(Box::new))
                .transpose()?,
            who: audited.who,
            what: audited.what,
            at_unix_ms: audited.at_unix_ms,
        })),
        _ => Err(DecodeError::UnknownVersion { found, known }),
    }
}

impl Command {
    /// Encodes the command for a Raft log entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        to_encodable(self).encode()
    }

    /// Decodes a Raft log entry.
    ///
    /// # Errors
    /// Fails if the entry is malformed, or has a newer version than this type can represent.
    #[cfg_attr(test, deprecated = "use the private successor")]
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        to_released(LogCommand::decode(bytes)?)
    }
}

impl State {
    /// Applies `command` atomically, with the same result on every node.
    ///
    /// # Errors
    /// Returns the reason if the command is refused. The state is then unchanged.
    pub fn apply(&mut self, command: &Command) -> Result<Change, Refusal> {
        self.apply_entry(&command.into())
    }

    /// Checks that the cluster can use the version of `command`.
    ///
    /// # Errors
    /// Fails if a member does not support that version, or the version is not finalized.
    pub fn may_use(&self, command: &Command) -> Result<(), Refusal> {
        self.check_version(&command.into())
    }
}

impl Handle {
    /// Proposes `command`, and waits up to `timeout` for the outcome. Dropping the future does not cancel the proposal.
    pub async fn propose(&self, command: &Command, timeout: Duration) -> Outcome {
        self.propose_entry(&to_encodable(command), timeout).await
    }
}
