//! The process's monotonic clock, as pure code wants it: [`Millis`] since the process began, plus an offset on nodes.
//!
//! Roles make one and hand `now()` to the cache and to policies. It goes on while the machine is suspended:
//! a member that wakes up must not believe in a lease that ran out meanwhile. In unit tests it runs on
//! `tokio::time`, so that a test with paused time drives it.

use std::time::{SystemTime, UNIX_EPOCH};

use self::moment::Moment;
use crate::ids::Millis;
pub use crate::ids::as_millis;

/// A cheap copyable clock. Every copy shows the same time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    zero: Moment,
    /// What the clock shows at `zero`.
    offset_ms: u64,
}

#[cfg(not(test))]
mod moment {
    use std::time::Duration;

    use nix::time::{ClockId, clock_gettime};

    /// The time since the machine was started, with the time that it was suspended: CLOCK_BOOTTIME of
    /// clock_gettime(2). CLOCK_MONOTONIC, which all other timers use, stands still meanwhile.
    #[derive(Clone, Copy, Debug)]
    pub(super) struct Moment(Duration);

    impl Moment {
        pub(super) fn now() -> Self {
            let now = clock_gettime(ClockId::CLOCK_BOOTTIME);
            Self(now.expect("Linux has this clock since 2.6.39").into())
        }

        /// A moment since which no time will elapse.
        #[cfg(feature = "simulation")]
        pub(super) const NEVER: Self = Self(Duration::MAX);

        pub(super) fn elapsed(self) -> Duration {
            Self::now().0.saturating_sub(self.0)
        }
    }
}

impl Clock {
    /// A clock that shows 0 now.
    #[must_use]
    pub fn start() -> Self {
        Self {
            zero: Moment::now(),
            offset_ms: 0,
        }
    }

    /// A clock that always shows 0, at the usual cost. For benchmarks; not a stable API.
    #[cfg(all(feature = "simulation", not(test)))]
    #[doc(hidden)]
    #[must_use]
    pub fn stopped() -> Self {
        Self {
            zero: Moment::NEVER,
            offset_ms: 0,
        }
    }

    /// A clock that is `ms` ahead of this one, so that it can name times before the process started.
    pub(crate) fn advanced_by(self, ms: u64) -> Self {
        Self {
            offset_ms: self.offset_ms + ms,
            ..self
        }
    }

    /// Milliseconds since [`Clock::start`]. A node adds an offset to its own copy.
    #[must_use]
    pub fn now(&self) -> Millis {
        Millis(self.offset_ms + as_millis(self.zero.elapsed()))
    }
}

/// The date and the time of day, for people to read.
#[expect(
    clippy::disallowed_methods,
    reason = "people want to know when something happened; nothing is decided by it"
)]
#[must_use]
pub fn calendar() -> SystemTime {
    SystemTime::now()
}

/// The same in milliseconds since 1970; 0 if the calendar is set before that.
#[must_use]
pub fn unix_ms() -> u64 {
    let now = calendar().duration_since(UNIX_EPOCH);
    now.map_or(0, as_millis)
}

#[cfg(test)]
mod moment {
    pub(super) use tokio::time::Instant as Moment;
}
