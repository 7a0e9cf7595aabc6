//! Slows a background load while its test waits for something else, such as a lease to expire.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// How long a load stays at full speed after a boost, so that the test's next fault meets requests in flight.
const BOOST: Duration = Duration::from_millis(500);

/// Shared by the connections of one load. It starts boosted.
#[derive(Debug)]
pub(super) struct Throttle {
    boosted_at: Mutex<Instant>,
}

impl Default for Throttle {
    fn default() -> Self {
        Self {
            boosted_at: Mutex::new(Instant::now()),
        }
    }
}

impl Throttle {
    /// Lets the load run at full speed for [`BOOST`].
    pub(super) fn boost(&self) {
        *self.boosted_at.lock() = Instant::now();
    }

    /// Unless boosted, pauses one of `connections`, so that together they send about one request per millisecond.
    pub(super) async fn pause(&self, connections: usize) {
        if self.boosted_at.lock().elapsed() > BOOST {
            // Jitter keeps the connections from pausing together.
            sleep(Duration::from_millis(fastrand::u64(
                ..2 * connections as u64,
            )))
            .await;
        }
    }
}
