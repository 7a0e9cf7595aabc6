//! Replaces work with resets when it exceeds the memory limit, or delays the stream. Pure.
//!
//! Each pass over a group's keys frees at least half of them, so its cost per key is constant.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Reader;
use super::groups::Reset;
use super::pending_work::{DependencySizes, DependencyTables, Input, Key};
use crate::changes::Lsn;
use crate::topology::model::follow::ResetReason;
use gcache_types::ids::{GroupId, Millis};

/// Maximum number of commits that wait for a probe. Above it, the reader stops reading the stream.
const MAX_INVISIBLE_COMMITS: usize = 16_384;

/// How long version keys may delay the stream, and with it the barriers of all other tables.
pub(super) const MAX_LAG_MS: u64 = 400;

/// A lag with fewer bytes of version keys has another cause. This exceeds the limit of one transaction's short keys.
const MIN_BACKLOG_BYTES: usize = 14 << 20;

/// The version keys that the stream has delivered on its way to the position of a probe.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    end: Lsn,
    since: Millis,
    groups: BTreeMap<GroupId, DependencySizes>,
}

impl Backlog {
    /// Begins another measurement, unless the stream is still short of the last one's end.
    pub(super) fn probed(&mut self, end: Lsn, received: Lsn, now: Millis) {
        if received >= self.end {
            (self.end, self.since) = (end, now);
            self.groups.clear();
        }
    }

    /// Counts a visible key.
    pub(super) fn add(&mut self, key: &Key, received: Lsn) {
        if received < self.end {
            self.groups.entry(key.group).or_default().add(key);
        }
    }

    pub(super) fn remove_group(&mut self, group: GroupId) {
        self.groups.remove(&group);
    }
}

impl Reader {
    /// Lets an overload reset the dependencies of one table together.
    pub fn set_tables(&mut self, group: GroupId, tables: DependencyTables) {
        if let Some(group) = self.groups.get_mut(group) {
            group.tables = tables;
        }
    }

    /// Whether a lag has reset dependencies of the group since the last call. Admitting their statements again at once
    /// would only repeat that.
    pub fn take_overload(&mut self, group: GroupId) -> bool {
        self.groups
            .get_mut(group)
            .is_some_and(|it| std::mem::take(&mut it.is_overloaded))
    }

    /// Resets the dependencies whose keys delay the stream. Their withdrawal also ends the extraction of their keys.
    pub(super) fn limit_lag(&mut self, now: Millis) {
        let (backlog, received) = (&mut self.backlog, self.wal.received);
        if received >= backlog.end || now.since(backlog.since) < MAX_LAG_MS {
            return;
        }
        let overloaded = backlog
            .groups
            .extract_if(.., |_, it| it.bytes() >= MIN_BACKLOG_BYTES);
        for (group, sizes) in overloaded.collect::<Vec<_>>() {
            let Some(state) = self.groups.get_mut(group) else {
                continue;
            };
            (state.is_overloaded, self.backlog.since) = (true, now);
            let prefixes = sizes.largest(Some(&state.tables));
            let oldest = self.discard_versions(group, &prefixes);
            self.withdraw(group, prefixes, oldest.unwrap_or(received));
        }
        self.limit_memory();
    }

    /// Replaces the largest unit of work with a reset until memory use is within the limit. A unit is one group's work
    /// either in a single open transaction, which may still abort, or in all committed transactions.
    pub(super) fn limit_memory(&mut self) {
        while self.pending_bytes() > self.settings.max_pending {
            let (bytes, group) = self.pending_work.largest_group().unwrap_or_default();
            if self.transactions.overflow_open(bytes) || self.reset_largest_dependencies(group) {
                continue;
            }
            (self.transactions).overflow_invisible(group, &mut self.pending_work);
            let inputs = self.discard_inputs(group);
            let keys = self
                .delivery
                .discard(|it| it.group == group, &mut self.pending_work);
            if let Some(resume_lsn) = inputs.into_iter().chain(keys).min() {
                let reason = ResetReason::Overflow;
                self.reset(group, Reset { resume_lsn, reason });
            }
        }
    }

    /// Replaces the committed keys of a statement group's largest dependencies. Returns whether it had any.
    fn reset_largest_dependencies(&mut self, group: GroupId) -> bool {
        let keys = self
            .delivery
            .keys()
            .chain(self.transactions.invisible_keys());
        let tables = self.groups.get(group).map(|it| &it.tables);
        let prefixes = DependencySizes::of(keys.filter(|key| key.group == group)).largest(tables);
        if prefixes.is_empty() {
            return false;
        }
        self.transactions
            .reset_invisible(group, &prefixes, &mut self.pending_work);
        if let Some(resume_lsn) = self.discard_versions(group, &prefixes) {
            self.withdraw(group, prefixes, resume_lsn);
        }
        true
    }

    /// Drops the visible keys of these dependencies. Returns their lowest resume LSN.
    fn discard_versions(&mut self, group: GroupId, prefixes: &BTreeSet<Bytes>) -> Option<Lsn> {
        let is_dropped = |key: &Key| key.group == group && key.is_version_of(prefixes);
        self.delivery.discard(is_dropped, &mut self.pending_work)
    }

    fn withdraw(&mut self, group: GroupId, prefixes: BTreeSet<Bytes>, resume_lsn: Lsn) {
        for prefix in prefixes {
            let input = Input::dependency_reset(resume_lsn, group, prefix);
            self.pending_work.add_input(&input);
            self.withdrawals.push(input);
        }
    }

    /// Whether the driver should stop reading the stream, as of the last poll. This backpressure leaves the backlog in
    /// the WAL while the nodes catch up, instead of causing a reset.
    #[must_use]
    pub fn is_congested(&self, now: Millis) -> bool {
        self.transactions.invisible_count() > MAX_INVISIBLE_COMMITS
            || self.is_half_full() && self.transactions.awaits_first_probes()
            || self.congested_until().is_some_and(|until| now < until)
    }

    /// Whether a further commit would only wait for a probe that is not due yet, as of the last poll.
    pub fn is_waiting_to_probe(&self) -> bool {
        !self.is_probing
            && self.transactions.invisible_count() > 0
            && self.barriers.horizon() == Lsn(0)
    }

    pub(super) fn congested_until(&self) -> Option<Millis> {
        self.is_half_full()
            .then(|| self.delivery.busy_until())
            .flatten()
    }

    fn is_half_full(&self) -> bool {
        self.pending_bytes() > self.settings.max_pending / 2
    }
}
