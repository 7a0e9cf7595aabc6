//! Per-group queues of pending origin loads. Pure; time is an argument.
//!
//! Each group has one queue for misses and one for refreshes, each with its own concurrency limit. A miss blocks its
//! callers, whereas a refresh's callers already have a stale value. Refreshes therefore never use the capacity of
//! misses, and are shed first.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use crate::ids::as_millis;
use crate::ids::{GroupId, Millis};

/// The priority class of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Class {
    /// A cache miss, which blocks its callers.
    Miss,
    /// A background load that starts without waiters, such as the refresh of a stale entry.
    Refresh,
}

/// Identifies a queue and its concurrency limit.
pub type QueueId = (GroupId, Class);

/// The limits of the queues.
#[derive(Clone, Copy, Debug)]
pub struct QueueLimits {
    /// Maximum concurrent origin calls per group for misses.
    pub miss_calls: usize,
    /// Maximum concurrent origin calls per group for refreshes.
    pub refresh_calls: usize,
    /// Maximum queued misses across all groups.
    pub misses: usize,
    /// Maximum queued refreshes per group.
    pub refreshes: usize,
    /// Maximum time in the queue.
    pub timeout: Duration,
}

/// Each group must leave 1/N of the queue capacity to others, so that a slow table cannot starve them.
const RESERVED_DIVISOR: usize = 4;

/// A queued item.
#[derive(Debug)]
pub struct Queued<T> {
    /// The value that the caller enqueued.
    pub item: T,
    /// The first caller's deadline. After it, the miss is loaded only if it has other waiters.
    pub deadline: Millis,
    enqueued_at: Millis,
}

struct Queue<T> {
    waiting: VecDeque<Queued<T>>,
    /// Calls in flight.
    running: usize,
    /// Whether a task is enforcing the queue timeout.
    has_timer: bool,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self {
            waiting: VecDeque::new(),
            running: 0,
            has_timer: false,
        }
    }
}

/// The caller's next action after [`Queues::enqueue`].
#[derive(Debug)]
pub enum EnqueueResult<T> {
    /// A concurrency slot was acquired: call [`Queues::take`] until it returns `None`.
    StartWorker,
    /// Poll [`Queues::overdue`] until it returns no next deadline.
    StartTimer,
    /// No action is needed.
    Wait,
    /// The item was not queued, because the queue is full.
    Full(T),
}

/// The queues of one node.
pub struct Queues<T> {
    limits: QueueLimits,
    queues: HashMap<QueueId, Queue<T>>,
    /// Queued misses across all groups.
    misses: usize,
}

impl<T> Queues<T> {
    /// Starts with no queued misses.
    pub fn new(limits: QueueLimits) -> Self {
        Self {
            limits,
            queues: HashMap::new(),
            misses: 0,
        }
    }

    /// The number of queued misses.
    pub fn misses(&self) -> usize {
        self.misses
    }

    /// Enqueues an item with its caller's `deadline`. `call_factor` multiplies the queue's concurrency limit.
    pub fn enqueue(
        &mut self,
        queue: QueueId,
        item: T,
        call_factor: usize,
        deadline: Millis,
        now: Millis,
    ) -> EnqueueResult<T> {
        let has_free_slot = self.running(queue) < self.concurrency_limit(queue.1) * call_factor;
        if !has_free_slot && self.is_full(queue) {
            return EnqueueResult::Full(item);
        }
        let state = self.queues.entry(queue).or_default();
        state.waiting.push_back(Queued {
            item,
            deadline,
            enqueued_at: now,
        });
        self.misses += usize::from(queue.1 == Class::Miss);
        if has_free_slot {
            state.running += 1;
            EnqueueResult::StartWorker
        } else if !std::mem::replace(&mut state.has_timer, true) {
            EnqueueResult::StartTimer
        } else {
            EnqueueResult::Wait
        }
    }

