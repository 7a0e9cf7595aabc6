//! Makes barriers wait for a fingerprint check after a migration that the guard has announced. Pure.
//!
//! Logical replication reports no DDL. Without the announcement, a barrier could cover writes to a table that has just
//! left the publication.

use std::collections::{BTreeMap, BTreeSet};

use crate::changes::Lsn;
use crate::ids::GroupId;

/// Numbers the announced migrations of one term, in commit order.
#[derive(Debug, Default)]
pub(super) struct Migrations {
    /// The open transactions that have announced one.
    open: BTreeSet<u32>,
    committed: u64,
    /// The resume LSNs of those that new snapshots may not see yet, by number.
    invisible: BTreeMap<u64, Lsn>,
    /// The number up to which each group's rules are known to be valid.
    verified: BTreeMap<GroupId, u64>,
    /// The same once the running check has found a group unchanged.
    checking: BTreeMap<GroupId, u64>,
}

impl Migrations {
    /// The number of the last migration in the stream, or 0.
    pub(super) fn last(&self) -> u64 {
        self.committed
    }

    pub(super) fn announce(&mut self, xid: u32) {
        self.open.insert(xid);
    }

    pub(super) fn abort(&mut self, xid: u32) {
        self.open.remove(&xid);
    }

    /// Returns the transaction's number, if it is a migration.
    pub(super) fn commit(&mut self, xid: u32, resume_lsn: Lsn) -> Option<u64> {
        self.open.take(&xid)?;
        self.committed += 1;
        self.invisible.insert(self.committed, resume_lsn);
        Some(self.committed)
    }

    /// Records that a commit is visible.
    pub(super) fn release(&mut self, number: u64) {
        self.invisible.remove(&number);
    }

    /// The resume LSN of the oldest invisible migration, which a successor's first check could precede.
    pub(super) fn oldest_invisible(&self) -> Option<Lsn> {
        self.invisible.values().next().copied()
    }

    pub(super) fn check_started(&mut self, groups: impl Iterator<Item = GroupId>) {
        let oldest = self.invisible.keys().next();
        let visible = oldest.map_or(self.committed, |number| number - 1);
        if visible > 0 {
            self.checking = groups.map(|group| (group, visible)).collect();
        }
    }

    pub(super) fn check_finished(&mut self, unchanged: &[GroupId]) {
        let checked = std::mem::take(&mut self.checking).into_iter();
        self.verified
            .extend(checked.filter(|(group, _)| unchanged.contains(group)));
    }

    /// Discards the checks of a group, including a running one.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.verified.remove(&group);
        self.checking.remove(&group);
    }

    /// Whether the group's rules have been checked after all migrations up to `number`.
    pub(super) fn is_verified(&self, group: GroupId, number: u64) -> bool {
        self.verified.get(&group).copied().unwrap_or_default() >= number
    }
}
