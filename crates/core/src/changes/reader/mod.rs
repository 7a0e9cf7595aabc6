//! The reader's state machine: from decoded changes to invalidations, barriers and the confirmed position. Pure.
//!
//! The driver passes in events and responses, calls [`Reader::poll`], and executes the returned actions. The cost of an
//! input does not depend on the size of the backlog, unless the input frees part of that backlog.
//!
//! ```text
//! event → transactions ─ visible ─┬─ keys ───────────→ delivery → Invalidate
//!                                 ├─ inputs → mappings ─┘
//!                                 └─ resets → groups → Reset
//! request → requests → Probe → barriers, which wait for all the pending work above → Barrier
//! ```

mod barriers;
mod delivery;
mod groups;
mod interface;
mod mappings;
mod migrations;
mod overload;
mod pending_work;
mod requests;
#[cfg(test)]
mod tests;
mod transactions;
mod undone;
mod wal;

use bytes::Bytes;

use self::barriers::{Barriers, Context, Probe};
use self::delivery::{Acknowledgment, Delivery};
use self::groups::{Groups, Reset};
pub use self::interface::MappingFailure;
use self::interface::Output;
pub use self::interface::{Action, ProbeResult, ReaderSettings, ReaderView};
use self::mappings::Mappings;
use self::migrations::Migrations;
use self::overload::Backlog;
pub use self::pending_work::DependencyTables;
use self::pending_work::{Key, PendingWork};
use self::requests::RequestQueue;
use self::transactions::{CommittedTransaction, Transactions};
use self::wal::Wal;
use super::{Event, GroupStart, Lsn, Work};
use crate::topology::model::follow::ResetReason;
use gcache_types::hash::MAX_KEY_BYTES;
use gcache_types::ids::{Epoch, GroupId, Millis, NodeId};

/// Width of the counter in start IDs and batch IDs. The higher bits hold the term.
const COUNTER_BITS: u32 = 40;

/// The state of one term's reader.
///
/// At most one probe, fingerprint check, flush, mapping query and reset of dependencies is outstanding, and one reset
/// per group. The driver must report the completion of each, or drop the reader.
#[derive(Debug)]
pub struct Reader {
    settings: ReaderSettings,
    groups: Groups,
    transactions: Transactions,
    mappings: Mappings,
    /// Resets of dependencies. They block their group's barriers, so they must not wait for another group's query.
    withdrawals: Mappings,
    migrations: Migrations,
    delivery: Delivery,
    pending_work: PendingWork,
    backlog: Backlog,
    requests: RequestQueue,
    barriers: Barriers,
    wal: Wal,
    last_start: u64,
    probes_started: u64,
    is_probing: bool,
    deadline: Option<Millis>,
}

impl Reader {
    /// A reader without groups or connected nodes. `view` must be from its term.
    #[must_use]
    pub fn new(settings: ReaderSettings, view: &ReaderView) -> Self {
        let first_id = settings.term << COUNTER_BITS;
        let mut reader = Self {
            settings,
            groups: Groups::default(),
            transactions: Transactions::default(),
            mappings: Mappings::default(),
            withdrawals: Mappings::default(),
            migrations: Migrations::default(),
            delivery: Delivery::new(first_id),
            pending_work: PendingWork::new(),
            backlog: Backlog::default(),
            requests: RequestQueue::default(),
            barriers: Barriers::default(),
            wal: Wal::default(),
            last_start: first_id,
            probes_started: 0,
            is_probing: false,
            deadline: None,
        };
        reader.set_view(view);
        reader
    }

    /// Applies a new view.
    pub fn set_view(&mut self, view: &ReaderView) {
        self.groups.set_view(view.epoch, &view.started);
        self.delivery.set_owners(&view.owners);
    }

    /// Continues a group with `mappings` mapping queries from a slot copy, if [`continues`](super::takeover::continues)
    /// allows it.
    ///
    /// # Panics
    /// The stream has delivered a position already, so changes may have been skipped.
    pub fn resume_group(&mut self, start: GroupStart, mappings: u16) {
        let is_unread = self.wal.received == Lsn(0);
        assert!(is_unread, "a group is resumed before the stream is read");
        self.groups.insert(start, mappings);
    }

