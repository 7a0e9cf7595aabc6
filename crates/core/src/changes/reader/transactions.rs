//! Holds a transaction's work until its commit is visible to new snapshots. Pure.
//!
//! Logical decoding can deliver a commit before other backends see it. Invalidating earlier would let a concurrent miss
//! cache the old row again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::pending_work::{DependencySizes, Input, Key, PendingWork, cost};
use crate::changes::{Lsn, Snapshot, Work};
use crate::topology::model::follow::ResetReason;
use gcache_types::entry_key::dependency_prefix;
use gcache_types::ids::{GroupId, Millis};

/// The number of probes without delay while a commit is invisible. The delay then grows by 1 ms per probe.
const IMMEDIATE_PROBES: u64 = 3;

/// The longest pause between probes for an invisible commit, as during a wait for a synchronous standby.
const MAX_PROBE_DELAY_MS: u64 = 50;

/// The average time between probes under steady writes, unless a barrier waits.
pub(super) const SHARED_PROBE_INTERVAL_MS: u64 = 40;

/// The number of probes that may run without that interval after a pause.
pub(super) const PROBE_BURST: u64 = 8;

/// The most version keys of one transaction. Delivering more would delay the barriers of all other statements.
const MAX_VERSION_KEYS: usize = 65_536;

/// One transaction's work for one group. A reset replaces all other work.
#[derive(Debug)]
pub(super) struct ChangeSet {
    pub(super) group: GroupId,
    pub(super) keys: Vec<Key>,
    pub(super) inputs: Vec<Input>,
    pub(super) reset: Option<ResetReason>,
    /// The prefixes of the dependencies that `inputs` resets.
    reset_prefixes: BTreeSet<Bytes>,
    bytes: usize,
}

/// A committed transaction, whose work is tracked in [`PendingWork`].
#[derive(Debug)]
pub(super) struct CommittedTransaction {
    xid: u32,
    /// Later commits whose keys its resets replace. They must be visible too.
    merged_xids: Vec<u32>,
    pub(super) resume_lsn: Lsn,
    pub(super) change_sets: Vec<ChangeSet>,
    /// Its number among the announced migrations.
    pub(super) migration: Option<u64>,
}

/// The transactions that are open, or committed and not yet known to be visible.
///
/// A transaction still open or invisible after a probe holds a PostgreSQL backend, so the number of such transactions
/// does not grow with the backlog.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    open: BTreeMap<u32, Vec<ChangeSet>>,
    open_bytes: usize,
    invisible: Vec<CommittedTransaction>,
    /// The last probe's snapshot. If replication lags, newly decoded commits are already visible in it.
    snapshot: Option<Snapshot>,
    /// Number of probes completed since the last invisible commit.
    probes: u64,
    next_probe_at: Millis,
    /// When the whole burst of probes is available again.
    burst_refilled_at: Millis,
}

impl ChangeSet {
    fn new(group: GroupId) -> Self {
        Self {
            group,
            keys: Vec::new(),
            inputs: Vec::new(),
            reset: None,
            reset_prefixes: BTreeSet::new(),
            bytes: 0,
        }
    }

    /// Replaces the work with a reset.
    fn replace_with_reset(&mut self, reason: ResetReason) {
        *self = Self {
            reset: Some(reason),
            ..Self::new(self.group)
        };
    }

    /// Removes repeated keys and inputs.
    fn deduplicate(&mut self) {
        let (keys, inputs) = (&mut self.keys, &mut self.inputs);
        keys.sort_unstable_by(|a, b| (a.partition, &a.bytes).cmp(&(b.partition, &b.bytes)));
        keys.dedup_by(|a, b| a.bytes == b.bytes);
        keys.shrink_to_fit();
        inputs.sort_unstable_by(|a, b| (a.mapping, &a.bytes).cmp(&(b.mapping, &b.bytes)));
        inputs.dedup_by(|a, b| (a.mapping, &a.bytes) == (b.mapping, &b.bytes));
        inputs.shrink_to_fit();
        let items = keys.iter().map(|key| &key.bytes);
        let items = items.chain(inputs.iter().map(|input| &input.bytes));
        self.bytes = items.map(|item| cost(item)).sum();
    }

    /// Removes and returns the keys of these dependencies.
    fn take_versions(&mut self, prefixes: &BTreeSet<Bytes>) -> Vec<Key> {
        let keys: Vec<Key> = self
            .keys
            .extract_if(.., |key| key.is_version_of(prefixes))
            .collect();
        self.keys.shrink_to_fit();
        self.bytes -= keys.iter().map(|key| cost(&key.bytes)).sum::<usize>();
        keys
    }

    fn reset_dependency(&mut self, resume_lsn: Lsn, prefix: Bytes) {
        if self.reset_prefixes.insert(prefix.clone()) {
            self.bytes += cost(&prefix);
            self.inputs
                .push(Input::dependency_reset(resume_lsn, self.group, prefix));
        }
    }

