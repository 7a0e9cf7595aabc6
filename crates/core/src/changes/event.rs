//! The events that the decoder extracts from the replication stream. Pure.

use bytes::Bytes;

use super::Lsn;
use crate::topology::model::follow::ResetReason;
use gcache_types::ids::GroupId;

/// The work that a changed row requires once its transaction is visible.
///
/// The bytes can be retained for a long time and only their length counts toward the memory limit, so they must not be
/// slices of a larger buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// Invalidate a key.
    Key {
        /// The key's group.
        group: GroupId,
        /// The key, in canonical form.
        key: Bytes,
    },
    /// Run a mapping query, and invalidate the keys that it returns.
    Map {
        /// The query's group.
        group: GroupId,
        /// The index of the query among the group's mappings.
        mapping: u16,
        /// The column value to pass.
        input: Bytes,
    },
    /// Reset a group.
    Reset {
        /// The group.
        group: GroupId,
        /// The cause.
        reason: ResetReason,
    },
}

/// An event of the replication stream. Each `xid` identifies a top-level transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A change by a transaction that may still abort.
    Change {
        /// The transaction.
        xid: u32,
        /// The resulting work.
        work: Work,
    },
    /// A commit, which other sessions may not see yet.
    Commit {
        /// The transaction.
        xid: u32,
        /// The end of its commit record.
        end: Lsn,
    },
    /// The abort of a top-level transaction. Subtransaction aborts are not reported.
    Abort {
        /// The transaction.
        xid: u32,
    },
    /// The server has sent every commit that ends at or before `position`.
    Keepalive {
        /// The WAL position in the keepalive message. Positions in data messages give no such guarantee.
        position: Lsn,
    },
}

impl Work {
    /// The group that the work is for.
    #[must_use]
    pub fn group(&self) -> GroupId {
        match self {
            Self::Key { group, .. } | Self::Map { group, .. } | Self::Reset { group, .. } => *group,
        }
    }
}