    /// Starts accepting a group's changes, and discards its earlier work. Returns the ID for its `Started` record.
    ///
    /// The driver must then wait for the transactions that hold write locks on the group's tables, and commit the
    /// record. Barriers cover the group once a view contains the record.
    pub fn begin_group(&mut self, group: GroupId, mappings: u16) -> u64 {
        self.remove_group(group);
        self.last_start += 1;
        let start = self.last_start;
        self.groups.insert(GroupStart { group, start }, mappings);
        self.rules_added(group);
        start
    }

    /// Declares that a group that has just [begun](Self::begin_group) will not be started. Its resets then do not wait for
    /// that, which would hold back the confirmed position.
    pub fn mark_partial(&mut self, group: GroupId) {
        if let Some(group) = self.groups.get_mut(group) {
            group.is_partial = true;
        }
    }

    /// While a group is suspended, its keys are still invalidated, but barriers omit it and the confirmed position does
    /// not advance. Afterwards, barriers require the epoch of the current view.
    pub fn set_suspended(&mut self, group: GroupId, is_suspended: bool) {
        self.groups.set_suspended(group, is_suspended);
    }

    /// Drops a group and its work. The confirmed position does not advance while the view still lists the group as
    /// started on this stream.
    pub fn remove_group(&mut self, group: GroupId) {
        if self.groups.get(group).is_none() {
            return;
        }
        self.transactions
            .remove_group(group, &mut self.pending_work);
        self.discard_inputs(group);
        self.delivery
            .discard(|it| it.group == group, &mut self.pending_work);
        self.backlog.remove_group(group);
        self.migrations.forget(group);
        self.pending_work.remove_group(group);
        self.groups.remove(group);
    }

    /// Whether barriers cover the group.
    #[must_use]
    pub fn is_covered(&self, group: GroupId) -> bool {
        self.groups.covered_start(group).is_some()
    }

    /// Processes the next event of the stream.
    pub fn event(&mut self, event: Event) {
        match event {
            Event::Change { xid, work } => {
                let is_cacheable =
                    !matches!(&work, Work::Key { key, .. } if key.len() > MAX_KEY_BYTES);
                if is_cacheable && self.groups.get(work.group()).is_some() {
                    self.transactions.change(xid, work);
                    self.limit_memory();
                }
            }
            Event::Commit { xid, end } => {
                let resume_lsn = self.wal.received;
                self.wal.received = resume_lsn.max(end);
                let migration = self.migrations.commit(xid, resume_lsn, end);
                if let Some(visible) =
                    self.transactions
                        .commit(xid, resume_lsn, migration, &mut self.pending_work)
                {
                    self.release(visible);
                }
            }
            Event::Abort { xid } => {
                self.transactions.abort(xid);
                self.migrations.abort(xid);
            }
            // A stream that starts from a slot copy first reports positions below the slot's confirmed position.
            Event::Keepalive { position } => self.wal.received = self.wal.received.max(position),
        }
    }

    /// Queues the work of a visible transaction.
    fn release(&mut self, committed: CommittedTransaction) {
        if let Some(number) = committed.migration {
            self.migrations.release(number);
            self.requests.require_early_check();
        }
        let resume_lsn = committed.resume_lsn;
        for change_set in committed.change_sets {
            for key in change_set.keys {
                self.backlog.add(&key, self.wal.received);
                if self.delivery.has_queued(&key) {
                    self.pending_work.finish_key(&key);
                } else {
                    self.delivery.push(key);
                }
            }
            for input in change_set.inputs {
                if input.is_dependency_reset() {
                    self.withdrawals.push(input);
                } else {
                    self.mappings.push(input);
                }
            }
            if let Some(reason) = change_set.reset {
                let reset = Reset { resume_lsn, reason };
                (self.groups).queue_reset(change_set.group, reset, &mut self.pending_work);
            }
            self.skip_mappings_before_reset(change_set.group);
        }
    }

    /// Replaces the group's visible mapping inputs with its queued reset, if it has one. Otherwise a mapping query that
    /// fails or times out would run again for each commit, and for each batch of a large commit.
    fn skip_mappings_before_reset(&mut self, group: GroupId) {
        if let Some(reason) = self.groups.queued_reset(group)
            && let Some(resume_lsn) = self.discard_inputs(group)
        {
            self.reset(group, Reset { resume_lsn, reason });
        }
    }

