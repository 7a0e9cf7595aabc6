//! Decides from measured executions whether a statement is prepared. No I/O.
//!
//! Planning is most of the cost of a typical join. But PostgreSQL may give a prepared statement a generic plan, which
//! assumes average arguments and can read a whole table for a rare one. So prepared executions spend a credit that they
//! earn by being faster than unprepared ones, and each has a time limit.
//!
//! PostgreSQL also keeps planning a prepared statement if it overestimates the generic plan, as it does for ranges. That
//! plan is then forced, with a credit of its own.

use std::time::Duration;

use tokio::time::Instant;

use gcache_types::overload::slots::FAST;

/// A statement that is loaded less often would not repay a plan on each connection.
const UNPREPARED_LOADS: u32 = 16;

/// One in this many later loads is unprepared, to keep its time current.
const SAMPLE_INTERVAL: u32 = 32;

/// The weight of the newest execution in the mean time.
const SAMPLE_WEIGHT: f64 = 0.125;

/// The initial and highest credit, in seconds. It absorbs the noise of a busy server.
const MAX_CREDIT: f64 = 0.05;

/// A prepared execution may take [`FAST`] and this many unprepared ones.
const LIMIT_FACTOR: f64 = 4.0;

/// An unprepared execution repays this share of its time, which bounds the cost of retrying a bad plan.
const REPAID_SHARE: f64 = 0.02;

/// What a cancellation can cost, in seconds. The server notices a closed connection late, and must accept a new one.
const CANCELLATION_COST: f64 = 0.5;

/// A debt expires, because statistics and indexes change.
const DEBT_LIFETIME: Duration = Duration::from_mins(15);

/// Forcing a generic plan takes a transaction, which a cheaper statement would not repay. In seconds.
const MIN_FORCED_COST: f64 = 1e-3;

/// A prepared execution that takes this share of an unprepared one has probably been planned again.
const REPLANNED_SHARE: f64 = 0.6;

/// The score at which a generic plan is forced. An execution that was planned again adds two, and any other subtracts
/// one. It exceeds what the first five executions on a few connections add, which PostgreSQL always plans.
const FORCING_SCORE: u32 = 32;

/// While a plan is forced, one in this many loads tests whether that is still needed.
const UNFORCED_INTERVAL: u32 = 4 * SAMPLE_INTERVAL;

/// How a load is prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Attempt {
    /// Whether it must use the generic plan. Otherwise PostgreSQL decides, by its estimates.
    pub(super) is_forced: bool,
    /// The time after which it is repeated unprepared.
    pub(super) limit: Duration,
}

/// The balance of one kind of prepared execution against unprepared ones.
#[derive(Default)]
struct Credit {
    /// The spent part of [`MAX_CREDIT`].
    spent: f64,
    /// What the executions have saved since the last cancellation, if there was one.
    saved: Option<f64>,
    /// When the last execution ended.
    used_at: Option<Instant>,
}

impl Credit {
    fn is_available(&mut self, now: Instant) -> bool {
        if (self.used_at.take_if(|at| now >= *at + DEBT_LIFETIME)).is_some() {
            self.spent = 0.0;
        }
        self.spent < MAX_CREDIT
    }
}

/// The executions of one form of a statement. Their times exclude the round trip.
#[derive(Default)]
pub(super) struct PlanCosts {
    loads: u32,
    /// The mean time of recent unprepared executions, in seconds.
    unprepared: Option<f64>,
    prepared: Credit,
    /// Never repaid, because PostgreSQL's estimates are against the plan too.
    forced: Credit,
    /// See [`FORCING_SCORE`].
    score: u32,
}

impl PlanCosts {
    /// Counts a load, and returns whether and how it is to be prepared.
    pub(super) fn choose(&mut self, now: Instant) -> Option<Attempt> {
        self.loads = self.loads.wrapping_add(1);
        if self.loads.is_multiple_of(UNFORCED_INTERVAL) && self.prepared.is_available(now) {
            self.score = self.score.saturating_sub(1);
        }
        if self.loads <= UNPREPARED_LOADS || self.loads.is_multiple_of(SAMPLE_INTERVAL) {
            return None;
        }
        // Planning is a small part of a slower statement.
        let mean = self.unprepared.filter(|it| *it < FAST.as_secs_f64())?;
        let is_forced =
            self.score == FORCING_SCORE && mean >= MIN_FORCED_COST && self.forced.is_available(now);
        (is_forced || self.prepared.is_available(now)).then(|| Attempt {
            is_forced,
            limit: FAST + Duration::from_secs_f64(LIMIT_FACTOR * mean),
        })
    }

