//! Queues the inputs of mapping queries, and runs one batch at a time. Groups take turns. Pure.

use std::collections::{BTreeMap, VecDeque};

use super::interface::{Action, MappingFailure, Output};
use super::pending_work::{Input, PendingWork};
use crate::changes::Lsn;
use gcache_types::ids::{GroupId, Millis};

/// Maximum inputs per query.
pub(super) const MAX_BATCH_INPUTS: usize = 256;

/// The divisor of a batch that returned too many keys or took too long.
const SPLIT_FACTOR: usize = 4;

/// The range of the pause before a failed query runs again.
const MIN_RETRY_MS: u64 = 50;
const MAX_RETRY_MS: u64 = 1000;

/// How long a query is retried, or runs on split batches, before its group is reset. Meanwhile the group is behind, and the slot retains WAL.
pub(super) const RETRY_TIMEOUT_MS: u64 = 60_000;

/// The visible inputs that are not yet mapped to keys.
#[derive(Debug, Default)]
pub(super) struct Mappings {
    /// By group and mapping. Only the queue of the running query can be empty.
    queues: BTreeMap<(GroupId, u16), Queue>,
    /// The inputs of the running query. Empty if they were discarded meanwhile.
    running: Option<Vec<Input>>,
    /// The group of the last query.
    last_group: Option<GroupId>,
}

#[derive(Debug)]
struct Queue {
    inputs: VecDeque<Input>,
    batch_size: usize,
    /// The time of the first of the current series of transient failures.
    failing_since: Option<Millis>,
    retry_at: Millis,
    /// Since when `batch_size` has been below its maximum.
    split_since: Option<Millis>,
}

impl Mappings {
    pub(super) fn push(&mut self, input: Input) {
        let queue = self.queues.entry((input.group, input.mapping));
        let queue = queue.or_insert(Queue {
            inputs: VecDeque::new(),
            batch_size: MAX_BATCH_INPUTS,
            failing_since: None,
            retry_at: Millis(0),
            split_since: None,
        });
        queue.inputs.push_back(input);
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Starts a query for the next group in turn, with its oldest inputs.
    pub(super) fn poll(&mut self, now: Millis, output: &mut Output) {
        if self.is_running() {
            return;
        }
        let queues = self.queues.iter_mut();
        let due = queues.filter(|(_, queue)| output.is_due(queue.retry_at, now));
        let next = due.min_by_key(|((group, _), queue)| {
            let has_had_turn = Some(*group) <= self.last_group;
            (has_had_turn, *group, queue.inputs[0].resume_lsn)
        });
        let Some((&(group, mapping), queue)) = next else {
            return;
        };
        let size = queue.inputs.len().min(queue.batch_size);
        let batch: Vec<Input> = queue.inputs.drain(..size).collect();
        if queue.inputs.len() < queue.inputs.capacity() / 4 {
            queue.inputs.shrink_to(2 * queue.inputs.len());
        }
        let mut inputs: Vec<_> = batch.iter().map(|input| input.bytes.clone()).collect();
        inputs.sort_unstable();
        inputs.dedup();
        (self.running, self.last_group) = (Some(batch), Some(group));
        output.actions.push(Action::Map {
            group,
            mapping,
            inputs,
        });
    }

    /// Queues the inputs of the running query again, unless that cannot help. Returns whether it did.
    pub(super) fn retry(&mut self, failure: MappingFailure, now: Millis) -> bool {
        let batch = self.running.as_deref().unwrap_or_default();
        let id = batch.first().map(|input| (input.group, input.mapping));
        let Some(queue) = id.and_then(|id| self.queues.get_mut(&id)) else {
            return false;
        };
        match failure {
            MappingFailure::TooLarge if batch.iter().any(|it| it.bytes != batch[0].bytes) => {
                if now.since(*queue.split_since.get_or_insert(now)) >= RETRY_TIMEOUT_MS {
                    return false;
                }
                queue.batch_size = batch.len().div_ceil(SPLIT_FACTOR);
            }
            MappingFailure::Transient => {
                let failing_ms = now.since(*queue.failing_since.get_or_insert(now));
                if failing_ms >= RETRY_TIMEOUT_MS {
                    return false;
                }
                queue.retry_at = now.plus(failing_ms.clamp(MIN_RETRY_MS, MAX_RETRY_MS));
            }
            MappingFailure::TooLarge | MappingFailure::Permanent => return false,
        }
        for input in self.running.take().into_iter().flatten().rev() {
            queue.inputs.push_front(input);
        }
        true
    }

    /// Completes the running query. Returns the group and resume LSN of its result, or `None` if its inputs were
    /// discarded.
    pub(super) fn finish(&mut self, pending_work: &mut PendingWork) -> Option<(GroupId, Lsn)> {
        let batch = self.running.take()?;
        let (group, mapping) = batch.first().map(|input| (input.group, input.mapping))?;
        if let Some(queue) = self.queues.get_mut(&(group, mapping)) {
            queue.failing_since = None;
            queue.batch_size = (2 * queue.batch_size).min(MAX_BATCH_INPUTS);
            queue
                .split_since
                .take_if(|_| queue.batch_size == MAX_BATCH_INPUTS);
            if queue.inputs.is_empty() {
                self.queues.remove(&(group, mapping));
            }
        }
        let finished = batch
            .iter()
            .inspect(|input| pending_work.finish_input(input));
        Some((group, finished.map(|input| input.resume_lsn).min()?))
    }

    /// Drops the group's inputs. Returns their lowest resume LSN.
    pub(super) fn discard(
        &mut self,
        group: GroupId,
        pending_work: &mut PendingWork,
    ) -> Option<Lsn> {
        let queues = self.queues.extract_if(.., |(id, _), _| *id == group);
        let running = self.running.iter_mut();
        let running = running.flat_map(|batch| batch.extract_if(.., |input| input.group == group));
        let inputs = queues.flat_map(|(_, queue)| queue.inputs).chain(running);
        let finished = inputs.inspect(|input| pending_work.finish_input(input));
        finished.map(|input| input.resume_lsn).min()
    }
}