    /// Drops the group's visible inputs. Returns their lowest resume LSN.
    fn discard_inputs(&mut self, group: GroupId) -> Option<Lsn> {
        [&mut self.mappings, &mut self.withdrawals]
            .into_iter()
            .filter_map(|queue| queue.discard(group, &mut self.pending_work))
            .min()
    }

    /// Queues a reset in place of visible work.
    fn reset(&mut self, group: GroupId, reset: Reset) {
        self.pending_work.add_reset(group, reset.resume_lsn);
        self.groups
            .queue_reset(group, reset, &mut self.pending_work);
    }

    /// Records that a node has opened its stream to the reader.
    pub fn connected(&mut self, node: NodeId) {
        self.requests.remove_node(node);
        self.delivery.set_connected(node, true);
    }

    /// Records that a node's stream has ended. Its keys stay queued until it reconnects or their owner changes.
    pub fn disconnected(&mut self, node: NodeId) {
        self.requests.remove_node(node);
        self.delivery.set_connected(node, false);
    }

    /// Queues a node's barrier request.
    pub fn request_barrier(&mut self, node: NodeId, request: u64, is_periodic: bool) {
        self.requests.add(node, request, is_periodic);
    }

    /// Makes the barrier for the queued immediate requests reach the insert position, so that it covers their tokens.
    pub fn require_position(&mut self) {
        self.requests.require_position();
    }

    /// Schedules a fingerprint check that no request waits for.
    pub fn require_check(&mut self) {
        self.requests.require_check();
    }

    /// Handles a node's response to a batch. The lists hold indexes into the batch: `failed` keys are resent, `late`
    /// keys will get another response, and all other keys have been invalidated.
    pub fn acknowledged(
        &mut self,
        now: Millis,
        node: NodeId,
        batch: u64,
        failed: &[u32],
        late: &[u32],
    ) {
        let acknowledgment = Acknowledgment {
            node,
            batch,
            failed,
            late,
        };
        (self.delivery).acknowledged(acknowledgment, now, &mut self.pending_work);
    }

    /// Completes [`Action::Probe`].
    pub fn probed(&mut self, now: Millis, result: ProbeResult) {
        self.is_probing = false;
        self.migrations.latest.probed(result.insert);
        let is_unchanged = self.transactions.is_unchanged(&result.snapshot);
        let position = self.wal.probed(&result, is_unchanged);
        for visible in self.transactions.take_visible(result.snapshot, now) {
            self.release(visible);
        }
        self.backlog
            .probed(position.min(result.flush), self.wal.received, now);
        let probe = Probe {
            number: self.probes_started,
            position,
            finished_at: now,
        };
        let batches = self.requests.probe_finished();
        self.barriers
            .probed(probe, result.insert, batches, &self.groups);
    }

    /// Completes [`Action::CheckFingerprints`], with the groups that are known to be unchanged.
    pub fn fingerprints_checked(&mut self, unchanged: &[GroupId]) {
        self.requests.fingerprints_checked(unchanged);
        self.migrations.check_finished(unchanged);
    }

    /// Completes [`Action::Flush`].
    pub fn flushed(&mut self, now: Millis, is_ok: bool) {
        self.wal.flush_finished(now, is_ok);
    }

    /// Completes [`Action::Map`]. A failure resets the group, unless a retry can succeed.
    pub fn mapping_finished(&mut self, now: Millis, keys: Result<Vec<Bytes>, MappingFailure>) {
        match keys {
            Err(failure) if self.mappings.retry(failure, now) => {}
            keys => self.mapped(keys.ok()),
        }
    }

    /// Completes [`Action::Map`] for dependencies. Until their withdrawal is committed, it is retried like a query.
    pub fn withdrawal_finished(&mut self, now: Millis, is_committed: bool) {
        if is_committed || !self.withdrawals.retry(MappingFailure::Transient, now) {
            let finished = self.withdrawals.finish(&mut self.pending_work);
            self.inputs_finished(finished, is_committed.then(Vec::new));
        }
    }

