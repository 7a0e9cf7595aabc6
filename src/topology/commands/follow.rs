//! The commands that assign the change reader and record its progress. Pure.

// A cycle with the parent module, whose `Command` wraps these.
use super::{Command, DatabaseCommand, LogCommand};
use crate::ids::{Epoch, GroupId, NodeId};
use crate::topology::model::changes::{Assignee, Started};
use crate::topology::model::follow::ResetReason;

/// A change to the [`ChangesState`](crate::topology::model::changes::ChangesState). Each is refused in another term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowCommand {
    /// The leader assigns the roles. A different reader begins a new term.
    SetReader {
        /// The term that the decision was made in.
        expected_term: u64,
        /// The reader.
        reader: Option<Assignee>,
        /// The spare. Requires a reader on a different node.
        spare: Option<Assignee>,
    },
    /// The reader ends its term. The spare, or else the same node, is the reader of the next one.
    Resign {
        /// The reader.
        node: NodeId,
        /// The reader's term.
        term: u64,
    },
    /// Raises the generation and marks the group as covered by the stream. Also records the timeline, so that nodes
    /// stop loading from older ones. Refused on a timeline below the highest known.
    StartFollowing {
        /// The reader and the group.
        header: ReaderHeader,
        /// The definition that the reader resolved. The command is refused if the definition has since changed.
        definition: Epoch,
        /// The position at which coverage starts. Its `term` must match the header's.
        started: Started,
        /// Retains the entries from before a gap. Ignored unless the group has `on_behind = "serve"` and is started
        /// with the same system identifier, timeline and fingerprint, at no higher position.
        keep_entries: bool,
        /// The reason for the start.
        reason: ResetReason,
        /// The reader's wall-clock time. Informational only; never compared.
        at_unix_ms: u64,
    },
    /// Marks the group as no longer covered. Its entries stay.
    StopFollowing {
        /// The reader and the group.
        header: ReaderHeader,
    },
    /// Invalidates every entry of the group.
    ResetFollowed {
        /// The reader and the group.
        header: ReaderHeader,
        /// The reason for the reset.
        reason: ResetReason,
        /// The reader's wall-clock time. Informational only; never compared.
        at_unix_ms: u64,
    },
}

/// Identifies a command of the reader for one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderHeader {
    /// The reader.
    pub node: NodeId,
    /// The reader's term.
    pub term: u64,
    /// The group.
    pub group: GroupId,
    /// Increases from 1 within a term. A command that is not above the group's last one has no effect, so it is safe
    /// to retry. The reader must have at most one command per group outstanding.
    pub sequence: u64,
}

impl From<FollowCommand> for Command {
    fn from(command: FollowCommand) -> Self {
        Self::Database(DatabaseCommand::Follow(command))
    }
}

impl FollowCommand {
    /// The header of a command for one group.
    #[must_use]
    pub fn header(&self) -> Option<ReaderHeader> {
        match self {
            Self::SetReader { .. } | Self::Resign { .. } => None,
            Self::StartFollowing { header, .. }
            | Self::StopFollowing { header }
            | Self::ResetFollowed { header, .. } => Some(*header),
        }
    }

    /// The reader that proposes the command; `None` for the leader's.
    #[must_use]
    pub fn proposer(&self) -> Option<NodeId> {
        match self {
            Self::Resign { node, .. } => Some(*node),
            _ => self.header().map(|header| header.node),
        }
    }
}

impl From<FollowCommand> for LogCommand {
    fn from(command: FollowCommand) -> Self {
        Self::Cluster(command.into())
    }
}
