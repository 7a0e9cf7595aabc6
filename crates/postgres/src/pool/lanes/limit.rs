//! The adaptive lane limit: the configured value, or less while the server refuses connections or is in slow start.
//!
//! A recovered server has cold caches and a backlog of requests. Slow start therefore begins with one lane and doubles
//! the limit every 500 ms, as long as statement latency stays close to its earlier level.

use std::time::Duration;

use tokio::time::Instant;

/// The interval at which the limit grows by one after the server has refused a connection.
const INCREASE_INTERVAL: Duration = Duration::from_secs(2);

/// The interval at which the limit doubles during slow start.
const DOUBLING_INTERVAL: Duration = Duration::from_millis(500);

/// Doubling pauses while the mean latency exceeds this multiple of its baseline.
const MAX_SLOWDOWN: u32 = 2;

/// The maximum duration of slow start. It ends despite high latency, which the low limit itself may cause.
const MAX_SLOW_START: Duration = Duration::from_secs(10);

/// The inverse weight of a new sample in the exponential moving average of latency.
const SMOOTHING: u32 = 16;

/// The limit on the total number of lanes.
#[derive(Debug)]
pub(super) struct LaneLimit {
    configured: usize,
    current: usize,
    /// The time of the next increase.
    next_increase: Option<Instant>,
    /// The end of slow start.
    slow_start_until: Option<Instant>,
    /// The mean statement latency in normal operation, and during slow start.
    baseline_latency: Duration,
    recent_latency: Duration,
}

impl LaneLimit {
    pub(super) fn new(configured: usize) -> Self {
        Self {
            configured,
            current: configured,
            next_increase: None,
            slow_start_until: None,
            baseline_latency: Duration::ZERO,
            recent_latency: Duration::ZERO,
        }
    }

    #[cfg(test)]
    pub(super) fn configured(&self) -> usize {
        self.configured
    }

    /// Sets the configured limit. A lower limit imposed by the server stays in effect.
    pub(super) fn configure(&mut self, limit: usize, now: Instant) {
        let is_limited = self.is_limited();
        self.configured = limit.max(1);
        self.current = if is_limited {
            self.current.min(self.configured)
        } else {
            self.configured
        };
        if self.current == self.configured {
            (self.next_increase, self.slow_start_until) = (None, None);
        } else {
            self.next_increase = self.next_increase.or(Some(now + INCREASE_INTERVAL));
        }
    }

    /// Whether the current limit is below the configured one.
    fn is_limited(&self) -> bool {
        self.current < self.configured
    }

    /// The current limit, which is at least 1.
    pub(super) fn get(&self) -> usize {
        self.current
    }

    /// The maximum number of lanes per group.
    pub(super) fn share(&self) -> usize {
        (self.current * 3 / 4).max(1)
    }

    /// Lowers the limit to `used` after the server refused a connection. Returns whether `used` is nonzero.
    pub(super) fn shrink(&mut self, used: usize, now: Instant) -> bool {
        if used > 0 {
            self.current = self.current.min(used);
            self.next_increase =
                (self.current < self.configured).then_some(now + INCREASE_INTERVAL);
            self.slow_start_until = None;
        }
        used > 0
    }

    /// Begins slow start, with `used` lanes in use.
    pub(super) fn begin_slow_start(&mut self, used: usize, now: Instant) {
        self.current = used.clamp(1, self.configured);
        self.next_increase = (self.current < self.configured).then_some(now + DOUBLING_INTERVAL);
        self.slow_start_until = self.next_increase.map(|_| now + MAX_SLOW_START);
        self.recent_latency = Duration::ZERO;
    }

    /// Whether slow start is in progress.
    pub(super) fn is_slow_start(&self, now: Instant) -> bool {
        self.slow_start_until.is_some_and(|until| now < until)
    }

    /// Records a statement's latency.
    pub(super) fn record_latency(&mut self, latency: Duration) {
        let mean = match self.slow_start_until {
            Some(_) => &mut self.recent_latency,
            None => &mut self.baseline_latency,
        };
        *mean = if mean.is_zero() {
            latency
        } else {
            *mean - *mean / SMOOTHING + latency / SMOOTHING
        };
    }

