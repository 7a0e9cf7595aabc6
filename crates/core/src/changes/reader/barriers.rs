//! Issues a barrier once the work before its position is finished. Pure.
//!
//! A mapping query sees a later database state than the commit that triggered it, so the rows that linked the input to
//! a key may have been deleted. The deleting commits reach that key through fewer mappings, and precede any WAL
//! position that is read after the query. A barrier therefore waits for all work before a *horizon*, which it extends
//! to such a position, at most once for each of the group's mappings.

use std::collections::VecDeque;
use std::sync::Arc;

use super::groups::Groups;
use super::interface::{Action, Output, ReaderSettings};
use super::migrations::Migrations;
use super::pending_work::PendingWork;
use super::requests::{RequestBatch, Requests};
use crate::changes::{Barrier, GroupStart, Lsn, PartitionSet, Position};
use gcache_types::ids::Millis;

/// How long a barrier waits for acknowledgments before it is sent with pending partitions.
const PARTIAL_DELAY_MS: u64 = 20;

/// How long unflushed WAL may delay a periodic barrier. The sum of this delay and the request and check intervals is
/// below the minimum `max_staleness`.
const PERIODIC_FLUSH_DELAY_MS: u64 = 300;

/// Maximum number of unfinished rounds of each kind.
const MAX_ROUNDS: usize = 64;

/// The result of a probe, the query that reads the primary's snapshot and WAL positions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    pub(super) number: u64,
    /// Every commit that is visible in the probe's snapshot ends at or before it.
    pub(super) position: Lsn,
    pub(super) finished_at: Millis,
}

/// The state that barriers depend on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Context<'a> {
    pub(super) settings: &'a ReaderSettings,
    pub(super) groups: &'a Groups,
    pub(super) migrations: &'a Migrations,
    pub(super) pending_work: &'a PendingWork,
    /// The stream has delivered every commit up to this LSN.
    pub(super) received: Lsn,
    /// The server has flushed its WAL at least up to this LSN.
    pub(super) flushed: Lsn,
    pub(super) now: Millis,
}

/// The server operations that unfinished barriers need.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RequiredOperations {
    pub(super) probe: bool,
    pub(super) flush: bool,
}

/// The unfinished barriers for one batch of requests.
#[derive(Debug)]
struct Round {
    requests: Requests,
    /// The nodes that get only the complete barriers, for their position.
    observers: Requests,
    is_periodic: bool,
    position: Lsn,
    parts: Vec<Part>,
}

/// The groups of a round that share a barrier. A group with unfinished mappings or resets is split into its own part,
/// so that it does not delay other groups.
#[derive(Clone, Debug)]
struct Part {
    groups: Vec<GroupStart>,
    /// The work before this probe's position must be finished.
    horizon: Probe,
    extensions: u16,
    /// The last migration when the stream reached the horizon. Later ones must not delay the barrier indefinitely.
    migration: Option<u64>,
    /// The number of the first probe that can extend the horizon, while the part waits for it.
    awaits_probe: Option<u64>,
    /// Whether the horizon is final, and all required mapping queries have run.
    is_mapped: bool,
    /// When to send the next partial barrier. Set once only key acknowledgments are outstanding.
    partial_at: Option<Millis>,
    /// The pending partitions in the last barrier sent.
    sent: Option<PartitionSet>,
}

/// The work, other than keys, that blocks a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Blocker {
    Mapping,
    Probe(u64),
    Reset,
    FingerprintCheck,
}

/// The unfinished rounds, oldest first.
#[derive(Debug, Default)]
pub(super) struct Barriers {
    immediate: VecDeque<Round>,
    periodic: VecDeque<Round>,
    /// The highest position of a round with observers.
    shared: Lsn,
}