    /// Completes [`Action::Map`], with the keys in canonical form. `None` means that the query failed, and resets the
    /// group. If both a query and a reset of dependencies are outstanding, it completes the query.
    pub fn mapped(&mut self, keys: Option<Vec<Bytes>>) {
        let queue = if self.mappings.is_running() {
            &mut self.mappings
        } else {
            &mut self.withdrawals
        };
        let finished = queue.finish(&mut self.pending_work);
        self.inputs_finished(finished, keys);
    }

    fn inputs_finished(&mut self, finished: Option<(GroupId, Lsn)>, keys: Option<Vec<Bytes>>) {
        let Some((group, resume_lsn)) = finished else {
            return;
        };
        let Some(keys) = keys else {
            let reason = ResetReason::MappingFailed;
            self.reset(group, Reset { resume_lsn, reason });
            return self.skip_mappings_before_reset(group);
        };
        if let Some(group) = self.groups.get_mut(group) {
            group.probe_after_mapping = self.probes_started + 1;
        }
        for bytes in keys.into_iter().filter(|key| key.len() <= MAX_KEY_BYTES) {
            let key = Key::new(resume_lsn, group, bytes);
            self.pending_work.add_key(&key);
            self.delivery.push(key);
        }
        self.limit_memory();
    }

    /// Completes [`Action::Reset`], with an epoch that includes the reset. If `epoch` is `None`, the reset is proposed
    /// again.
    pub fn reset_finished(&mut self, group: GroupId, epoch: Option<Epoch>) {
        self.groups
            .reset_finished(group, epoch, &mut self.pending_work);
    }

    /// Returns the actions that are due. Call it after any inputs, and at the [`deadline`](Self::deadline).
    #[must_use]
    pub fn poll(&mut self, now: Millis) -> Vec<Action> {
        let mut output = Output::default();
        self.limit_lag(now);
        self.delivery.poll(now, &mut output);
        // More keys could overflow the backlog that the nodes are processing.
        if self.congested_until().is_none_or(|until| until <= now) {
            self.mappings.poll(now, &mut output);
        }
        self.withdrawals.poll(now, &mut output);
        self.groups.poll(now, &mut output);
        let context = Context {
            settings: &self.settings,
            groups: &self.groups,
            migrations: &self.migrations,
            pending_work: &self.pending_work,
            received: self.wal.received,
            flushed: self.wal.flushed,
            now,
        };
        let required = self.barriers.poll(context, &mut output);
        if !self.is_probing {
            let visibility_at = self.transactions.next_probe_at(self.barriers.horizon());
            if std::mem::take(&mut self.wal.needs_probe)
                || required.probe
                || self.requests.needs_probe()
                || self.migrations.latest.needs_probe()
                || visibility_at.is_some_and(|time| output.is_due(time, now))
            {
                self.is_probing = true;
                self.probes_started += 1;
                self.requests.probe_started();
                self.migrations.latest.probe_started();
                self.transactions.probe_started(now);
                output.actions.push(Action::Probe);
            }
        }
        if self.requests.poll(now, &mut output) {
            self.migrations.check_started(self.groups.ids());
        }
        if required.flush {
            self.wal.flush(now, &mut output);
        }
        if let Some(until) = self.congested_until().filter(|until| now < *until) {
            output.wake_at(until);
        }
        self.deadline = output.deadline;
        output.actions
    }

    /// When to poll again if no input arrives, as of the last poll.
    #[must_use]
    pub fn deadline(&self) -> Option<Millis> {
        self.deadline
    }

    /// The LSN to confirm to the server, or 0 if there is none yet. A successor needs no commit before this LSN.
    pub fn confirmed(&mut self) -> Lsn {
        if self.groups.covers_all_started() {
            let unfinished = [
                self.pending_work.oldest(),
                self.migrations.oldest_invisible(),
            ];
            let finished = unfinished.into_iter().flatten().min();
            let finished = finished.unwrap_or(self.wal.received);
            self.wal.confirmed = self.wal.confirmed.max(finished);
        }
        self.wal.confirmed
    }

    /// The position up to which the stream has delivered every commit.
    #[must_use]
    pub fn received(&self) -> Lsn {
        self.wal.received
    }

    /// The position that the stream must reach to deliver every commit that the last probe has seen.
    pub fn visible_end(&self) -> Lsn {
        self.wal.visible_end
    }

    /// The memory used by unfinished work, in bytes. At most `max_pending`.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.transactions.open_bytes() + self.pending_work.bytes()
    }
}
