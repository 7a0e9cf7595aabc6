//! The monotonic clock: [`Millis`] since process start, plus an offset on nodes.
//!
//! Roles pass `now()` to pure code such as the cache and policies. The clock advances while the machine is suspended,
//! so that a resumed member does not rely on an expired lease.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};

use gcache_types::ids::Millis;
pub(crate) use gcache_types::ids::as_millis;

/// A monotonic clock that is cheap to copy. All copies report the same time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    zero: Zero,
    /// The clock's value at `zero`.
    offset_ms: u64,
}

/// Where a clock started.
#[derive(Clone, Copy, Debug)]
enum Zero {
    Boot(Duration),
    #[cfg(any(test, feature = "testing"))]
    Tokio(tokio::time::Instant),
}

/// A reading of `CLOCK_BOOTTIME`, which includes time in suspend. `CLOCK_MONOTONIC`, which all other timers use, does
/// not.
fn boot_time() -> Duration {
    let now = clock_gettime(ClockId::CLOCK_BOOTTIME);
    now.expect("Linux has this clock since 2.6.39").into()
}

impl Clock {
    /// Starts a clock at 0.
    #[must_use]
    pub fn start() -> Self {
        Self {
            zero: Zero::Boot(boot_time()),
            offset_ms: 0,
        }
    }

    /// Starts a clock at 0 that follows `tokio::time`, which tests can pause.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn pausable() -> Self {
        Self {
            zero: Zero::Tokio(tokio::time::Instant::now()),
            offset_ms: 0,
        }
    }

    /// A clock that always returns 0, but costs as much to read as a running clock. For benchmarks.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn stopped() -> Self {
        Self {
            zero: Zero::Boot(Duration::MAX),
            offset_ms: 0,
        }
    }

    /// A clock that is `ms` ahead of this one, so that it can represent times before the process started.
    pub fn advanced_by(self, ms: u64) -> Self {
        Self {
            offset_ms: self.offset_ms + ms,
            ..self
        }
    }

    /// Milliseconds since [`Clock::start`]. A node adds an offset to its own copy.
    #[must_use]
    pub fn now(&self) -> Millis {
        let elapsed = match self.zero {
            Zero::Boot(zero) => boot_time().saturating_sub(zero),
            #[cfg(any(test, feature = "testing"))]
            Zero::Tokio(zero) => zero.elapsed(),
        };
        Millis(self.offset_ms + as_millis(elapsed))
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