    /// Dequeues up to `max` items for one origin call. If the queue is empty, releases the concurrency slot and returns
    /// `None`.
    ///
    /// The order is FIFO until the oldest item has waited for half the timeout. Some items will then time out in any
    /// order, so it switches to LIFO, because the newest callers are the most likely to still be waiting (adaptive
    /// LIFO: Maurer, "Fail at Scale", ACM Queue 13(8), 2015).
    ///
    /// With `priority`, the highest-ranked items go first. This is for an origin that cannot serve every load.
    pub fn take(
        &mut self,
        queue: QueueId,
        max: usize,
        now: Millis,
        priority: Option<&dyn Fn(&T) -> usize>,
    ) -> Option<Vec<Queued<T>>> {
        let state = self.queues.get_mut(&queue)?;
        let Some(oldest) = state.waiting.front() else {
            state.running -= 1;
            self.drop_idle(queue);
            return None;
        };
        let is_late = now.since(oldest.enqueued_at) * 2 >= as_millis(self.limits.timeout);
        let count = max.min(state.waiting.len());
        if let Some(priority) = priority.filter(|_| count < state.waiting.len()) {
            let all = state.waiting.make_contiguous();
            all.sort_by_cached_key(|queued| std::cmp::Reverse(priority(&queued.item)));
            let taken: Vec<_> = state.waiting.drain(..count).collect();
            // Restore the arrival order of the remaining items.
            let rest = state.waiting.make_contiguous();
            rest.sort_by_key(|queued| queued.enqueued_at);
            self.record_dequeued(queue, taken.len());
            return Some(taken);
        }
        let taken: Vec<_> = if is_late {
            state.waiting.drain(state.waiting.len() - count..).collect()
        } else {
            state.waiting.drain(..count).collect()
        };
        self.record_dequeued(queue, taken.len());
        Some(taken)
    }

    /// Removes timed-out items. Also returns the next deadline, or `None` if the queue is empty.
    pub fn overdue(&mut self, queue: QueueId, now: Millis) -> (Vec<T>, Option<Millis>) {
        let timeout = as_millis(self.limits.timeout);
        let Some(state) = self.queues.get_mut(&queue) else {
            return (Vec::new(), None);
        };
        let late = state.waiting.iter();
        let late = late.take_while(|queued| now.since(queued.enqueued_at) >= timeout);
        let late = late.count();
        let overdue: Vec<_> = state.waiting.drain(..late).map(|late| late.item).collect();
        let next = state
            .waiting
            .front()
            .map(|first| first.enqueued_at.plus(timeout));
        if next.is_none() {
            state.has_timer = false;
            self.drop_idle(queue);
        }
        self.record_dequeued(queue, overdue.len());
        (overdue, next)
    }

    /// Drains a queue and releases one of its concurrency slots.
    pub fn abandon(&mut self, queue: QueueId) -> Vec<Queued<T>> {
        let Some(state) = self.queues.get_mut(&queue) else {
            return Vec::new();
        };
        state.running -= 1;
        let waiting = Vec::from(std::mem::take(&mut state.waiting));
        self.record_dequeued(queue, waiting.len());
        waiting
    }

    fn running(&self, queue: QueueId) -> usize {
        self.queues.get(&queue).map_or(0, |state| state.running)
    }

    fn waiting(&self, queue: QueueId) -> usize {
        self.queues
            .get(&queue)
            .map_or(0, |state| state.waiting.len())
    }

    fn concurrency_limit(&self, class: Class) -> usize {
        match class {
            Class::Miss => self.limits.miss_calls,
            Class::Refresh => self.limits.refresh_calls,
        }
    }

    fn is_full(&self, queue: QueueId) -> bool {
        let (group, class) = queue;
        match class {
            Class::Miss => {
                let max = self.limits.misses;
                let share = max - max / RESERVED_DIVISOR;
                self.misses >= max || self.waiting(queue) >= share
            }
            Class::Refresh => {
                let misses = (group, Class::Miss);
                let has_miss_backlog = self.waiting(misses) > 0
                    && self.running(misses) >= self.concurrency_limit(Class::Miss);
                has_miss_backlog || self.waiting(queue) >= self.limits.refreshes
            }
        }
    }

    fn record_dequeued(&mut self, queue: QueueId, items: usize) {
        if queue.1 == Class::Miss {
            self.misses -= items;
        }
    }

