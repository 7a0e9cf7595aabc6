//! Sends keys to their owners, and retries by the newest view until they are acknowledged. Pure.
//!
//! Keys queue by partition, so a new view reroutes the backlog without touching it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::interface::{Action, Output};
use super::pending_work::{Key, PendingWork};
use crate::changes::Lsn;
use gcache_types::entry_key::dependency_prefix;
use gcache_types::hash::PARTITIONS;
use gcache_types::ids::{Millis, NodeId, Partition};

/// Maximum number of keys per batch.
pub(super) const MAX_BATCH_KEYS: usize = 1024;

/// Maximum number of unacknowledged keys per node.
pub(super) const MAX_KEYS_IN_FLIGHT: usize = 16_384;

/// Maximum number of batches per node without any response. Beyond it, keys accumulate into larger batches.
const MAX_UNACKNOWLEDGED_BATCHES: usize = 64;

/// Timeout after which a batch is resent. It exceeds the time that an owner waits for an invalidation to settle.
///
/// A node's stream is ordered, so resending does not help a batch that is still queued on it. The timeout therefore
/// runs from the node's latest response to an earlier batch.
const BATCH_TIMEOUT_MS: u64 = 6000;

/// The limit of the timeout, which doubles while a node is silent, in case one batch takes longer than the timeout.
const MAX_BATCH_TIMEOUT_MS: u64 = 16 * BATCH_TIMEOUT_MS;

/// Initial backoff of a partition after a failed invalidation. Doubles with each further failure.
const MIN_BACKOFF_MS: u64 = 5;
const MAX_BACKOFF_MS: u64 = 160;

/// A node that has acknowledged no key for this long no longer applies backpressure to the stream.
const STALL_MS: u64 = 1000;

/// The capacity, in keys, that an empty queue retains.
const RETAINED_CAPACITY: usize = 4;

/// How many of the newest keys in a queue are searched for a duplicate.
const SEARCHED_KEYS: usize = 4;

#[derive(Debug, Default)]
struct Queue {
    keys: VecDeque<Key>,
    /// Whether the partition is in `Delivery::paused`, or in the `ready` list of its owner.
    is_scheduled: bool,
    /// The current backoff; 0 after a success.
    backoff_ms: u64,
    /// The backoff deadline. Cleared once its expiry is processed.
    paused_until: Option<Millis>,
}

/// A connected node.
#[derive(Debug, Default)]
struct Connection {
    ready: VecDeque<Partition>,
    keys_in_flight: usize,
    unacknowledged_batches: usize,
    /// When the node last completed an invalidation.
    progress_at: Option<Millis>,
    /// The highest batch ID that the node has responded to, including batches that were resent.
    highest_response: u64,
    /// When the node first responded to that batch, or when the timeout last doubled.
    waiting_since: Millis,
    /// The time that the next response may take after `waiting_since`.
    timeout_ms: u64,
}

#[derive(Debug)]
struct Batch {
    node: NodeId,
    /// When the batch is checked for a timeout.
    deadline: Millis,
    has_response: bool,
    /// The number of keys that count against the node's window. Includes discarded keys until the node responds.
    in_flight: usize,
    /// The unfinished keys, each with its index in the message.
    keys: Vec<(u32, Key)>,
}

/// An owner's response to a batch. Keys in neither list are invalidated.
#[derive(Clone, Copy, Debug)]
pub(super) struct Acknowledgment<'a> {
    pub(super) node: NodeId,
    pub(super) batch: u64,
    pub(super) failed: &'a [u32],
    pub(super) late: &'a [u32],
}

/// The visible keys that are not yet acknowledged.
#[derive(Debug)]
pub(super) struct Delivery {
    owners: Vec<Option<NodeId>>,
    queues: Vec<Queue>,
    paused: BTreeSet<(Millis, Partition)>,
    connections: BTreeMap<NodeId, Connection>,
    /// The in-flight batches by ID, which is also their send order.
    batches: BTreeMap<u64, Batch>,
    /// The deadline and ID of each in-flight batch.
    deadlines: BTreeSet<(Millis, u64)>,
    next_batch: u64,
}

impl Delivery {
    pub(super) fn new(first_batch: u64) -> Self {
        Self {
            owners: vec![None; PARTITIONS],
            queues: (0..PARTITIONS).map(|_| Queue::default()).collect(),
            paused: BTreeSet::new(),
            connections: BTreeMap::new(),
            batches: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            next_batch: first_batch,
        }
    }

    pub(super) fn push(&mut self, key: Key) {
        let partition = key.partition;
        self.queues[usize::from(partition.0)].keys.push_back(key);
        self.schedule(partition);
    }

    /// Whether this version key is about to be sent anyway, for a commit that is no later. Every commit repeats the
    /// table-wide versions of its tables.
    pub(super) fn has_queued(&self, key: &Key) -> bool {
        let queued = self.queues[usize::from(key.partition.0)].keys.iter();
        dependency_prefix(&key.bytes).is_some()
            && queued.rev().take(SEARCHED_KEYS).any(|it| {
                it.bytes == key.bytes && it.group == key.group && it.resume_lsn <= key.resume_lsn
            })
    }

