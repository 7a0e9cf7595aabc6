//! The barriers that cover one group. Pure.

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::RwLock;

use crate::changes::{PartitionSet, Position};
use gcache_types::ids::{Millis, Partition};

/// Maximum barriers with pending partitions per series (periodic, immediate). Dropping a barrier only loses coverage.
const MAX_PARTIAL: usize = 64;

/// A group's `Started` record in a view, or zeros while it has none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Start {
    pub(super) id: u64,
    /// A reader of an earlier term may not know all partitions or statements, so its barriers do not count.
    pub(super) term: u64,
}

/// The request, position and time that one barrier covers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) term: u64,
    pub(super) request: u64,
    pub(super) position: Position,
    /// When the request was sent, if it was periodic.
    pub(super) sent_at: Option<Millis>,
}

/// The barriers for a group's current `Started` record.
#[derive(Debug, Default)]
pub(super) struct GroupCoverage {
    /// The ID of the `Started` record. Written under the lock, after `complete_time` is cleared.
    start: AtomicU64,
    /// Send time of `Barriers::periodic.complete` plus 1, or 0 if none. Lets the hit path skip the lock.
    complete_time: AtomicU64,
    /// The term of that barrier. Written after `complete_time`, and read before it.
    complete_term: AtomicU64,
    barriers: RwLock<Barriers>,
}

/// Two separate series, so that frequent immediate barriers do not evict periodic barriers.
#[derive(Debug, Default)]
struct Barriers {
    periodic: Series,
    immediate: Series,
}

#[derive(Debug, Default)]
struct Series {
    /// The latest barrier without pending partitions.
    complete: Option<Progress>,
    /// Later barriers and their pending partitions, in the order of their requests.
    partial: VecDeque<(Progress, PartitionSet)>,
}

impl GroupCoverage {
    pub(super) fn record(&self, start: u64, progress: Progress, pending: &PartitionSet) {
        let mut barriers = self.barriers.write();
        let existing = self.start.load(SeqCst);
        if start < existing || start == 0 {
            return;
        }
        if start > existing {
            *barriers = Barriers::default();
            self.complete_time.store(0, SeqCst);
            self.start.store(start, SeqCst);
        }
        let Some(sent_at) = progress.sent_at else {
            return barriers.immediate.record(progress, pending);
        };
        barriers.periodic.record(progress, pending);
        if pending.is_empty() {
            self.complete_time.fetch_max(sent_at.plus(1).0, SeqCst);
            self.complete_term.store(progress.term, SeqCst);
        }
    }

    pub(super) fn clear(&self) {
        let mut barriers = self.barriers.write();
        *barriers = Barriers::default();
        self.complete_time.store(0, SeqCst);
        self.start.store(0, SeqCst);
    }

    /// The time up to which all partitions are covered.
    ///
    /// If the group restarts between the atomic loads, the caller's epoch check rejects the result.
    #[inline]
    pub(super) fn complete_time(&self, start: Start) -> Option<Millis> {
        if self.start.load(SeqCst) != start.id || self.complete_term.load(SeqCst) < start.term {
            return None;
        }
        self.complete_time.load(SeqCst).checked_sub(1).map(Millis)
    }

    /// The time up to which each of `partitions` is covered.
    pub(super) fn common_time(
        &self,
        start: Start,
        partitions: impl Iterator<Item = Partition>,
    ) -> Option<Millis> {
        let periodic = &self.barriers.read().periodic;
        if self.start.load(SeqCst) != start.id {
            return None;
        }
        if periodic.partial.is_empty() {
            return periodic
                .complete
                .filter(|it| it.term >= start.term)?
                .sent_at;
        }
        // `None` sorts first.
        partitions
            .map(|partition| periodic.latest(start, partition)?.sent_at)
            .min()?
    }

    /// The latest periodic and the latest immediate barrier that cover `partition`.
    pub(super) fn latest(&self, start: Start, partition: Partition) -> [Option<Progress>; 2] {
        let barriers = self.barriers.read();
        if self.start.load(SeqCst) != start.id {
            return [None; 2];
        }
        [&barriers.periodic, &barriers.immediate].map(|series| series.latest(start, partition))
    }

    /// The latest periodic and the latest immediate barrier without pending partitions.
    pub(super) fn complete(&self, start: Start) -> impl Iterator<Item = Progress> + use<> {
        let barriers = self.barriers.read();
        let is_current = self.start.load(SeqCst) == start.id;
        let complete = [barriers.periodic.complete, barriers.immediate.complete];
        (complete.into_iter().flatten()).filter(move |it| is_current && it.term >= start.term)
    }
}

impl Series {
    fn record(&mut self, progress: Progress, pending: &PartitionSet) {
        let request = progress.request;
        // A shared barrier repeats the request number with a higher position.
        let order = |it: Progress| (it.request, it.position.lsn);
        if self
            .complete
            .is_some_and(|existing| order(existing) >= order(progress))
        {
            return;
        }
        let partial = &mut self.partial;
        if pending.is_empty() {
            self.complete = Some(progress);
            return partial.retain(|(existing, _)| existing.request > request);
        }
        match partial.binary_search_by_key(&request, |(existing, _)| existing.request) {
            Ok(index) => partial[index] = (progress, pending.clone()),
            Err(index) => partial.insert(index, (progress, pending.clone())),
        }
        if partial.len() > MAX_PARTIAL {
            partial.pop_front();
        }
    }

    fn latest(&self, start: Start, partition: Partition) -> Option<Progress> {
        let mut partial = self.partial.iter().rev();
        let found = partial.find(|(_, pending)| !pending.contains(partition));
        found
            .map(|(progress, _)| *progress)
            .or(self.complete)
            .filter(|it| it.term >= start.term)
    }
}