    /// Removes a queue that has no calls in flight and no timeout task.
    fn drop_idle(&mut self, queue: QueueId) {
        let state = self.queues.get(&queue);
        if state.is_some_and(|state| state.running == 0 && !state.has_timer) {
            self.queues.remove(&queue);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);
    const MISSES: QueueId = (GROUP, Class::Miss);
    const REFRESHES: QueueId = (GROUP, Class::Refresh);
    const NEVER: Millis = Millis(u64::MAX);

    /// Limits: one concurrent call, eight queued misses, two queued refreshes, and a one-second timeout.
    fn queues() -> Queues<u64> {
        Queues::new(QueueLimits {
            miss_calls: 1,
            refresh_calls: 1,
            misses: 8,
            refreshes: 2,
            timeout: Duration::from_secs(1),
        })
    }

    fn enter(queues: &mut Queues<u64>, queue: QueueId, item: u64, now: u64) -> EnqueueResult<u64> {
        queues.enqueue(queue, item, 1, NEVER, Millis(now))
    }

    fn take(queues: &mut Queues<u64>, queue: QueueId, max: usize, now: u64) -> Option<Vec<u64>> {
        let taken = queues.take(queue, max, Millis(now), None)?;
        Some(taken.into_iter().map(|queued| queued.item).collect())
    }

    #[test]
    fn misses_and_refreshes_never_use_each_others_slots() {
        let mut queues = queues();
        for queue in [REFRESHES, MISSES] {
            assert!(matches!(
                enter(&mut queues, queue, 1, 0),
                EnqueueResult::StartWorker
            ));
            assert!(matches!(
                enter(&mut queues, queue, 2, 0),
                EnqueueResult::StartTimer
            ));
        }
        assert_eq!(queues.misses(), 2);
    }

    #[test]
    fn refreshes_have_their_own_queue_which_is_closed_while_misses_queue() {
        let mut queues = queues();
        assert!(matches!(
            enter(&mut queues, REFRESHES, 0, 0),
            EnqueueResult::StartWorker
        ));
        assert_eq!(take(&mut queues, REFRESHES, 9, 0), Some(vec![0]));
        assert!(matches!(
            enter(&mut queues, REFRESHES, 1, 0),
            EnqueueResult::StartTimer
        ));
        assert!(matches!(
            enter(&mut queues, REFRESHES, 2, 0),
            EnqueueResult::Wait
        ));
        assert!(matches!(
            enter(&mut queues, REFRESHES, 3, 0),
            EnqueueResult::Full(3)
        ));
        assert_eq!(take(&mut queues, REFRESHES, 9, 0), Some(vec![1, 2]));
        for miss in 0..2 {
            enter(&mut queues, MISSES, miss, 0);
        }
        assert!(matches!(
            enter(&mut queues, REFRESHES, 4, 0),
            EnqueueResult::Full(4)
        ));
        assert_eq!(take(&mut queues, MISSES, 9, 0), Some(vec![0, 1]));
        assert!(matches!(
            enter(&mut queues, REFRESHES, 5, 0),
            EnqueueResult::Wait
        ));
    }

    #[test]
    fn the_queue_is_fifo_until_items_have_waited_half_the_timeout() {
        let mut queues = queues();
        for (item, now) in [(1, 0), (2, 100), (3, 200), (4, 300)] {
            enter(&mut queues, MISSES, item, now);
        }
        assert_eq!(take(&mut queues, MISSES, 1, 499), Some(vec![1]));
        assert_eq!(take(&mut queues, MISSES, 1, 600), Some(vec![4]));
        assert_eq!(take(&mut queues, MISSES, 9, 600), Some(vec![2, 3]));
        assert_eq!(take(&mut queues, MISSES, 9, 600), None);
    }

    #[test]
    fn a_queued_item_expires_exactly_at_its_timeout() {
        let mut queues = queues();
        for (item, now) in [(0, 0), (1, 0), (2, 0), (3, 250)] {
            enter(&mut queues, MISSES, item, now);
        }
        assert_eq!(take(&mut queues, MISSES, 1, 0), Some(vec![0]));
        let mut overdue = |now| queues.overdue(MISSES, Millis(now));
        assert_eq!(overdue(0), (vec![], Some(Millis(1_000))));
        assert_eq!(overdue(999), (vec![], Some(Millis(1_000))));
        assert_eq!(overdue(1_000), (vec![1, 2], Some(Millis(1_250))));
        assert_eq!(overdue(1_250), (vec![3], None));
        assert_eq!(queues.misses(), 0);
        assert!(matches!(
            enter(&mut queues, MISSES, 4, 2_000),
            EnqueueResult::StartTimer
        ));
    }

    #[test]
    fn an_idle_queue_is_removed() {
        let mut queues = queues();
        enter(&mut queues, MISSES, 1, 0);
        enter(&mut queues, MISSES, 2, 0);
        assert_eq!(take(&mut queues, MISSES, 9, 0), Some(vec![1, 2]));
        assert_eq!(take(&mut queues, MISSES, 9, 0), None);
        assert_eq!(queues.queues.len(), 1, "the timeout task is still running");
        assert_eq!(queues.overdue(MISSES, Millis(9)), (vec![], None));
        assert_eq!(queues.queues.len(), 0);
    }
}