    fn schedule(&mut self, partition: Partition) {
        let index = usize::from(partition.0);
        let queue = &mut self.queues[index];
        if queue.is_scheduled || queue.keys.is_empty() {
            return;
        }
        if let Some(until) = queue.paused_until {
            self.paused.insert((until, partition));
            queue.is_scheduled = true;
        } else if let Some(connection) =
            self.owners[index].and_then(|owner| self.connections.get_mut(&owner))
        {
            connection.ready.push_back(partition);
            queue.is_scheduled = true;
        }
    }

    /// Reschedules all partitions and cancels their backoffs, after the owners or the connections have changed.
    fn reschedule(&mut self) {
        self.paused.clear();
        self.connections
            .values_mut()
            .for_each(|connection| connection.ready.clear());
        for index in 0..PARTITIONS {
            let queue = &mut self.queues[index];
            (queue.is_scheduled, queue.paused_until) = (false, None);
            self.schedule(Partition(index as u16));
        }
    }

    /// Updates the partition owners. Keys in flight to a former owner are resent, because it may never respond.
    pub(super) fn set_owners(&mut self, owners: &[Option<NodeId>]) {
        if self.owners == owners {
            return;
        }
        self.owners.copy_from_slice(owners);
        self.retry_batches(|batch| {
            let mut keys = batch.keys.iter();
            keys.any(|(_, key)| owners[usize::from(key.partition.0)] != Some(batch.node))
        });
        self.reschedule();
    }

    pub(super) fn set_connected(&mut self, node: NodeId, is_connected: bool) {
        self.retry_batches(|batch| batch.node == node);
        self.connections.remove(&node);
        if is_connected {
            self.connections.insert(node, Connection::default());
        }
        self.reschedule();
    }

