//! The replicated state of the change stream: its reader and the groups that it covers. Pure.

use std::collections::BTreeMap;

use super::follow::{Follow, ResetReason};
use gcache_types::ids::{Epoch, Generation, GroupId, Incarnation, NodeId};

/// The number of reset records retained per group.
pub(crate) const MAX_RESET_RECORDS: usize = 8;

/// The reader's connections to the primary: replication, probes and mapping queries.
pub const READER_CONNECTIONS: u32 = 3;

/// The spare's connections to the primary: one for its current slot copy and one for the next copy.
pub const SPARE_CONNECTIONS: u32 = 2;

/// The minimum `origin.connections` for one load connection per member plus the reader's and spare's connections. A
/// down reader keeps its share, so its successor needs a separate one.
pub fn connections_to_follow(members: usize) -> u32 {
    let failover = if members > 1 {
        SPARE_CONNECTIONS + READER_CONNECTIONS
    } else {
        0
    };
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    members.saturating_add(READER_CONNECTIONS + failover)
}

/// One incarnation of a member. A restart ends its assignment, because its temporary slot is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Assignee {
    /// The member.
    pub node: NodeId,
    /// The member's incarnation at the time of the assignment.
    pub incarnation: Incarnation,
}

/// The reader, the spare and the progress of each followed group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangesState {
    /// Increases whenever the reader changes, restarts or resigns; 0 before the first reader.
    pub term: u64,
    /// The member that decodes the WAL.
    pub reader: Option<Assignee>,
    /// The member that copies the reader's slot and succeeds it. Never the reader's node.
    pub spare: Option<Assignee>,
    /// One entry for each group with `follow`.
    pub groups: BTreeMap<GroupId, GroupProgress>,
}

/// The progress of a followed group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupProgress {
    /// The epoch that last changed the group's source, its `follow` list or the underlying database. A start for an
    /// earlier definition is refused.
    pub definition: Epoch,
    /// `None` until the reader starts the group, and again after its definition or the timeline changed.
    pub started: Option<Started>,
    /// Why `started` was cleared, unless the reader stopped the group. The next start records this as its reason.
    pub restart_reason: Option<ResetReason>,
    /// Entries from this generation up to the current one, exclusive, predate a gap in the stream and may be served as
    /// `behind`. Equal to the current generation if there are none.
    pub retained_from: Generation,
    /// The sequence number of the last command of this term for the group; 0 if there was none.
    pub sequence: u64,
    /// The latest resets by the reader, oldest first.
    pub resets: Vec<ResetRecord>,
}

/// The point from which a stream covers a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Started {
    /// Identifies this start in barriers, so that a reader with an old definition cannot cover a new one.
    pub id: u64,
    /// The term in which the slot, or the slot that it was copied from, was created.
    pub stream: u64,
    /// The term in which the group was started, or its fingerprint last updated.
    pub term: u64,
    /// The hash of the catalog rows that the group depends on.
    pub fingerprint: u64,
    /// PostgreSQL's system identifier.
    pub system_id: i64,
    /// The primary's timeline.
    pub timeline: u32,
    /// The primary's WAL position at the start.
    pub lsn: u64,
}

/// A record of a group reset issued by the reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResetRecord {
    /// The cause of the reset.
    pub reason: ResetReason,
    /// The reader's wall-clock time. Informational only; never compared.
    pub at_unix_ms: u64,
    /// Whether the earlier entries were retained.
    pub kept_entries: bool,
}

/// A followed group in a view. See [`GroupProgress`] for the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Following {
    /// The group's options.
    pub follow: Follow,
    /// The epoch of the group's definition.
    pub definition: Epoch,
    /// The position at which coverage starts.
    pub started: Option<Started>,
    /// The oldest generation whose entries are retained.
    pub retained_from: Generation,
}

impl ChangesState {
    /// Whether the reader's command with this term and sequence number, or a later one for the group, has been applied.
    #[must_use]
    pub fn has_applied(&self, term: u64, group: GroupId, sequence: u64) -> bool {
        let progress = self.groups.get(&group);
        self.term == term && progress.is_some_and(|progress| progress.sequence >= sequence)
    }

    /// The number of `node`'s primary connections that are reserved for its role and unavailable for loads.
    #[must_use]
    pub fn reserved_connections(&self, node: NodeId) -> u32 {
        let is_node = |role: Option<Assignee>| role.is_some_and(|role| role.node == node);
        if is_node(self.reader) {
            READER_CONNECTIONS
        } else if is_node(self.spare) {
            SPARE_CONNECTIONS
        } else {
            0
        }
    }
}
