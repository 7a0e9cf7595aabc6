//! The commands that assign the change reader and record its progress. Pure.

use std::sync::Arc;

use super::{Command, DatabaseCommand};
use crate::topology::model::changes::{Assignee, Started};
use crate::topology::model::follow::ResetReason;
use gcache_sql::Derivation;
use gcache_sql::learning::learner::Update;
use gcache_types::ids::{Epoch, GroupId, NodeId};

/// Records a schema change that cannot have affected the group's values, so that a successor continues the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpdateFingerprint {
    /// Identifies the reader and the group.
    pub header: ReaderHeader,
    /// The ID of the group's start. The command is refused for any other.
    pub start: u64,
    /// The schema fingerprint after the change.
    pub fingerprint: u64,
}

/// Starts a statement group together with the dependencies that the reader invalidates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartStatements {
    /// Must be a [`FollowCommand::StartFollowing`].
    pub start: FollowCommand,
    /// The dependencies and parameter types that the group starts with.
    pub derivation: Arc<Derivation>,
}

/// Admits and withdraws statements of a started group, and keeps its generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReviseStatements {
    /// Identifies the reader and the group.
    pub header: ReaderHeader,
    /// The ID of the group's start. The command is refused for any other.
    pub start: u64,
    /// The epoch of the definition that lists the statements. The command is refused for any other.
    pub definition: Epoch,
    /// The dependencies and parameter types after the revision.
    pub derivation: Arc<Derivation>,
}

/// Adds and removes learned statements. Revisions then admit and withdraw them, as after an edit of listed ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LearnStatements {
    /// Identifies the reader and the group.
    pub header: ReaderHeader,
    /// The epoch of the definition that allows the statements. The command is refused for any other.
    pub definition: Epoch,
    /// The statements to add and to remove.
    pub update: Update,
}

/// A change to the [`ChangesState`](crate::topology::model::changes::ChangesState). A command is refused unless its
/// term is the current term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowCommand {
    /// Assigns the reader and the spare. Proposed by the leader. Changing the reader starts a new term.
    SetReader {
        /// The term on which the assignment is based.
        expected_term: u64,
        /// The reader.
        reader: Option<Assignee>,
        /// The spare. Requires a reader on a different node.
        spare: Option<Assignee>,
    },
    /// Ends the reader's term. The spare becomes the next reader; without a spare, the same node does.
    Resign {
        /// The reader.
        node: NodeId,
        /// The reader's term.
        term: u64,
    },
    /// Increments the generation and marks the group as covered by the stream. Also records the timeline, so that nodes
    /// stop loading from older timelines. Refused if the timeline is below the highest known.
    StartFollowing {
        /// The reader and the group.
        header: ReaderHeader,
        /// The definition that the reader resolved. The command is refused if the definition has since changed.
        definition: Epoch,
        /// The position at which coverage starts. Its `term` must match the header's.
        started: Started,
        /// Retains the entries from before a gap. Ignored unless the group has `on_behind = "serve"`, and its previous
        /// start has the same system identifier, timeline and fingerprint and no higher WAL position.
        keep_entries: bool,
        /// The reason for the start.
        reason: ResetReason,
        /// The reader's wall-clock time. Informational only; never compared.
        at_unix_ms: u64,
    },
    /// Marks the group as no longer covered by the stream. Its entries are not invalidated.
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

/// Identifies a per-group command from the reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderHeader {
    /// The reader.
    pub node: NodeId,
    /// The reader's term.
    pub term: u64,
    /// The group.
    pub group: GroupId,
    /// The sequence number, increasing from 1 within a term. A command has no effect unless its number exceeds the
    /// group's last applied number, so retries are safe. The reader must have at most one command per group
    /// outstanding.
    pub sequence: u64,
}

impl From<FollowCommand> for Command {
    fn from(command: FollowCommand) -> Self {
        Self::Database(DatabaseCommand::Follow(command))
    }
}

impl FollowCommand {
    /// Returns the header of a per-group command; `None` for other commands.
    #[must_use]
    pub fn header(&self) -> Option<ReaderHeader> {
        match self {
            Self::SetReader { .. } | Self::Resign { .. } => None,
            Self::StartFollowing { header, .. }
            | Self::StopFollowing { header }
            | Self::ResetFollowed { header, .. } => Some(*header),
        }
    }

    /// The reader that proposes the command; `None` if the leader proposes it.
    #[must_use]
    pub fn proposer(&self) -> Option<NodeId> {
        match self {
            Self::Resign { node, .. } => Some(*node),
            _ => self.header().map(|header| header.node),
        }
    }
}