    fn retry_batches(&mut self, is_lost: impl Fn(&Batch) -> bool) {
        let lost = self.batches.iter().filter(|(_, batch)| is_lost(batch));
        for id in lost.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.retry_batch(id);
        }
    }

    fn retry_batch(&mut self, id: u64) {
        if let Some(batch) = self.take_batch(id) {
            batch.keys.into_iter().for_each(|(_, key)| self.push(key));
        }
    }

    /// Removes a batch, and releases its capacity in the node's window.
    fn take_batch(&mut self, id: u64) -> Option<Batch> {
        let batch = self.batches.remove(&id)?;
        self.deadlines.remove(&(batch.deadline, id));
        let connection = self.connection(batch.node);
        connection.keys_in_flight -= batch.in_flight;
        connection.unacknowledged_batches -= usize::from(!batch.has_response);
        Some(batch)
    }

    fn insert_batch(&mut self, id: u64, batch: Batch) {
        self.deadlines.insert((batch.deadline, id));
        self.batches.insert(id, batch);
    }

    /// Resends the batches that are overdue, and postpones those that are queued behind a slow stream.
    fn expire_batches(&mut self, now: Millis) {
        let mut silent = BTreeSet::new();
        while let Some(&(deadline, id)) = self.deadlines.first()
            && deadline <= now
        {
            let connection = self.connection(self.batches[&id].node);
            let is_queued = connection.highest_response < id;
            let due = connection.waiting_since.plus(connection.timeout_ms);
            let batch = self.batches.get_mut(&id).expect("a deadline has its batch");
            if is_queued && due > now {
                self.deadlines.pop_first();
                self.deadlines.insert((due, id));
                batch.deadline = due;
            } else {
                silent.extend(is_queued.then_some(batch.node));
                self.retry_batch(id);
            }
        }
        for node in silent {
            let connection = self.connection(node);
            connection.waiting_since = now;
            connection.timeout_ms =
                (2 * connection.timeout_ms.max(BATCH_TIMEOUT_MS)).min(MAX_BATCH_TIMEOUT_MS);
        }
    }

    fn connection(&mut self, node: NodeId) -> &mut Connection {
        let connection = self.connections.get_mut(&node);
        connection.expect("a node's batches are removed when it disconnects")
    }

    pub(super) fn acknowledged(
        &mut self,
        ack: Acknowledgment,
        now: Millis,
        pending_work: &mut PendingWork,
    ) {
        if let Some(connection) = self.connections.get_mut(&ack.node)
            && connection.highest_response < ack.batch
        {
            (connection.highest_response, connection.waiting_since) = (ack.batch, now);
            connection.timeout_ms = connection.timeout_ms.max(BATCH_TIMEOUT_MS);
        }
        let is_known = self.batches.get(&ack.batch).map(|batch| batch.node) == Some(ack.node);
        let Some(mut batch) = is_known.then(|| self.take_batch(ack.batch)).flatten() else {
            return;
        };
        let [failed, late] =
            [ack.failed, ack.late].map(|list| list.iter().copied().collect::<BTreeSet<u32>>());
        let mut has_progress = false;
        for (index, key) in batch
            .keys
            .extract_if(.., |(index, _)| !late.contains(index))
        {
            if failed.contains(&index) {
                self.pause(key.partition, now);
                self.push(key);
            } else {
                self.queues[usize::from(key.partition.0)].backoff_ms = 0;
                pending_work.finish_key(&key);
                has_progress = true;
            }
        }
        let connection = self.connection(ack.node);
        if has_progress {
            connection.progress_at = Some(now);
        }
        if !batch.has_response {
            batch.deadline = now.plus(BATCH_TIMEOUT_MS);
        }
        if connection.keys_in_flight == 0 && connection.ready.is_empty() {
            connection.timeout_ms = BATCH_TIMEOUT_MS;
        }
        if !batch.keys.is_empty() {
            (batch.has_response, batch.in_flight) = (true, batch.keys.len());
            connection.keys_in_flight += batch.in_flight;
            batch.keys.shrink_to_fit();
            self.insert_batch(ack.batch, batch);
        }
    }

    fn pause(&mut self, partition: Partition, now: Millis) {
        let queue = &mut self.queues[usize::from(partition.0)];
        if queue.paused_until.is_none() {
            queue.backoff_ms = (2 * queue.backoff_ms).clamp(MIN_BACKOFF_MS, MAX_BACKOFF_MS);
            queue.paused_until = Some(now.plus(queue.backoff_ms));
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        let sent = self
            .batches
            .values()
            .flat_map(|it| &it.keys)
            .map(|(_, key)| key);
        self.queues.iter().flat_map(|it| &it.keys).chain(sent)
    }

    /// Drops the selected keys. Returns their lowest resume LSN.
    pub(super) fn discard(
        &mut self,
        is_selected: impl Fn(&Key) -> bool,
        pending_work: &mut PendingWork,
    ) -> Option<Lsn> {
        let mut oldest = None;
        let mut should_keep = |key: &Key| {
            let is_dropped = is_selected(key);
            if is_dropped {
                oldest = Some(key.resume_lsn.min(oldest.unwrap_or(key.resume_lsn)));
                pending_work.finish_key(key);
            }
            !is_dropped
        };
        for queue in &mut self.queues {
            queue.keys.retain(&mut should_keep);
            queue.keys.shrink_to(RETAINED_CAPACITY);
        }
        for batch in self.batches.values_mut() {
            batch.keys.retain(|(_, key)| should_keep(key));
        }
        oldest
    }

    /// The time until which backpressure applies: some node has more keys than fit in its window, but is making
    /// progress.
    pub(super) fn busy_until(&self) -> Option<Millis> {
        let busy = self
            .connections
            .values()
            .filter(|connection| !connection.ready.is_empty());
        let progress_at = busy.filter_map(|connection| connection.progress_at).max()?;
        Some(progress_at.plus(STALL_MS))
    }

    pub(super) fn poll(&mut self, now: Millis, output: &mut Output) {
        self.expire_batches(now);
        while let Some(&(until, partition)) = self.paused.first()
            && until <= now
        {
            self.paused.pop_first();
            let queue = &mut self.queues[usize::from(partition.0)];
            (queue.is_scheduled, queue.paused_until) = (false, None);
            self.schedule(partition);
        }
        let ready = self
            .connections
            .iter()
            .filter(|(_, connection)| !connection.ready.is_empty());
        for node in ready.map(|(node, _)| *node).collect::<Vec<_>>() {
            while let Some(action) = self.next_batch(node, now) {
                output.actions.push(action);
            }
        }
        if let Some((deadline, _)) = self.deadlines.first() {
            output.wake_at(*deadline);
        }
        if let Some((until, _)) = self.paused.first() {
            output.wake_at(*until);
        }
    }

    fn next_batch(&mut self, node: NodeId, now: Millis) -> Option<Action> {
        let connection = self.connection(node);
        if connection.unacknowledged_batches == MAX_UNACKNOWLEDGED_BATCHES {
            return None;
        }
        let limit = MAX_BATCH_KEYS.min(MAX_KEYS_IN_FLIGHT - connection.keys_in_flight);
        let mut keys = Vec::new();
        while keys.len() < limit
            && let Some(partition) = self.connection(node).ready.pop_front()
        {
            let queue = &mut self.queues[usize::from(partition.0)];
            if queue.paused_until.is_none() {
                let count = queue.keys.len().min(limit - keys.len());
                keys.extend((keys.len() as u32..).zip(queue.keys.drain(..count)));
                if queue.keys.is_empty() {
                    queue.keys.shrink_to(RETAINED_CAPACITY);
                }
            }
            queue.is_scheduled = false;
            self.schedule(partition);
        }
        if keys.is_empty() {
            return None;
        }
        let connection = self.connection(node);
        connection.keys_in_flight += keys.len();
        connection.unacknowledged_batches += 1;
        self.next_batch += 1;
        let message = keys.iter().map(|(_, key)| (key.group, key.bytes.clone()));
        let action = Action::Invalidate {
            node,
            batch: self.next_batch,
            keys: message.collect(),
        };
        let batch = Batch {
            node,
            deadline: now.plus(BATCH_TIMEOUT_MS),
            has_response: false,
            in_flight: keys.len(),
            keys,
        };
        self.insert_batch(self.next_batch, batch);
        Some(action)
    }
}
