//! The monotonic clock: [`Millis`] since process start, plus an offset on nodes.
//!
//! Roles pass `now()` to pure code such as the cache and policies. The clock advances while the machine is suspended,
//! so that a resumed member does not rely on an expired lease. Unit tests use `tokio::time` instead, which they can
//! pause.

use std::time::{SystemTime, UNIX_EPOCH};

use self::timestamp::Timestamp;
use crate::ids::Millis;
pub use crate::ids::as_millis;

/// A monotonic clock that is cheap to copy. All copies report the same time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    zero: Timestamp,
    /// The clock's value at `zero`.
    offset_ms: u64,
}

#[cfg(not(test))]
mod timestamp {
    use std::time::Duration;

    use nix::time::{ClockId, clock_gettime};

    /// A reading of `CLOCK_BOOTTIME`, which includes time in suspend. `CLOCK_MONOTONIC`, which all other timers use,
    /// does not.
    #[derive(Clone, Copy, Debug)]
    pub(super) struct Timestamp(Duration);

    impl Timestamp {
        pub(super) fn now() -> Self {
            let now = clock_gettime(ClockId::CLOCK_BOOTTIME);
            Self(now.expect("Linux has this clock since 2.6.39").into())
        }

        /// An instant whose elapsed time is always zero.
        #[cfg(feature = "simulation")]
        pub(super) const NEVER: Self = Self(Duration::MAX);

        pub(super) fn elapsed(self) -> Duration {
            Self::now().0.saturating_sub(self.0)
        }
    }
}

impl Clock {
    /// Starts a clock at 0.
    #[must_use]
    pub fn start() -> Self {
        Self {
            zero: Timestamp::now(),
            offset_ms: 0,
        }
    }

    /// A clock that always returns 0, but costs as much to read as a running clock. For benchmarks.
    #[cfg(all(feature = "simulation", not(test)))]
    #[must_use]
    pub fn stopped() -> Self {
        Self {
            zero: Timestamp::NEVER,
            offset_ms: 0,
        }
    }

    /// A clock that is `ms` ahead of this one, so that it can represent times before the process started.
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

/// The wall-clock time, for timestamps and display.
#[expect(
    clippy::disallowed_methods,
    reason = "wall-clock time is for timestamps, not for timing decisions"
)]
#[must_use]
pub fn calendar() -> SystemTime {
    SystemTime::now()
}

/// The wall-clock time in milliseconds since the Unix epoch; 0 if the clock is set earlier.
#[must_use]
pub fn unix_ms() -> u64 {
    let now = calendar().duration_since(UNIX_EPOCH);
    now.map_or(0, as_millis)
}

#[cfg(test)]
mod timestamp {
    pub(super) use tokio::time::Instant as Timestamp;
}
