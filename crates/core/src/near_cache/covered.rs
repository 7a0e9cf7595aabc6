//! The WAL positions up to which a frontend has applied a stream's recalls, which let it serve reads with a token. Pure.
//!
//! An owner acknowledges an invalidation only after it has queued the recall. So the recalls of all commits up to a
//! barrier precede an announcement of that barrier on the same stream.

use std::collections::BTreeMap;

use crate::changes::Position;
use gcache_types::ids::{Epoch, GroupId};

/// A position in one group's stream of changes, as of a view. The default covers no token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Covered {
    /// The epoch of the announcement.
    pub epoch: Epoch,
    /// The WAL position that is covered.
    pub position: Position,
}

impl Covered {
    /// Whether it satisfies a read with the view and token of `read`. A position from an older view does not, because
    /// the group may since have restarted on a rewound WAL, or gained statements that its reader did not know.
    #[inline]
    pub fn includes(self, read: Self) -> bool {
        self.epoch >= read.epoch && self.position.includes(read.position)
    }
}

/// The positions that a node announces on one stream. Each message must also carry all recalls queued before it.
#[derive(Debug, Default)]
pub struct Announcements {
    latest: BTreeMap<GroupId, Covered>,
    unsent: BTreeMap<GroupId, Covered>,
}

impl Announcements {
    /// Queues the position of a barrier without pending partitions, and returns whether it is new.
    ///
    /// `recalled_for` is the epoch of the last view whose recall the stream has queued. In another view, a barrier can
    /// rest on a reset or on a new owner that the stream knows nothing of.
    pub fn offer(&mut self, group: GroupId, covered: Covered, recalled_for: Epoch) -> bool {
        let is_known = (self.latest.get(&group)).is_some_and(|it| it.includes(covered));
        if is_known || covered.epoch != recalled_for {
            return false;
        }
        self.latest.insert(group, covered);
        self.unsent.insert(group, covered);
        true
    }

    /// Allows the same positions to be announced again, because a frontend can discard its entries unnoticed.
    pub fn forget_sent(&mut self) {
        self.latest.clear();
    }

    /// Whether a position is waiting to be announced.
    pub fn is_due(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Removes the positions for the next message, without those that a view's recall has overtaken.
    pub fn take(&mut self, recalled_for: Epoch) -> Vec<(GroupId, Covered)> {
        let unsent = std::mem::take(&mut self.unsent).into_iter();
        unsent.filter(|(_, it)| it.epoch == recalled_for).collect()
    }
}
