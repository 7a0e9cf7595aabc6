//! Execution slots for the statements of statement groups, of which slow statements get only a part. Pure.
//!
//! Of six slots, slow statements hold at most four, and together with those of medium or unknown speed at most five.

use std::collections::BTreeMap;
use std::time::Duration;

/// An execution below this time is fast.
pub const FAST: Duration = Duration::from_millis(50);

/// An execution is slow from this time on. It is also the work that is lost if no slot for a slow one is free.
pub const SLOW: Duration = Duration::from_millis(250);

/// The longest execution, unless `origin.timeout` allows more.
pub const MAX_EXECUTION: Duration = Duration::from_mins(1);

/// The expected speed of a statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Speed {
    /// Expected to take less than [`FAST`].
    Fast,
    /// Includes a statement that has not run yet.
    #[default]
    Medium,
    /// Expected to take at least [`SLOW`].
    Slow,
}

impl Speed {
    const ALL: [Self; 3] = [Self::Fast, Self::Medium, Self::Slow];

    /// The expectation after an execution. It moves by one step, so that one outlier does not make a statement slow.
    pub fn after(self, elapsed: Duration) -> Self {
        match self {
            Self::Fast | Self::Medium if elapsed < FAST => Self::Fast,
            Self::Medium | Self::Slow if elapsed >= SLOW => Self::Slow,
            _ => Self::Medium,
        }
    }

    /// How many of `total` slots the statements of this or a lower speed may hold.
    pub fn limit(self, total: usize) -> usize {
        let limit = match self {
            Self::Fast => total,
            Self::Medium => total * 5 / 6,
            Self::Slow => total * 2 / 3,
        };
        limit.max(1)
    }
}

/// Identifies a statement that holds or awaits a slot.
#[derive(Clone, Copy, Debug)]
pub struct Ticket {
    number: u64,
    /// The speed with which the statement was queued.
    pub speed: Speed,
}

/// The slots of one node. `W` wakes a waiter. The caller limits the number of waiters.
pub struct Slots<W> {
    total: usize,
    /// Both are indexed by [`Speed`].
    running: [usize; 3],
    waiting: [BTreeMap<u64, W>; 3],
    tickets: u64,
}

impl<W> Default for Slots<W> {
    fn default() -> Self {
        Self {
            total: 1,
            running: [0; 3],
            waiting: Default::default(),
            tickets: 0,
        }
    }
}

impl<W> Slots<W> {
    /// Sets the number of slots, without revoking any that are held.
    pub fn resize(&mut self, total: usize) {
        self.total = total;
    }

    /// Queues a statement, and sets the number of slots to `total`.
    pub fn enter(&mut self, speed: Speed, waiter: W, total: usize) -> Ticket {
        self.total = total;
        self.tickets += 1;
        let number = self.tickets;
        self.waiting[speed as usize].insert(number, waiter);
        Ticket { number, speed }
    }

    /// Ends a wait, or releases a slot.
    pub fn leave(&mut self, Ticket { number, speed }: Ticket) {
        if self.waiting[speed as usize].remove(&number).is_none() {
            self.running[speed as usize] -= 1;
        }
    }

    /// Gives a slot to the oldest waiter that may have one. After each change, call it until it returns `None`.
    pub fn grant(&mut self) -> Option<W> {
        let eligible = Speed::ALL.into_iter().take_while(|it| self.has_room(*it));
        let heads = eligible.filter_map(|it| Some((*self.waiting[it as usize].keys().next()?, it)));
        let (number, speed) = heads.min()?;
        self.running[speed as usize] += 1;
        self.waiting[speed as usize].remove(&number)
    }

    /// Moves a statement that has run for another [`SLOW`] to the lowest speed that has room. Returns false if there is
    /// none, and the statement must then stop.
    pub fn demote(&mut self, ticket: &mut Ticket) -> bool {
        let slower = Speed::ALL.into_iter().filter(|it| *it > ticket.speed);
        let Some(speed) = slower.rev().find(|it| self.has_room(*it)) else {
            return ticket.speed == Speed::Slow;
        };
        self.running[ticket.speed as usize] -= 1;
        self.running[speed as usize] += 1;
        ticket.speed = speed;
        true
    }

    fn has_room(&self, speed: Speed) -> bool {
        self.running[speed as usize..].iter().sum::<usize>() < speed.limit(self.total)
    }
}

#[cfg(test)]
mod tests {
    use super::Speed::{Fast, Medium, Slow};
    use super::*;

    fn granted(slots: &mut Slots<Speed>) -> Vec<Speed> {
        std::iter::from_fn(|| slots.grant()).collect()
    }

    #[test]
    fn faster_statements_pass_a_backlog_of_slower_ones() {
        let mut slots = Slots::default();
        let [slow, _, fast] =
            [Slow, Medium, Fast].map(|speed| [(); 9].map(|()| slots.enter(speed, speed, 6)));
        assert_eq!(granted(&mut slots), [Slow, Slow, Slow, Slow, Medium, Fast]);
        slots.leave(slow[8]);
        assert_eq!(granted(&mut slots), []);
        slots.leave(fast[0]);
        assert_eq!(granted(&mut slots), [Fast]);
        slots.leave(slow[0]);
        assert_eq!(granted(&mut slots), [Slow]);
    }

    #[test]
    fn statements_that_turn_out_slow_keep_only_the_slow_share() {
        for (total, kept) in [(1, 1), (2, 1), (3, 2), (6, 4), (16, 10)] {
            let mut slots = Slots::default();
            let mut tickets: Vec<_> = (0..total).map(|_| slots.enter(Fast, Fast, total)).collect();
            assert_eq!(granted(&mut slots).len(), total);
            for _ in 0..2 {
                tickets.retain_mut(|ticket| slots.demote(ticket));
            }
            assert_eq!(tickets.len(), kept);
        }
    }

    #[test]
    fn one_outlier_does_not_make_a_fast_statement_slow() {
        assert_eq!(Speed::ALL.map(|it| it.after(SLOW)), [Medium, Slow, Slow]);
        assert_eq!(
            Speed::ALL.map(|it| it.after(FAST / 2)),
            [Fast, Fast, Medium]
        );
    }
}
