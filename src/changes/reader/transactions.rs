//! Holds a transaction's work until its commit is visible to new snapshots. Pure.
//!
//! Logical decoding can deliver a commit before other backends see it. Invalidating earlier would let a concurrent miss
//! cache the old row again.

use std::collections::BTreeMap;
use std::mem;

use super::ledger::{Input, Key, Ledger, cost};
use crate::changes::{Lsn, Snapshot, Work};
use crate::ids::{GroupId, Millis};
use crate::topology::model::follow::ResetReason;

/// The number of probes without delay while a commit is invisible. The delay then grows by 1 ms per probe.
const IMMEDIATE_PROBES: u64 = 3;

/// The longest pause between probes for an invisible commit, as during a wait for a synchronous standby.
const MAX_PROBE_PAUSE_MS: u64 = 50;

/// One transaction's work for one group. A reset replaces all other work.
#[derive(Debug)]
pub(super) struct Share {
    pub(super) group: GroupId,
    pub(super) keys: Vec<Key>,
    pub(super) inputs: Vec<Input>,
    pub(super) reset: Option<ResetReason>,
    bytes: usize,
}

/// A committed transaction, whose work is tracked in [`PendingWork`].
#[derive(Debug)]
pub(super) struct Committed {
    xid: u32,
    pub(super) origin: Lsn,
    pub(super) shares: Vec<Share>,
}

/// The transactions that are open, or committed and not yet known to be visible.
///
/// A transaction still open or invisible after a probe holds a PostgreSQL backend, so the number of such transactions
/// does not grow with the backlog.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    open: BTreeMap<u32, Vec<Share>>,
    open_bytes: usize,
    invisible: Vec<Committed>,
    /// The last probe's snapshot. If replication lags, newly decoded commits are already visible in it.
    snapshot: Option<Snapshot>,
    /// Number of probes completed since the last invisible commit.
    probes: u64,
    next_probe_at: Millis,
}

impl Share {
    fn new(group: GroupId) -> Self {
        Self {
            group,
            keys: Vec::new(),
            inputs: Vec::new(),
            reset: None,
            bytes: 0,
        }
    }

    /// Replaces the work with a reset. Returns the number of bytes freed.
    fn replace_with_reset(&mut self, reason: ResetReason) -> usize {
        let replacement = Self {
            reset: Some(reason),
            ..Self::new(self.group)
        };
        mem::replace(self, replacement).bytes
    }

    fn finish_keys_and_inputs(&self, ledger: &mut Ledger) {
        self.keys.iter().for_each(|key| ledger.finish_key(key));
        self.inputs.iter().for_each(|it| ledger.finish_input(it));
    }
}

impl Transactions {
    pub(super) fn change(&mut self, xid: u32, work: Work) {
        let (shares, group) = (self.open.entry(xid).or_default(), work.group());
        let index = shares.iter().position(|share| share.group == group);
        let index = index.unwrap_or_else(|| {
            shares.push(Share::new(group));
            shares.len() - 1
        });
        let share = &mut shares[index];
        if share.reset.is_some() {
            return;
        }
        // The resume LSN is assigned at commit.
        let (origin, before) = (Lsn::default(), share.bytes);
        match work {
            Work::Key { key, .. } => {
                share.bytes += cost(&key);
                share.keys.push(Key::new(origin, group, key));
            }
            Work::Map { mapping, input, .. } => {
                share.bytes += cost(&input);
                share.inputs.push(Input {
                    origin,
                    group,
                    mapping,
                    bytes: input,
                });
            }
            Work::Reset { reason, .. } => _ = share.replace_with_reset(reason),
        }
        self.open_bytes = self.open_bytes + share.bytes - before;
    }

    fn close(&mut self, xid: u32) -> Vec<Share> {
        let shares = self.open.remove(&xid).unwrap_or_default();
        self.open_bytes -= shares.iter().map(|share| share.bytes).sum::<usize>();
        shares
    }

    pub(super) fn abort(&mut self, xid: u32) {
        self.close(xid);
    }

    /// Records the transaction's work as pending. Returns the transaction if it is known to be visible.
    pub(super) fn commit(
        &mut self,
        xid: u32,
        origin: Lsn,
        ledger: &mut Ledger,
    ) -> Option<Committed> {
        let mut shares = self.close(xid);
        if shares.is_empty() {
            return None;
        }
        for share in &mut shares {
            for key in &mut share.keys {
                key.origin = origin;
                ledger.add_key(key);
            }
            for input in &mut share.inputs {
                input.origin = origin;
                ledger.add_input(input);
            }
            if share.reset.is_some() {
                ledger.add_reset(share.group, origin);
            }
        }
        let committed = Committed {
            xid,
            origin,
            shares,
        };
        if self.snapshot.as_ref().is_some_and(|it| it.is_visible(xid)) {
            return Some(committed);
        }
        self.invisible.push(committed);
        (self.probes, self.next_probe_at) = (0, Millis(0));
        None
    }

    /// Removes the transactions visible in `snapshot`, in commit order.
    pub(super) fn take_visible(&mut self, snapshot: Snapshot, now: Millis) -> Vec<Committed> {
        let is_visible = |committed: &mut Committed| snapshot.is_visible(committed.xid);
        let visible = self.invisible.extract_if(.., is_visible).collect();
        self.snapshot = Some(snapshot);
        self.probes += 1;
        let pause_ms = (self.probes + 1).saturating_sub(IMMEDIATE_PROBES);
        self.next_probe_at = now.plus(pause_ms.min(MAX_PROBE_PAUSE_MS));
        visible
    }

    /// When the next probe is due, if a commit waits for one.
    pub(super) fn next_probe_at(&self) -> Option<Millis> {
        (!self.invisible.is_empty()).then_some(self.next_probe_at)
    }

    pub(super) fn invisible_count(&self) -> usize {
        self.invisible.len()
    }

    pub(super) fn open_bytes(&self) -> usize {
        self.open_bytes
    }

    /// Replaces the largest per-group change set of any open transaction with a reset, if its size exceeds `bytes`.
    pub(super) fn overflow_open(&mut self, bytes: usize) -> bool {
        let shares = self.open.values_mut().flatten();
        let largest = shares.max_by_key(|share| share.bytes);
        let Some(share) = largest.filter(|share| share.bytes > bytes) else {
            return false;
        };
        self.open_bytes -= share.replace_with_reset(ResetReason::Overflow);
        true
    }

    /// Replaces the group's work in invisible commits with resets.
    pub(super) fn overflow_invisible(&mut self, group: GroupId, ledger: &mut Ledger) {
        for committed in &mut self.invisible {
            let mut shares = committed.shares.iter_mut();
            if let Some(share) = shares.find(|it| it.group == group && it.reset.is_none()) {
                share.finish_keys_and_inputs(ledger);
                share.replace_with_reset(ResetReason::Overflow);
                ledger.add_reset(group, committed.origin);
            }
        }
    }

    /// Drops the group's work. Its resets remain in `pending_work` until the caller removes the group there.
    pub(super) fn remove_group(&mut self, group: GroupId, ledger: &mut Ledger) {
        for shares in self.open.values_mut() {
            let removed = shares.extract_if(.., |share| share.group == group);
            self.open_bytes -= removed.map(|share| share.bytes).sum::<usize>();
        }
        for committed in &mut self.invisible {
            let removed = committed.shares.extract_if(.., |it| it.group == group);
            removed.for_each(|share| share.finish_keys_and_inputs(ledger));
        }
    }
}
