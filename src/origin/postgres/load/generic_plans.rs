//! Decides from measured executions whether a statement is prepared. No I/O.
//!
//! Planning is most of the cost of a typical join. But PostgreSQL may give a prepared statement a generic plan, which
//! assumes average arguments and can read a whole table for a rare one. So prepared executions spend a credit that they
//! earn by being faster than unprepared ones, and each has a time limit.

use std::time::Duration;

use tokio::time::Instant;

use crate::overload::slots::FAST;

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

/// The executions of one form of a statement.
#[derive(Default)]
pub(super) struct PlanCosts {
    loads: u32,
    /// The mean time of recent unprepared executions, in seconds.
    unprepared: Option<f64>,
    /// The spent part of [`MAX_CREDIT`].
    spent: f64,
    /// What prepared executions have saved since the last cancellation, if there was one.
    saved: Option<f64>,
    /// When the last prepared execution ended.
    prepared_at: Option<Instant>,
}

impl PlanCosts {
    /// Counts a load, and returns its time limit if it is to be prepared.
    pub(super) fn choose(&mut self, now: Instant) -> Option<Duration> {
        self.loads = self.loads.wrapping_add(1);
        if (self.prepared_at.take_if(|at| now >= *at + DEBT_LIFETIME)).is_some() {
            self.spent = 0.0;
        }
        let is_sample =
            self.loads <= UNPREPARED_LOADS || self.loads.is_multiple_of(SAMPLE_INTERVAL);
        // Planning is a small part of a slower statement.
        let mean = self.unprepared.filter(|it| *it < FAST.as_secs_f64())?;
        (!is_sample && self.spent < MAX_CREDIT)
            .then(|| FAST + Duration::from_secs_f64(LIMIT_FACTOR * mean))
    }

    pub(super) fn record_unprepared(&mut self, elapsed: Duration) {
        let seconds = elapsed.as_secs_f64();
        let mean = self.unprepared.get_or_insert(seconds);
        *mean += (seconds - *mean) * SAMPLE_WEIGHT;
        self.spent = (self.spent - seconds * REPAID_SHARE).max(0.0);
    }

    pub(super) fn record_prepared(&mut self, elapsed: Duration, now: Instant) {
        let excess = elapsed.as_secs_f64() - self.unprepared.unwrap_or_default();
        (self.spent, self.prepared_at) = ((self.spent + excess).max(0.0), Some(now));
        self.saved = self.saved.map(|it| it - excess);
    }

    /// Counts a prepared execution that has reached its limit. A busy server explains a rare one.
    pub(super) fn record_cancellation(&mut self, now: Instant) {
        if (self.saved.replace(0.0)).is_some_and(|it| it < CANCELLATION_COST) {
            self.spent += CANCELLATION_COST;
        }
        self.prepared_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With just-in-time compilation, which cannot be interrupted.
    const CANCELLED: Duration = Duration::from_millis(300);
    const LOADS: u32 = 100_000;
    const UNPREPARED: Duration = Duration::from_millis(1);

    /// The mean time of a load relative to an unprepared one, given the time of each prepared execution in microseconds.
    fn relative_cost(prepared: impl Fn(u32) -> u64) -> f64 {
        let (mut costs, mut total, started_at) =
            (PlanCosts::default(), Duration::ZERO, Instant::now());
        for number in 0..LOADS {
            let time = Duration::from_micros(prepared(number));
            let limit = costs.choose(started_at + total);
            match limit {
                Some(limit) if time > limit => {
                    total += CANCELLED;
                    costs.record_cancellation(started_at + total);
                }
                Some(_) => {
                    total += time;
                    costs.record_prepared(time, started_at + total);
                }
                None => {}
            }
            if limit.is_none_or(|it| time > it) {
                total += UNPREPARED;
                costs.record_unprepared(UNPREPARED);
            }
        }
        total.div_duration_f64(UNPREPARED * LOADS)
    }

    #[test]
    fn a_faster_plan_is_used_despite_noise() {
        assert!(relative_cost(|_| 200) < 0.23);
        assert!(relative_cost(|it| if it % 200 == 1 { 20_000 } else { 200 }) < 0.33);
    }

    #[test]
    fn a_plan_that_is_slow_for_some_arguments_adds_little() {
        for (interval, micros) in [(1, 1_500), (1, 30_000), (7, 9_000), (49, 60_000_000)] {
            let cost = relative_cost(|it| if it % interval == 0 { micros } else { 200 });
            assert!(cost < 1.03, "{interval}, {micros}: {cost}");
        }
    }

    #[test]
    fn a_debt_expires() {
        let (mut costs, now) = (PlanCosts::default(), Instant::now());
        for _ in 0..UNPREPARED_LOADS {
            assert_eq!(costs.choose(now), None);
            costs.record_unprepared(UNPREPARED);
        }
        let limit = costs.choose(now).unwrap();
        costs.record_cancellation(now);
        assert_eq!(costs.choose(now), Some(limit));
        costs.record_cancellation(now);
        assert_eq!(costs.choose(now), None);
        assert_eq!(costs.choose(now + DEBT_LIFETIME), Some(limit));
    }
}