impl Barriers {
    /// Starts a round for each of the probe's request batches, and extends the horizon of the parts that wait for the
    /// probe. `insert` is the primary's insert position, which can be beyond that of `probe`.
    pub(super) fn probed(
        &mut self,
        probe: Probe,
        insert: Lsn,
        batches: Vec<RequestBatch>,
        groups: &Groups,
    ) {
        let rounds = self.immediate.iter_mut().chain(&mut self.periodic);
        for part in rounds.flat_map(|round| &mut round.parts) {
            if part
                .awaits_probe
                .take_if(|number| *number <= probe.number)
                .is_some()
            {
                part.horizon = probe;
                part.extensions += 1;
            }
        }
        for mut batch in batches {
            let position = if batch.needs_position {
                insert
            } else {
                probe.position
            };
            if position <= self.shared {
                batch.observers.clear();
            } else if !batch.observers.is_empty() {
                self.shared = position;
            }
            let is_verified = |start: &GroupStart| {
                let verified = batch.verified.as_ref();
                verified.is_none_or(|groups| groups.binary_search(&start.group).is_ok())
            };
            let part = Part {
                groups: groups.covered().filter(is_verified).collect(),
                horizon: Probe { position, ..probe },
                extensions: 0,
                migration: None,
                awaits_probe: None,
                is_mapped: false,
                partial_at: None,
                sent: None,
            };
            let round = Round {
                requests: batch.requests,
                observers: batch.observers,
                is_periodic: batch.verified.is_some(),
                position,
                parts: vec![part],
            };
            if round.parts[0].groups.is_empty() {
                continue;
            }
            if round.is_periodic {
                self.periodic.push_back(round);
            } else {
                self.immediate.push_back(round);
            }
        }
    }

    /// The highest position before which an unfinished barrier needs all work to be done; 0 if there is none.
    pub(super) fn horizon(&self) -> Lsn {
        let rounds = self.immediate.iter().chain(&self.periodic);
        let parts = rounds.flat_map(|round| &round.parts);
        parts
            .map(|part| part.horizon.position)
            .max()
            .unwrap_or_default()
    }

    pub(super) fn poll(&mut self, context: Context, output: &mut Output) -> RequiredOperations {
        let mut required = RequiredOperations::default();
        for rounds in [&mut self.immediate, &mut self.periodic] {
            // Drop rounds from the middle: the oldest finish first when the stream lags, and only the newest matter
            // when an owner is down.
            while rounds.len() > MAX_ROUNDS
                && let Some(mut round) = rounds.remove(MAX_ROUNDS / 2)
            {
                for part in &mut round.parts {
                    part.partial_at = Some(context.now);
                }
                round.poll(context, &mut RequiredOperations::default(), output);
                rounds[MAX_ROUNDS / 2].adopt(round.requests);
            }
            rounds.retain_mut(|round| {
                round.poll(context, &mut required, output);
                !round.parts.is_empty()
            });
        }
        required
    }
}

impl Round {
    /// Adds the requests of an earlier round, unless this round has a request from the same node.
    fn adopt(&mut self, requests: Requests) {
        for (node, request) in requests {
            self.requests.entry(node).or_insert(request);
        }
    }

    fn poll(&mut self, context: Context, required: &mut RequiredOperations, output: &mut Output) {
        let mut index = 0;
        while let Some(part) = self.parts.get_mut(index) {
            let mut split_parts = Vec::new();
            let pending = if part.awaits_probe.is_some() {
                None
            } else if context.received < part.horizon.position {
                required.flush |= part.needs_flush(self.is_periodic, context, output);
                None
            } else {
                part.advance(context, &mut split_parts, output)
            };
            required.probe |= part.awaits_probe.is_some();
            let is_complete = pending.as_ref().is_some_and(PartitionSet::is_empty);
            let is_finished = is_complete || part.groups.is_empty();
            if let Some(pending) = pending {
                let groups = part.groups.as_slice().into();
                self.send(groups, pending, context, output);
            }
            if is_finished {
                self.parts.swap_remove(index);
            } else {
                index += 1;
            }
            self.parts.append(&mut split_parts);
        }
    }

