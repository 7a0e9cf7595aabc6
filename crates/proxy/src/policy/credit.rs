//! Limits what the lookups of one shape can lose by missing. Pure.
//!
//! gcache improves on the store only where a read recurs after its tables have changed, or on another host. Whether it
//! still has the result then shows only in its replies. No decision here affects a result.

use std::time::Duration;

/// Beside this time, a miss costs little, and a stampede or a restart much.
const SLOW: Duration = Duration::from_millis(20);

/// About what the database spends on gcache's analysis of a statement, and on the misses that fill its cache.
const LEARNING_COST: Duration = Duration::from_millis(60);

/// What a trial may lose. Single lookups would always miss, because results expire while they are not looked up.
const TRIAL_CREDIT: Duration = Duration::from_millis(60);

/// From this balance on, new values are looked up too.
const AMPLE_CREDIT: Duration = Duration::from_millis(100);

/// Earlier hits pay for up to this much, such as the misses after the loss of a node.
const MAX_CREDIT: Duration = Duration::from_secs(2);

/// Misses may add one part in this many to the time of the recurring reads.
const TRIAL_SHARE: u32 = 32;

/// A miss takes a check, gcache's barrier and its load, which together exceed an execution by about this many hits.
const MISS_COST: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Credit {
    /// What lookups would have saved if all had hit, until that reaches [`LEARNING_COST`].
    forgone: Duration,
    /// What further misses may cost.
    balance: Duration,
    /// What has been put aside for the next trial.
    savings: Duration,
}

impl Credit {
    fn add(&mut self, gain: Duration) {
        self.balance = (self.balance + gain).min(MAX_CREDIT);
    }

    /// A read that has not recurred here needs ample evidence that others hit.
    pub(super) fn allows(&self, execution: Duration, recurs: bool) -> bool {
        execution >= SLOW || self.balance > AMPLE_CREDIT * u32::from(!recurs)
    }

    /// Takes the execution of a recurring read, and the database's cost of a hit.
    pub(super) fn record_recurrence(&mut self, execution: Duration, hit: Duration) {
        if self.forgone < LEARNING_COST {
            self.forgone += execution.saturating_sub(hit);
            self.add(TRIAL_CREDIT * u32::from(self.forgone >= LEARNING_COST));
        } else if self.balance < AMPLE_CREDIT {
            self.savings += execution / TRIAL_SHARE;
            if self.savings >= TRIAL_CREDIT {
                self.savings = Duration::ZERO;
                self.add(TRIAL_CREDIT);
            }
        }
    }

    /// `hit` is overestimated while the host is busy, so a hit never takes credit, and a miss no more than two executions.
    /// The [route](super::cost) ends the lookups if hits stay slow.
    pub(super) fn record_lookup(&mut self, is_hit: bool, execution: Duration, hit: Duration) {
        if is_hit {
            self.add(execution.saturating_sub(hit));
        } else {
            self.balance = self.balance.saturating_sub(MISS_COST * hit.min(execution));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// The lookups among the last 1,000 of 4,000 reads, if a lookup of that number hits.
    fn lookups(execution: Duration, recurs: bool, hits: impl Fn(u32) -> bool) -> usize {
        let mut credit = Credit::default();
        let is_looked_up = |index: &u32| {
            let is_allowed = credit.allows(execution, recurs);
            if is_allowed {
                credit.record_lookup(hits(*index), execution, MS);
            } else if recurs {
                credit.record_recurrence(execution, MS);
            }
            is_allowed
        };
        (0..4_000)
            .filter(is_looked_up)
            .filter(|it| *it >= 3_000)
            .count()
    }

    #[test]
    fn lookups_continue_while_enough_of_them_hit() {
        assert_eq!(lookups(5 * MS, true, |it| it % 2 == 0), 1_000);
        assert_eq!(lookups(5 * MS, true, |it| it > 1_500), 1_000);
        assert!((1..100).contains(&lookups(5 * MS, true, |it| it < 1_500)));
    }

    /// The lookups among the last 200 reads of 8 ms, if each of 20 results expires after about 80 reads. From read 1,000
    /// on, a fault lasts for `length` reads. A long one is followed by 1,000 reads, and a short one by 200.
    fn lookups_after_fault(seed: u64, length: u32, can_hit: bool, faulty_hit: Duration) -> usize {
        let (mut credit, mut rng) = (Credit::default(), fastrand::Rng::with_seed(seed));
        let mut is_cached = [false; 20];
        let is_looked_up = |index: &u32| {
            let is_faulty = (1_000..1_000 + length).contains(index);
            is_cached[rng.usize(..20)] &= !index.is_multiple_of(4);
            let (key, is_allowed) = (rng.usize(..20), credit.allows(8 * MS, true));
            let hit = if is_faulty { faulty_hit } else { 3 * MS / 2 };
            if is_allowed {
                let is_hit =
                    std::mem::replace(&mut is_cached[key], true) && (can_hit || !is_faulty);
                credit.record_lookup(is_hit, 8 * MS, hit);
            } else {
                credit.record_recurrence(8 * MS, hit);
            }
            is_allowed
        };
        let end = 1_000 + length + if length < 1_000 { 200 } else { 1_000 };
        (0..end)
            .filter(is_looked_up)
            .filter(|it| *it >= end - 200)
            .count()
    }

    #[test]
    fn lookups_outlast_a_fault_or_resume_after_it() {
        for seed in 0..50 {
            assert_eq!(
                lookups_after_fault(seed, 100, true, 20 * MS),
                200,
                "slow checks, {seed}"
            );
            assert_eq!(
                lookups_after_fault(seed, 100, false, 3 * MS),
                200,
                "a lost node, {seed}"
            );
            assert_eq!(
                lookups_after_fault(seed, 2_000, false, 3 * MS),
                200,
                "only misses, {seed}"
            );
        }
    }

    #[test]
    fn only_a_slow_read_is_looked_up_without_recurring() {
        assert_eq!(lookups(5 * MS, false, |_| true), 0);
        assert_eq!(lookups(SLOW, false, |_| false), 1_000);
    }
}