    /// Raises the limit if an increase is due. Returns whether it did.
    pub(super) fn try_grow(&mut self, now: Instant) -> bool {
        if self.next_increase.is_none_or(|at| now < at) {
            return false;
        }
        let is_slow = !self.baseline_latency.is_zero()
            && self.recent_latency > self.baseline_latency * MAX_SLOWDOWN;
        if self.is_slow_start(now) && is_slow {
            self.next_increase = Some(now + DOUBLING_INTERVAL);
            return false;
        }
        let (increment, pause) = match self.slow_start_until {
            Some(until) if now >= until => (self.configured, DOUBLING_INTERVAL),
            Some(_) => (self.current, DOUBLING_INTERVAL),
            None => (1, INCREASE_INTERVAL),
        };
        self.current = (self.current + increment).min(self.configured);
        self.next_increase = (self.current < self.configured).then_some(now + pause);
        self.slow_start_until = self
            .slow_start_until
            .filter(|_| self.next_increase.is_some());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_that_the_server_refused_are_retried_one_at_a_time() {
        let (mut lane_limit, now) = (LaneLimit::new(8), Instant::now());
        assert!(!lane_limit.try_grow(now + INCREASE_INTERVAL));
        assert!(!lane_limit.shrink(0, now), "no connection is open");
        assert_eq!((lane_limit.get(), lane_limit.share()), (8, 6));
        assert!(lane_limit.shrink(6, now) && lane_limit.shrink(7, now));
        assert_eq!((lane_limit.get(), lane_limit.share()), (6, 4));
        assert!(!lane_limit.try_grow(now));
        let mut later = now;
        for current in [7, 8] {
            later += INCREASE_INTERVAL;
            assert!(lane_limit.try_grow(later) && !lane_limit.try_grow(later));
            assert_eq!(lane_limit.get(), current);
        }
        assert!(
            !lane_limit.try_grow(later + INCREASE_INTERVAL),
            "at the configured limit"
        );
    }

    #[test]
    fn a_new_limit_applies_at_once_and_the_servers_limit_still_holds() {
        let (mut lane_limit, now) = (LaneLimit::new(8), Instant::now());
        for (limit, current) in [(3, 3), (6, 6), (0, 1), (8, 8)] {
            lane_limit.configure(limit, now);
            assert_eq!(lane_limit.get(), current);
        }
        lane_limit.shrink(5, now);
        for (limit, current) in [(6, 5), (4, 4), (7, 7)] {
            lane_limit.configure(limit, now);
            assert_eq!(lane_limit.get(), current, "{limit}");
        }
        lane_limit.shrink(2, now);
        lane_limit.configure(3, now);
        assert!(
            lane_limit.get() == 2
                && lane_limit.try_grow(now + INCREASE_INTERVAL)
                && lane_limit.get() == 3
        );
    }

    #[test]
    fn a_recovered_server_doubles_its_lanes_each_time_unless_it_is_slow() {
        let (mut lane_limit, mut now) = (LaneLimit::new(12), Instant::now());
        lane_limit.record_latency(Duration::from_millis(2));
        lane_limit.begin_slow_start(0, now);
        let mut grown = Vec::new();
        for latency_ms in [2, 3, 90, 90, 1, 1, 1] {
            for _ in 0..99 {
                lane_limit.record_latency(Duration::from_millis(latency_ms));
            }
            now += DOUBLING_INTERVAL;
            lane_limit.try_grow(now);
            grown.push((lane_limit.get(), lane_limit.is_slow_start(now)));
        }
        let expected = [
            (2, true),
            (4, true),
            (4, true),
            (4, true),
            (8, true),
            (12, false),
            (12, false),
        ];
        assert_eq!(grown, expected);

        lane_limit.begin_slow_start(0, now);
        for _ in 0..99 {
            lane_limit.record_latency(Duration::from_secs(1));
        }
        assert!(!lane_limit.try_grow(now + DOUBLING_INTERVAL));
        assert!(!lane_limit.is_slow_start(now + MAX_SLOW_START));
        assert!(
            lane_limit.try_grow(now + MAX_SLOW_START) && lane_limit.get() == 12,
            "slow start ends despite high latency"
        );
    }
}