    fn send(
        &self,
        groups: Arc<[GroupStart]>,
        pending: PartitionSet,
        context: Context,
        output: &mut Output,
    ) {
        let is_complete = pending.is_empty();
        let template = Barrier {
            request: 0,
            is_periodic: self.is_periodic,
            term: context.settings.term,
            epoch: context.groups.epoch(),
            position: Position {
                timeline: context.settings.timeline,
                lsn: self.position,
            },
            groups,
            pending,
        };
        let observers = self.observers.iter().filter(|_| is_complete);
        for (&node, &request) in self.requests.iter().chain(observers) {
            let barrier = Barrier {
                request,
                ..template.clone()
            };
            output.actions.push(Action::Barrier { node, barrier });
        }
    }
}

impl Part {
    /// Whether this part waits for unflushed WAL, such as that of an asynchronous commit, and may wait no longer.
    fn needs_flush(&self, is_periodic: bool, context: Context, output: &mut Output) -> bool {
        let periodic_at = self.horizon.finished_at.plus(PERIODIC_FLUSH_DELAY_MS);
        context.flushed < self.horizon.position
            && (!is_periodic || output.is_due(periodic_at, context.now))
    }

    /// Advances a part whose horizon the stream has reached. Returns the pending partitions if a barrier is due.
    fn advance(
        &mut self,
        context: Context,
        split_parts: &mut Vec<Self>,
        output: &mut Output,
    ) -> Option<PartitionSet> {
        let (now, horizon) = (context.now, self.horizon.position);
        self.migration.get_or_insert(context.migrations.last());
        let has_keys = context.pending_work.has_keys_before(horizon);
        if has_keys && self.partial_at.is_some_and(|at| !output.is_due(at, now)) {
            return None;
        }
        // Checked before each barrier, because an overflow turns keys into a reset.
        if !self.split_blocked(context, split_parts) {
            return None;
        }
        if !has_keys {
            return Some(PartitionSet::default());
        }
        let is_first = self.partial_at.is_none();
        // Send partial barriers less often while an owner stays down.
        let delay_ms = PARTIAL_DELAY_MS.max(now.since(self.horizon.finished_at) / 4);
        let partial_at = now.plus(if is_first { PARTIAL_DELAY_MS } else { delay_ms });
        self.partial_at = Some(partial_at);
        output.wake_at(partial_at);
        if is_first {
            return None;
        }
        let pending = context.pending_work.pending(horizon);
        let previous = self.sent.replace(pending.clone());
        (previous != self.sent).then_some(pending)
    }

    /// Splits each blocked group into its own part. Returns whether any unblocked groups remain in this part.
    fn split_blocked(&mut self, context: Context, split_parts: &mut Vec<Self>) -> bool {
        let mut groups = std::mem::take(&mut self.groups);
        groups.retain(|start| context.groups.covered_start(start.group) == Some(start.start));
        if let [start] = groups[..]
            && let Some(blocker) = self.blocker(start, context)
        {
            match blocker {
                Blocker::Mapping => {}
                Blocker::Probe(number) => self.awaits_probe = Some(number),
                Blocker::Reset | Blocker::FingerprintCheck => self.is_mapped = true,
            }
            self.groups = groups;
            return false;
        }
        let blocked = groups.extract_if(.., |start| self.blocker(*start, context).is_some());
        split_parts.extend(blocked.map(|start| Self {
            groups: vec![start],
            ..self.clone()
        }));
        (self.groups, self.is_mapped) = (groups, true);
        !self.groups.is_empty()
    }

    fn blocker(&self, start: GroupStart, context: Context) -> Option<Blocker> {
        let (group, horizon) = (context.groups.get(start.group)?, self.horizon.position);
        if !self.is_mapped && self.extensions < group.mappings {
            if context.pending_work.has_inputs_before(start.group, horizon) {
                return Some(Blocker::Mapping);
            }
            if group.probe_after_mapping > self.horizon.number {
                return Some(Blocker::Probe(group.probe_after_mapping));
            }
        }
        if context.pending_work.has_resets_before(start.group, horizon) {
            return Some(Blocker::Reset);
        }
        let is_verified = context.migrations.is_verified(start.group, self.migration?);
        (!is_verified).then_some(Blocker::FingerprintCheck)
    }
}
