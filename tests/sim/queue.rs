//! Virtual time and the event queue. Time advances only from one event to the next.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

/// An instant or a duration of virtual time, in microseconds.
pub(crate) type Micros = u64;

/// A millisecond of virtual time.
pub(crate) const MILLISECOND: Micros = 1_000;

/// A second of virtual time.
pub(crate) const SECOND: Micros = 1_000_000;

/// Scheduled events, earliest first. Simultaneous events keep their scheduling order.
pub(crate) struct Queue<T> {
    heap: BinaryHeap<Reverse<Planned<T>>>,
    now: Micros,
    planned: u64,
}

/// One event, ordered by time and then by sequence number.
struct Planned<T> {
    at: Micros,
    number: u64,
    /// Boxed, because events are large and the heap moves its elements.
    what: Box<T>,
}

impl<T> Queue<T> {
    /// An empty queue at time zero.
    pub(crate) fn new() -> Self {
        Self {
            heap: BinaryHeap::new(),
            now: 0,
            planned: 0,
        }
    }

    /// The current time.
    pub(crate) fn now(&self) -> Micros {
        self.now
    }

    /// Schedules `what` with a delay of `after`.
    pub(crate) fn push(&mut self, after: Micros, what: T) {
        self.planned += 1;
        self.heap.push(Reverse(Planned {
            at: self.now + after,
            number: self.planned,
            what: Box::new(what),
        }));
    }

    /// Returns the next event and advances the clock to it.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let Reverse(next) = self.heap.pop()?;
        self.now = next.at;
        Some(*next.what)
    }
}

impl<T> PartialEq for Planned<T> {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl<T> Eq for Planned<T> {}

impl<T> PartialOrd for Planned<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> Ord for Planned<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

#[test]
fn events_are_ordered_by_time_then_by_insertion() {
    let mut queue = Queue::new();
    for (after, what) in [(5, 'c'), (1, 'a'), (5, 'd'), (2, 'b')] {
        queue.push(after, what);
    }
    let order: String = std::iter::from_fn(|| queue.pop()).collect();
    assert_eq!((order.as_str(), queue.now()), ("abcd", 5));
}