    pub(super) fn record_unprepared(&mut self, elapsed: Duration) {
        let seconds = elapsed.as_secs_f64();
        let mean = self.unprepared.get_or_insert(seconds);
        *mean += (seconds - *mean) * SAMPLE_WEIGHT;
        self.prepared.spent = (self.prepared.spent - seconds * REPAID_SHARE).max(0.0);
    }

    pub(super) fn record_prepared(&mut self, attempt: Attempt, elapsed: Duration, now: Instant) {
        let (seconds, mean) = (elapsed.as_secs_f64(), self.unprepared.unwrap_or_default());
        let (credit, excess) = (self.credit(attempt), seconds - mean);
        (credit.spent, credit.used_at) = ((credit.spent + excess).max(0.0), Some(now));
        credit.saved = credit.saved.map(|it| it - excess);
        if !attempt.is_forced {
            self.score = if seconds > REPLANNED_SHARE * mean {
                FORCING_SCORE.min(self.score + 2)
            } else {
                self.score.saturating_sub(1)
            };
        }
    }

    /// Counts a prepared execution that has reached its limit, or a forced one that has failed. A busy server explains a
    /// rare one.
    pub(super) fn record_cancellation(&mut self, attempt: Attempt, now: Instant) {
        let credit = self.credit(attempt);
        if (credit.saved.replace(0.0)).is_some_and(|it| it < CANCELLATION_COST) {
            credit.spent += CANCELLATION_COST;
        }
        credit.used_at = Some(now);
        // PostgreSQL has probably chosen the generic plan by itself.
        if !attempt.is_forced {
            self.score = 0;
        }
    }

    fn credit(&mut self, attempt: Attempt) -> &mut Credit {
        if attempt.is_forced {
            &mut self.forced
        } else {
            &mut self.prepared
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With just-in-time compilation, which cannot be interrupted.
    const CANCELLED: Duration = Duration::from_millis(300);
    const LOADS: u32 = 100_000;
    const UNPREPARED: Duration = Duration::from_millis(1);

    /// The mean time of a load relative to an unprepared one, given the time of each prepared execution in microseconds,
    /// without and with a forced plan.
    fn relative_cost(prepared: impl Fn(u32) -> u64, forced: impl Fn(u32) -> u64) -> f64 {
        let (mut costs, mut total, started_at) =
            (PlanCosts::default(), Duration::ZERO, Instant::now());
        for number in 0..LOADS {
            if let Some(attempt) = costs.choose(started_at + total) {
                let micros = [prepared(number), forced(number)][usize::from(attempt.is_forced)];
                let time = Duration::from_micros(micros);
                if time <= attempt.limit {
                    total += time;
                    costs.record_prepared(attempt, time, started_at + total);
                    continue;
                }
                total += CANCELLED;
                costs.record_cancellation(attempt, started_at + total);
            }
            total += UNPREPARED;
            costs.record_unprepared(UNPREPARED);
        }
        total.div_duration_f64(UNPREPARED * LOADS)
    }

    #[test]
    fn a_faster_plan_is_used_despite_noise_and_need_not_be_forced() {
        assert!(relative_cost(|_| 200, |_| 900) < 0.23);
        let noisy = |it| if it % 200 == 1 { 20_000 } else { 200 };
        assert!(relative_cost(noisy, |_| 900) < 0.33);
        assert!(relative_cost(|it| if it < 500 { 900 } else { 200 }, |_| 900) < 0.23);
    }

    #[test]
    fn a_plan_is_forced_if_many_executions_are_planned_again() {
        for interval in [1, 2] {
            let prepared = |it| if it % interval == 0 { 900 } else { 200 };
            assert!(relative_cost(prepared, |_| 300) < 0.33, "{interval}");
        }
    }

    #[test]
    fn a_plan_that_is_slow_for_some_arguments_adds_little() {
        for (interval, micros) in [(1, 1_500), (1, 30_000), (7, 9_000), (49, 60_000_000)] {
            let skewed = |it| if it % interval == 0 { micros } else { 200 };
            let cost = relative_cost(skewed, skewed);
            assert!(cost < 1.03, "{interval}, {micros}: {cost}");
            let cost = relative_cost(|_| 800, skewed);
            assert!(cost < 0.82, "forced, {interval}, {micros}: {cost}");
        }
    }

    #[test]
    fn a_debt_expires() {
        let (mut costs, now) = (PlanCosts::default(), Instant::now());
        for _ in 0..UNPREPARED_LOADS {
            assert_eq!(costs.choose(now), None);
            costs.record_unprepared(UNPREPARED);
        }
        let attempt = costs.choose(now).unwrap();
        costs.record_cancellation(attempt, now);
        assert_eq!(costs.choose(now), Some(attempt));
        costs.record_cancellation(attempt, now);
        assert_eq!(costs.choose(now), None);
        assert_eq!(costs.choose(now + DEBT_LIFETIME), Some(attempt));
    }
}
