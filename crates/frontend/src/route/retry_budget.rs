//! The retry budget, which keeps retries from amplifying the load on failing nodes. Pure; time is an argument.
//!
//! As in Finagle's and tower's budgets: over the last ten seconds, retries may be a share of the
//! first attempts plus a floor per second.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use gcache_types::ids::Millis;

const WINDOW_SECONDS: u64 = 10;
const SLOTS: usize = WINDOW_SECONDS as usize;

/// The low bits of a [`Count`], which hold the count. The high bits hold the timestamp in seconds.
const COUNT_BITS: u32 = 32;

/// A lock-free counter of the events in one second.
#[derive(Default)]
struct Count(AtomicU64);

impl Count {
    fn add(&self, second: u64, count: u64) {
        // The first event of a second resets the count. Losing an update between the load and the store is harmless.
        if self.0.load(Ordering::Relaxed) >> COUNT_BITS == second {
            self.0.fetch_add(count, Ordering::Relaxed);
        } else {
            self.0
                .store(second << COUNT_BITS | count, Ordering::Relaxed);
        }
    }

    /// Returns the count, or 0 if its second precedes `since`.
    fn count_since(&self, since: u64) -> u64 {
        let packed = self.0.load(Ordering::Relaxed);
        if packed >> COUNT_BITS >= since {
            packed & (u64::MAX >> COUNT_BITS)
        } else {
            0
        }
    }
}

/// A ring buffer with one counter for each second of the window.
type Counts = [Count; SLOTS];

/// Returns the counter for `second`.
fn counter_at(counts: &Counts, second: u64) -> &Count {
    &counts[(second % WINDOW_SECONDS) as usize]
}

/// Counts first attempts and grants retries. Shared by all requests of a frontend.
pub(crate) struct RetryBudget {
    ratio: f64,
    floor_per_second: u32,
    first_attempts: Counts,
    /// Locked while a retry is granted, so that concurrent retries cannot overspend the budget.
    retries: Mutex<Counts>,
}

impl RetryBudget {
    /// Allows `ratio` retries per first attempt, plus `floor_per_second`.
    pub(crate) fn new(ratio: f64, floor_per_second: u32) -> Self {
        Self {
            ratio,
            floor_per_second,
            first_attempts: Counts::default(),
            retries: Mutex::default(),
        }
    }

    /// Counts a first attempt.
    pub(crate) fn first_attempt(&self, now: Millis) {
        self.count_first_attempts(now, 1);
    }

    /// Counts the first attempts of a batch.
    pub(crate) fn count_first_attempts(&self, now: Millis, count: u64) {
        let second = now.0 / 1000;
        counter_at(&self.first_attempts, second).add(second, count);
    }

    /// Withdraws one retry from the budget. Returns false if the budget is exhausted.
    pub(crate) fn may_retry(&self, now: Millis) -> bool {
        let retries = self.retries.lock();
        let second = now.0 / 1000;
        let since = second.saturating_sub(WINDOW_SECONDS - 1);
        let sum = |counts: &Counts| {
            counts
                .iter()
                .map(|count| count.count_since(since))
                .sum::<u64>()
        };
        let (first_attempts, spent) = (sum(&self.first_attempts), sum(&retries));
        let floor = u64::from(self.floor_per_second) * WINDOW_SECONDS;
        let granted = (spent as f64) < (first_attempts as f64).mul_add(self.ratio, floor as f64);
        if granted {
            counter_at(&retries, second).add(second, 1);
        }
        granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(budget: &RetryBudget, now: u64, tries: usize) -> usize {
        (0..tries).filter(|_| budget.may_retry(Millis(now))).count()
    }

    #[test]
    fn an_idle_frontend_has_the_minimum_budget() {
        let budget = RetryBudget::new(0.2, 10);
        assert_eq!(granted(&budget, 5_000, 1_000), 100);
        assert_eq!(
            granted(&budget, 14_999, 1_000),
            0,
            "still inside the window"
        );
        assert_eq!(granted(&budget, 15_000, 1_000), 100);
    }

    #[test]
    fn a_busy_frontend_has_a_share_of_the_last_ten_seconds_of_requests() {
        let budget = RetryBudget::new(0.2, 0);
        for ms in 0..10_000 {
            budget.first_attempt(Millis(ms));
        }
        assert_eq!(granted(&budget, 9_999, 10_000), 2_000);
        assert_eq!(
            granted(&budget, 30_000, 10_000),
            0,
            "old attempts earn nothing"
        );
    }

    #[test]
    fn a_zero_share_and_zero_minimum_disable_retries() {
        let budget = RetryBudget::new(0.0, 0);
        budget.first_attempt(Millis(1));
        assert_eq!(granted(&budget, 1, 10), 0);
    }
}
