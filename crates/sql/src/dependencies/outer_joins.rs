//! Decides whether a load uses its statement's form with [outer joins](super::key_plan::OuterJoins). Pure.
//!
//! That form usually costs the same. But it cannot begin with a small joined table, which may be the only way to use an
//! index that starts with the foreign key. So it is compared with loads of the original.

use std::time::Duration;

use gcache_types::ids::Millis;

/// The loads with these numbers use the original, and then one in `SAMPLE_INTERVAL`. The first has cold caches.
const EARLY_SAMPLES: [u32; 3] = [1, 8, 24];
const SAMPLE_INTERVAL: u32 = 64;

/// The form may take this many times as long as the original, because it saves later loads.
const TOLERANCE: u32 = 2;

/// The limit of the time beyond that, for one load and in total.
const MAX_EXCESS: Duration = Duration::from_millis(250);

/// After a failure, the original is used for a time that doubles within these limits.
const BACKOFF_MS: (u64, u64) = (5_000, 3_600_000);

/// The loads of one statement on one node.
#[derive(Default)]
pub struct OuterJoinCosts {
    loads: u32,
    /// The mean time of recent loads of the original.
    original: Option<Duration>,
    excess: Duration,
    /// The loads with outer joins since the last failure.
    successes: u32,
    backoff_ms: u64,
    retry_at: Millis,
}

impl OuterJoinCosts {
    /// Counts a load, and returns its time limit if it is to use outer joins.
    pub fn choose(&mut self, now: Millis) -> Option<Duration> {
        self.loads = self.loads.wrapping_add(1);
        let is_sample =
            EARLY_SAMPLES.contains(&self.loads) || self.loads.is_multiple_of(SAMPLE_INTERVAL);
        let original = self.original.filter(|_| !is_sample && now >= self.retry_at);
        Some(original? * TOLERANCE + MAX_EXCESS)
    }

    pub fn record_original(&mut self, time: Duration) {
        self.original = Some((self.original.unwrap_or(time) + time) / 2);
    }

    /// Counts a load in which every row had its match.
    pub fn record_success(&mut self, time: Duration, now: Millis) {
        let allowed = self.original.unwrap_or_default() * TOLERANCE;
        self.excess = (self.excess + time).saturating_sub(allowed);
        self.successes = self.successes.saturating_add(1);
        if self.excess >= MAX_EXCESS {
            self.record_failure(now);
        } else if self.successes >= SAMPLE_INTERVAL && self.excess.is_zero() {
            self.backoff_ms = 0;
        }
    }

    /// Counts a load that was too slow, or had to be repeated with the original.
    pub fn record_failure(&mut self, now: Millis) {
        // Concurrent failures count once.
        if now >= self.retry_at {
            self.backoff_ms = (2 * self.backoff_ms).clamp(BACKOFF_MS.0, BACKOFF_MS.1);
            self.retry_at = now.plus(self.backoff_ms);
        }
        (self.excess, self.successes) = (Duration::ZERO, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOADS: u32 = 100_000;
    const ORIGINAL: Duration = Duration::from_millis(1);

    /// The share of the loads with outer joins, and the mean time relative to the original, at 100 loads a second.
    fn run(outer_time: Duration) -> (f64, f64) {
        let (mut costs, mut outer, mut total) = (OuterJoinCosts::default(), 0, Duration::ZERO);
        for number in 0..LOADS {
            let now = Millis(10 * u64::from(number));
            let limit = costs.choose(now);
            total += limit.map_or(Duration::ZERO, |it| it.min(outer_time));
            if limit.is_some_and(|it| outer_time <= it) {
                outer += 1;
                costs.record_success(outer_time, now);
                continue;
            }
            if limit.is_some() {
                costs.record_failure(now);
            }
            total += ORIGINAL;
            costs.record_original(if number == 0 { 20 * ORIGINAL } else { ORIGINAL });
        }
        let share = f64::from(outer) / f64::from(LOADS);
        (share, total.div_duration_f64(ORIGINAL * LOADS))
    }

    #[test]
    fn outer_joins_are_used_only_while_they_are_about_as_fast() {
        assert!(run(ORIGINAL * 3 / 2).0 > 0.98);
        for factor in [5, 45, 60_000] {
            let (share, cost) = run(ORIGINAL * factor);
            assert!(share < 0.01 && cost < 1.05, "{factor}: {share}, {cost}");
        }
    }
}