    /// Deduplicates the work, or else resets its largest dependencies or the group. Returns the number of bytes freed.
    fn shrink(&mut self) -> usize {
        let before = self.bytes;
        self.deduplicate();
        // A smaller gain would mean sorting the keys again after a few more rows.
        while 5 * self.bytes > 4 * before {
            let prefixes = DependencySizes::of(self.keys.iter()).largest(None);
            if self.take_versions(&prefixes).is_empty() {
                self.replace_with_reset(ResetReason::Overflow);
            }
            for prefix in prefixes {
                self.reset_dependency(Lsn::default(), prefix);
            }
        }
        before - self.bytes
    }

    fn finish_keys_and_inputs(&self, pending_work: &mut PendingWork) {
        self.keys
            .iter()
            .for_each(|key| pending_work.finish_key(key));
        self.inputs
            .iter()
            .for_each(|input| pending_work.finish_input(input));
    }
}

impl Transactions {
    pub(super) fn change(&mut self, xid: u32, work: Work) {
        let (change_sets, group) = (self.open.entry(xid).or_default(), work.group());
        let index = change_sets
            .iter()
            .position(|change_set| change_set.group == group);
        let index = index.unwrap_or_else(|| {
            change_sets.push(ChangeSet::new(group));
            change_sets.len() - 1
        });
        let change_set = &mut change_sets[index];
        if change_set.reset.is_some() {
            return;
        }
        // The resume LSN is assigned at commit.
        let (resume_lsn, previous_bytes) = (Lsn::default(), change_set.bytes);
        match work {
            Work::Key { key, .. } => {
                let prefix = dependency_prefix(&key);
                if prefix.is_some_and(|prefix| change_set.reset_prefixes.contains(prefix)) {
                    return;
                }
                let is_bulk = prefix.is_some() && change_set.keys.len() >= MAX_VERSION_KEYS;
                change_set.bytes += cost(&key);
                change_set.keys.push(Key::new(resume_lsn, group, key));
                if is_bulk {
                    change_set.shrink();
                }
            }
            Work::Map { input, .. } if dependency_prefix(&input).is_some() => {
                change_set.reset_dependency(resume_lsn, input);
            }
            Work::Map { mapping, input, .. } => {
                change_set.bytes += cost(&input);
                change_set.inputs.push(Input {
                    resume_lsn,
                    group,
                    mapping,
                    bytes: input,
                });
            }
            Work::Reset { reason, .. } => change_set.replace_with_reset(reason),
        }
        self.open_bytes = self.open_bytes + change_set.bytes - previous_bytes;
    }

    fn close(&mut self, xid: u32) -> Vec<ChangeSet> {
        let change_sets = self.open.remove(&xid).unwrap_or_default();
        self.open_bytes -= change_sets
            .iter()
            .map(|change_set| change_set.bytes)
            .sum::<usize>();
        change_sets
    }

    pub(super) fn abort(&mut self, xid: u32) {
        self.close(xid);
    }

    /// Records the transaction's work as pending. Returns the transaction if it is known to be visible.
    pub(super) fn commit(
        &mut self,
        xid: u32,
        resume_lsn: Lsn,
        migration: Option<u64>,
        pending_work: &mut PendingWork,
    ) -> Option<CommittedTransaction> {
        let mut change_sets = self.close(xid);
        if change_sets.is_empty() && migration.is_none() {
            return None;
        }
        for change_set in &mut change_sets {
            for key in &mut change_set.keys {
                key.resume_lsn = resume_lsn;
                pending_work.add_key(key);
            }
            for input in &mut change_set.inputs {
                input.resume_lsn = resume_lsn;
                pending_work.add_input(input);
            }
            if change_set.reset.is_some() {
                pending_work.add_reset(change_set.group, resume_lsn);
            }
        }
        let committed = CommittedTransaction {
            xid,
            merged_xids: Vec::new(),
            resume_lsn,
            change_sets,
            migration,
        };
        if self
            .snapshot
            .as_ref()
            .is_some_and(|snapshot| snapshot.is_visible(xid))
        {
            return Some(committed);
        }
        self.invisible.push(committed);
        (self.probes, self.next_probe_at) = (0, Millis(0));
        None
    }

    /// Whether no transaction has finished between the last probe and `snapshot`.
    pub(super) fn is_unchanged(&self, snapshot: &Snapshot) -> bool {
        self.snapshot.as_ref() == Some(snapshot)
    }

    /// Removes the transactions visible in `snapshot`, in commit order.
    pub(super) fn take_visible(
        &mut self,
        snapshot: Snapshot,
        now: Millis,
    ) -> Vec<CommittedTransaction> {
        let is_visible = |committed: &mut CommittedTransaction| {
            snapshot.is_visible(committed.xid)
                && committed
                    .merged_xids
                    .iter()
                    .all(|it| snapshot.is_visible(*it))
        };
        let visible = self.invisible.extract_if(.., is_visible).collect();
        self.snapshot = Some(snapshot);
        self.probes += 1;
        let delay_ms = (self.probes + 1).saturating_sub(IMMEDIATE_PROBES);
        self.next_probe_at = now.plus(delay_ms.min(MAX_PROBE_DELAY_MS));
        visible
    }

