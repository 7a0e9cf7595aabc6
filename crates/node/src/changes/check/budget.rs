//! Limits the background checks of a cluster to 1% of one database backend's time. Pure.

use std::time::Duration;

use gcache_types::ids::{Millis, as_millis};

/// The cluster earns one unit of query time in this many.
const TIME_RATIO: u32 = 100;

/// How long unused time stays available, so that one delayed response causes no pause.
const CARRY_OVER_MS: u64 = 10_000;

/// The time in which one of the cluster's `budgets` earns `cost`.
pub(super) fn earning_time_ms(cost: Duration, budgets: usize) -> u64 {
    as_millis(cost * TIME_RATIO) * budgets.max(1) as u64
}

/// An equal share of the query time.
pub(super) struct CheckBudget {
    /// When all checks so far are paid for.
    paid_at: Millis,
}

impl CheckBudget {
    pub(super) fn new(now: Millis) -> Self {
        Self { paid_at: now }
    }

    pub(super) fn allows_check(&self, now: Millis) -> bool {
        self.paid_at <= now
    }

    pub(super) fn charge(&mut self, cost: Duration, budgets: usize, now: Millis) {
        let earliest = Millis(now.0.saturating_sub(CARRY_OVER_MS));
        self.paid_at = self
            .paid_at
            .max(earliest)
            .plus(earning_time_ms(cost, budgets));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_of_any_size_spends_one_percent() {
        for (budgets, cost_ms, expected) in
            [(1, 1, 3_000), (1, 500, 60), (3, 500, 20), (50, 2, 300)]
        {
            let (mut budget, mut checks) = (CheckBudget::new(Millis(0)), 0);
            for now in (0..3_000).map(|second| Millis(second * 1_000)) {
                if budget.allows_check(now) {
                    budget.charge(Duration::from_millis(cost_ms), budgets, now);
                    checks += 1;
                }
            }
            assert_eq!(checks, expected);
        }
    }
}
