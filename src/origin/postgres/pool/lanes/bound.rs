//! How many lanes there may be: as many as are configured, or fewer where the server has no more for us, or has just
//! come back.
//!
//! A server that comes back has cold caches, and everybody has waited for it. So it begins with one lane, and twice as
//! many follow each half second, as long as statements do not take far longer than they did before.

use std::time::Duration;

use tokio::time::Instant;

/// How often one lane more is tried than the server was known to allow.
const MORE_EVERY: Duration = Duration::from_secs(2);

/// How often the lanes of a server that has come back are doubled.
const DOUBLED_EVERY: Duration = Duration::from_millis(500);

/// How many times as long as before statements may take on average while lanes are doubled.
const SLOWER_MAX: u32 = 2;

/// After this long a server is not new any more, however slow it is: that may be because of the few lanes.
const RAMP_MAX: Duration = Duration::from_secs(10);

/// What a mean has of its newest value: one part of so many.
const MEMORY: u32 = 16;

/// The bound of all lanes together.
#[derive(Debug)]
pub(super) struct Bound {
    configured: usize,
    allowed: usize,
    /// When more are tried.
    more_at: Option<Instant>,
    /// Until when the server has just come back.
    ramp: Option<Instant>,
    /// How long statements take on average: in ordinary times, and since the server has come back.
    usual: Duration,
    lately: Duration,
}

impl Bound {
    /// At most `configured`, until the server says otherwise.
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

    /// Returns how many lanes there may ever be.
    #[cfg(test)]
    pub(super) fn configured(&self) -> usize {
        self.configured
    }

    /// Allows `most` from now on, as far as the server does.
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

    /// Whether the server allows fewer than are configured.
    fn is_limited(&self) -> bool {
        self.allowed < self.configured
    }

    /// Returns how many lanes there may be now: at least 1.
    pub(super) fn get(&self) -> usize {
        self.allowed
    }

    /// Returns how many of them one group may hold.
    pub(super) fn share(&self) -> usize {
        (self.allowed * 3 / 4).max(1)
    }

    /// Notes that the server refuses more than `used`. Says whether those are any.
    pub(super) fn refused(&mut self, used: usize, now: Instant) -> bool {
        if used > 0 {
            self.allowed = self.allowed.min(used);
            self.more_at = (self.allowed < self.configured).then_some(now + MORE_EVERY);
            self.ramp = None;
        }
        used > 0
    }

    /// Begins anew: the server has just come back, and `used` lanes are in use.
    pub(super) fn begin_anew(&mut self, used: usize, now: Instant) {
        self.allowed = used.clamp(1, self.configured);
        self.more_at = (self.allowed < self.configured).then_some(now + DOUBLED_EVERY);
        self.ramp = self.more_at.map(|_| now + RAMP_MAX);
        self.lately = Duration::ZERO;
    }

    /// Whether the server has just come back, so that not everybody can be served.
    pub(super) fn is_ramp(&self, now: Instant) -> bool {
        self.ramp.is_some_and(|until| now < until)
    }

    /// Notes how long a statement took.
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

    /// Allows more, if it is time to try that. Says whether it is.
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
