//! The adaptive lane limit: the configured value, or less while the server refuses connections or is in slow start.
//!
//! A recovered server has cold caches and a backlog of requests. Slow start therefore begins with one lane and doubles
//! the limit every 500 ms, as long as statement latency stays close to its earlier level.

use std::time::Duration;

use tokio::time::Instant;

/// The interval at which the limit grows by one after the server has refused a connection.
const MORE_EVERY: Duration = Duration::from_secs(2);

/// The interval at which the limit doubles during slow start.
const DOUBLED_EVERY: Duration = Duration::from_millis(500);

/// Doubling pauses while the mean latency exceeds this multiple of its baseline.
const SLOWER_MAX: u32 = 2;

/// The maximum duration of slow start. It ends despite high latency, which the low limit itself may cause.
const RAMP_MAX: Duration = Duration::from_secs(10);

/// The inverse weight of a new sample in the exponential moving average of latency.
const MEMORY: u32 = 16;

/// The limit on the total number of lanes.
#[derive(Debug)]
pub(super) struct Bound {
    configured: usize,
    allowed: usize,
    /// The time of the next increase.
    more_at: Option<Instant>,
    /// The end of slow start.
    ramp: Option<Instant>,
    /// The mean statement latency in normal operation, and during slow start.
    usual: Duration,
    lately: Duration,
}

impl Bound {
    pub(super) fn new(configured: usize) -> Self {
        Self {
            configured,
            allowed: configured,
            more_at: None,
            ramp: None,
            usual: Duration::ZERO,
            lately: Duration::ZERO,
        }
    }

    #[cfg(test)]
    pub(super) fn configured(&self) -> usize {
        self.configured
    }

    /// Sets the configured limit. A lower limit imposed by the server stays in effect.
    pub(super) fn configure(&mut self, most: usize, now: Instant) {
        let is_limited = self.is_limited();
        self.configured = most.max(1);
        self.allowed = match is_limited {
            true => self.allowed.min(self.configured),
            false => self.configured,
        };
        if self.allowed == self.configured {
            (self.more_at, self.ramp) = (None, None);
        } else {
            self.more_at = self.more_at.or(Some(now + MORE_EVERY));
        }
    }

    /// Whether the current limit is below the configured one.
    fn is_limited(&self) -> bool {
        self.allowed < self.configured
    }

    /// The current limit, which is at least 1.
    pub(super) fn get(&self) -> usize {
        self.allowed
    }

    /// The maximum number of lanes per group.
    pub(super) fn share(&self) -> usize {
        (self.allowed * 3 / 4).max(1)
    }

    /// Lowers the limit to `used` after the server refused a connection. Returns whether `used` is nonzero.
    pub(super) fn refused(&mut self, used: usize, now: Instant) -> bool {
        if used > 0 {
            self.allowed = self.allowed.min(used);
            self.more_at = (self.allowed < self.configured).then_some(now + MORE_EVERY);
            self.ramp = None;
        }
        used > 0
    }

    /// Begins slow start, with `used` lanes in use.
    pub(super) fn begin_anew(&mut self, used: usize, now: Instant) {
        self.allowed = used.clamp(1, self.configured);
        self.more_at = (self.allowed < self.configured).then_some(now + DOUBLED_EVERY);
        self.ramp = self.more_at.map(|_| now + RAMP_MAX);
        self.lately = Duration::ZERO;
    }

    /// Whether slow start is in progress.
    pub(super) fn is_ramp(&self, now: Instant) -> bool {
        self.ramp.is_some_and(|until| now < until)
    }

    /// Records a statement's latency.
    pub(super) fn took(&mut self, took: Duration) {
        let mean = match self.ramp {
            Some(_) => &mut self.lately,
            None => &mut self.usual,
        };
        *mean = match mean.is_zero() {
            true => took,
            false => *mean - *mean / MEMORY + took / MEMORY,
        };
    }

    /// Raises the limit if an increase is due. Returns whether it did.
    pub(super) fn grows(&mut self, now: Instant) -> bool {
        if self.more_at.is_none_or(|at| now < at) {
            return false;
        }
        let is_slow = !self.usual.is_zero() && self.lately > self.usual * SLOWER_MAX;
        if self.is_ramp(now) && is_slow {
            self.more_at = Some(now + DOUBLED_EVERY);
            return false;
        }
        let (more, pause) = match self.ramp {
            Some(until) if now >= until => (self.configured, DOUBLED_EVERY),
            Some(_) => (self.allowed, DOUBLED_EVERY),
            None => (1, MORE_EVERY),
        };
        self.allowed = (self.allowed + more).min(self.configured);
        self.more_at = (self.allowed < self.configured).then_some(now + pause);
        self.ramp = self.ramp.filter(|_| self.more_at.is_some());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_server_refuses_is_tried_again_one_by_one() {
        let (mut bound, now) = (Bound::new(8), Instant::now());
        assert!(!bound.grows(now + MORE_EVERY));
        assert!(!bound.refused(0, now), "it has none for us");
        assert_eq!((bound.get(), bound.share()), (8, 6));
        assert!(bound.refused(6, now) && bound.refused(7, now));
        assert_eq!((bound.get(), bound.share()), (6, 4));
        assert!(!bound.grows(now));
        let mut later = now;
        for allowed in [7, 8] {
            later += MORE_EVERY;
            assert!(bound.grows(later) && !bound.grows(later));
            assert_eq!(bound.get(), allowed);
        }
        assert!(!bound.grows(later + MORE_EVERY), "all there may be");
    }

    #[test]
    fn another_bound_counts_at_once_and_what_the_server_allows_still_counts() {
        let (mut bound, now) = (Bound::new(8), Instant::now());
        for (most, allowed) in [(3, 3), (6, 6), (0, 1), (8, 8)] {
            bound.configure(most, now);
            assert_eq!(bound.get(), allowed);
        }
        bound.refused(5, now);
        for (most, allowed) in [(6, 5), (4, 4), (7, 7)] {
            bound.configure(most, now);
            assert_eq!(bound.get(), allowed, "{most}");
        }
        bound.refused(2, now);
        bound.configure(3, now);
        assert!(bound.get() == 2 && bound.grows(now + MORE_EVERY) && bound.get() == 3);
    }

    #[test]
    fn a_server_that_has_come_back_gets_twice_as_many_lanes_each_time_unless_it_is_slow() {
        let (mut bound, mut now) = (Bound::new(12), Instant::now());
        bound.took(Duration::from_millis(2));
        bound.begin_anew(0, now);
        let mut grown = Vec::new();
        for took_ms in [2, 3, 90, 90, 1, 1, 1] {
            for _ in 0..99 {
                bound.took(Duration::from_millis(took_ms));
            }
            now += DOUBLED_EVERY;
            bound.grows(now);
            grown.push((bound.get(), bound.is_ramp(now)));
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

        bound.begin_anew(0, now);
        for _ in 0..99 {
            bound.took(Duration::from_secs(1));
        }
        assert!(!bound.grows(now + DOUBLED_EVERY));
        assert!(!bound.is_ramp(now + RAMP_MAX));
        assert!(
            bound.grows(now + RAMP_MAX) && bound.get() == 12,
            "slow for good"
        );
    }
}
