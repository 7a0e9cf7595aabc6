//! The run's monotonic clock, and the conversion of the database's timestamps to it.

use std::time::Duration;

use gcache_runtime::clock::unix_ms;
use tokio::time::Instant;

/// Shows the time since the run began.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    began: Instant,
    began_unix: Duration,
}

impl Clock {
    pub(super) fn start() -> Self {
        Self {
            began_unix: unix_now(),
            began: Instant::now(),
        }
    }

    pub(super) fn now(self) -> Duration {
        self.began.elapsed()
    }

    /// Converts a wall-clock time of this machine. If the wall clock was stepped during the run, the timestamp may be
    /// from before or after the step. The later reading is returned, so that a value never appears older than it is.
    pub(super) fn convert_unix(self, unix: Duration) -> Duration {
        let age = unix_now().saturating_sub(unix);
        let by_current_offset = self.now().saturating_sub(age);
        by_current_offset.max(unix.saturating_sub(self.began_unix))
    }
}

fn unix_now() -> Duration {
    Duration::from_millis(unix_ms())
}