    /// When the next probe is due, if a commit waits for one. The rate limit does not delay a commit that a barrier up
    /// to `horizon` waits for.
    pub(super) fn next_probe_at(&self, horizon: Lsn) -> Option<Millis> {
        if self.invisible.first()?.resume_lsn < horizon {
            return Some(self.next_probe_at);
        }
        let burst_ms = (PROBE_BURST - 1) * SHARED_PROBE_INTERVAL_MS;
        let allowed_at = Millis(self.burst_refilled_at.0.saturating_sub(burst_ms));
        Some(self.next_probe_at.max(allowed_at))
    }

    /// Counts a probe against the rate limit, if it serves a commit.
    pub(super) fn probe_started(&mut self, now: Millis) {
        if !self.invisible.is_empty() {
            let refilled_at = self
                .burst_refilled_at
                .max(now)
                .plus(SHARED_PROBE_INTERVAL_MS);
            self.burst_refilled_at =
                refilled_at.min(now.plus(PROBE_BURST * SHARED_PROBE_INTERVAL_MS));
        }
    }

    /// Whether a commit is invisible only because it is new. One that outlasts some probes may wait for a standby.
    pub(super) fn awaits_first_probes(&self) -> bool {
        !self.invisible.is_empty() && self.probes < IMMEDIATE_PROBES
    }

    pub(super) fn invisible_count(&self) -> usize {
        self.invisible.len()
    }

    pub(super) fn open_bytes(&self) -> usize {
        self.open_bytes
    }

    /// Shrinks the largest per-group change set of any open transaction, if its size exceeds `bytes`.
    pub(super) fn overflow_open(&mut self, bytes: usize) -> bool {
        let change_sets = self.open.values_mut().flatten();
        let largest = change_sets.max_by_key(|change_set| change_set.bytes);
        let Some(change_set) = largest.filter(|change_set| change_set.bytes > bytes) else {
            return false;
        };
        self.open_bytes -= change_set.shrink();
        true
    }

    pub(super) fn invisible_keys(&self) -> impl Iterator<Item = &Key> {
        let change_sets = self.invisible.iter().flat_map(|it| &it.change_sets);
        change_sets.flat_map(|it| &it.keys)
    }

    /// Replaces the keys of these dependencies in invisible commits by resets. The commits share them, because a reset
    /// in each small commit would be as large as its keys.
    pub(super) fn reset_invisible(
        &mut self,
        group: GroupId,
        prefixes: &BTreeSet<Bytes>,
        pending_work: &mut PendingWork,
    ) {
        let mut affected = Vec::new();
        for (index, committed) in self.invisible.iter_mut().enumerate() {
            for change_set in committed
                .change_sets
                .iter_mut()
                .filter(|it| it.group == group)
            {
                let keys = change_set.take_versions(prefixes);
                keys.iter().for_each(|key| pending_work.finish_key(key));
                affected.extend((!keys.is_empty()).then_some(index));
            }
        }
        let [first, ref later @ ..] = affected[..] else {
            return;
        };
        let CommittedTransaction {
            xid, resume_lsn, ..
        } = self.invisible[first];
        let mut resets = ChangeSet::new(group);
        for prefix in prefixes {
            resets.reset_dependency(resume_lsn, prefix.clone());
        }
        resets
            .inputs
            .iter()
            .for_each(|it| pending_work.add_input(it));
        let merged = CommittedTransaction {
            xid,
            merged_xids: later
                .iter()
                .map(|index| self.invisible[*index].xid)
                .collect(),
            resume_lsn,
            change_sets: vec![resets],
            migration: None,
        };
        self.invisible.insert(first, merged);
    }

    /// Replaces the group's work in invisible commits with resets.
    pub(super) fn overflow_invisible(&mut self, group: GroupId, pending_work: &mut PendingWork) {
        for committed in &mut self.invisible {
            let mut change_sets = committed.change_sets.iter_mut();
            if let Some(change_set) = change_sets
                .find(|change_set| change_set.group == group && change_set.reset.is_none())
            {
                change_set.finish_keys_and_inputs(pending_work);
                change_set.replace_with_reset(ResetReason::Overflow);
                pending_work.add_reset(group, committed.resume_lsn);
            }
        }
    }

    /// Drops the group's work. Its resets remain in `pending_work` until the caller removes the group there.
    pub(super) fn remove_group(&mut self, group: GroupId, pending_work: &mut PendingWork) {
        for change_sets in self.open.values_mut() {
            let removed = change_sets.extract_if(.., |change_set| change_set.group == group);
            self.open_bytes -= removed.map(|change_set| change_set.bytes).sum::<usize>();
        }
        for committed in &mut self.invisible {
            let removed = committed
                .change_sets
                .extract_if(.., |change_set| change_set.group == group);
            removed.for_each(|change_set| change_set.finish_keys_and_inputs(pending_work));
        }
    }
}
