//! Queues the inputs of mapping queries, and runs one batch at a time, oldest first. Pure.

use std::collections::{BTreeMap, VecDeque};

use super::interface::{Action, Output};
use super::pending_work::{Input, PendingWork};
use crate::changes::Lsn;
use crate::ids::GroupId;

/// Maximum inputs per query. A query that returns too many keys resets its group, so batches are small.
const MAX_BATCH_INPUTS: usize = 256;

/// The visible inputs that are not yet mapped to keys.
#[derive(Debug, Default)]
pub(super) struct Mappings {
    /// The queued inputs by group and mapping. No queue is empty.
    queues: BTreeMap<(GroupId, u16), VecDeque<Input>>,
    /// The inputs of the running query. Empty if they were discarded meanwhile.
    running: Option<Vec<Input>>,
}

impl Mappings {
    pub(super) fn push(&mut self, input: Input) {
        let queue = self.queues.entry((input.group, input.mapping));
        queue.or_default().push_back(input);
    }

    pub(super) fn poll(&mut self, output: &mut Output) {
        if self.running.is_some() {
            return;
        }
        let queues = self.queues.iter_mut();
        let Some((&(group, mapping), queue)) = queues.min_by_key(|(_, queue)| queue[0].resume_lsn)
        else {
            return;
        };
        let batch: Vec<Input> = queue.drain(..queue.len().min(MAX_BATCH_INPUTS)).collect();
        if queue.is_empty() {
            self.queues.remove(&(group, mapping));
        } else if queue.len() < queue.capacity() / 4 {
            queue.shrink_to(2 * queue.len());
        }
        let mut inputs: Vec<_> = batch.iter().map(|input| input.bytes.clone()).collect();
        inputs.sort_unstable();
        inputs.dedup();
        self.running = Some(batch);
        output.actions.push(Action::Map {
            group,
            mapping,
            inputs,
        });
    }

    /// Completes the running query. Returns the group and resume LSN of its result, or `None` if its inputs were
    /// discarded.
    pub(super) fn finish(&mut self, pending_work: &mut PendingWork) -> Option<(GroupId, Lsn)> {
        let batch = self.running.take()?;
        batch
            .iter()
            .for_each(|input| pending_work.finish_input(input));
        batch
            .iter()
            .map(|input| (input.group, input.resume_lsn))
            .min()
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
        let inputs = queues.flat_map(|(_, queue)| queue).chain(running);
        let finished = inputs.inspect(|input| pending_work.finish_input(input));
        finished.map(|input| input.resume_lsn).min()
    }
}
