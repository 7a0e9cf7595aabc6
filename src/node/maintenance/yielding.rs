//! Throttles bulk work (transfers and memory reclamation) in favor of lookups when CPU is scarce.
//!
//! Scanning or importing millions of entries can saturate every core. Like LEDBAT (RFC 6817), bulk work measures
//! queueing delay, here the lateness of timers, and backs off while it is elevated. With idle CPU it runs at full
//! speed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::shutdown::Shutdown;

/// Interval between timer probes while bulk work is running.
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// Lateness up to this is normal, since the timer resolution is 1 ms.
const USUAL: Duration = Duration::from_micros(1_100);

/// Ratio of the backoff to the excess lateness.
const REST_FACTOR: u32 = 10;

/// Maximum backoff. A sender transfers 128 entries between pauses, so eight streams reach 50,000 entries per second
/// even on a saturated machine.
const REST_MAX: Duration = Duration::from_millis(20);

/// Measures timer lateness in this process on demand.
#[derive(Default)]
pub(in crate::node) struct Yielding(Mutex<Weak<Lateness>>);

/// Recent timer lateness in microseconds. Measurement stops when the last reference is dropped.
#[derive(Debug, Default)]
pub(in crate::node) struct Lateness(AtomicU64);

impl Yielding {
    /// Starts measuring on these runtimes, or shares the measurement in progress.
    pub(in crate::node) fn watched(&self, runtimes: &[Shutdown]) -> Arc<Lateness> {
        let mut known = self.0.lock();
        if let Some(lateness) = known.upgrade() {
            return lateness;
        }
        let lateness = Arc::new(Lateness::default());
        *known = Arc::downgrade(&lateness);
        for runtime in runtimes {
            runtime.spawn(watch(Weak::clone(&known)));
        }
        lateness
    }
}

async fn watch(lateness: Weak<Lateness>) {
    loop {
        let due = Instant::now() + LOOK_EVERY;
        sleep_until(due).await;
        let Some(lateness) = lateness.upgrade() else {
            return;
        };
        lateness.note(due.elapsed());
    }
}

impl Lateness {
    /// Records a timer's lateness. The value decays gradually, so one punctual timer does not end the backoff.
    fn note(&self, late: Duration) {
        let late = u64::try_from(late.as_micros()).unwrap_or(u64::MAX);
        let before = self.0.load(Ordering::Relaxed);
        self.0.store(late.max(before / 4 * 3), Ordering::Relaxed);
    }

    /// Returns the pause before the next unit of work; zero while timers are punctual.
    pub(in crate::node) fn rest(&self) -> Duration {
        let late = Duration::from_micros(self.0.load(Ordering::Relaxed));
        (late.saturating_sub(USUAL) * REST_FACTOR).min(REST_MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::slice;

    use super::*;

    #[test]
    fn streams_rest_the_longer_the_later_timers_are() {
        let lateness = Lateness::default();
        let rests: Vec<_> = [1, 2, 5, 0, 0, 0, 0, 500, 0]
            .into_iter()
            .map(|late| {
                lateness.note(Duration::from_millis(late));
                lateness.rest().as_micros()
            })
            .collect();
        let expected = [
            0, 9_000, 20_000, 20_000, 17_110, 10_060, 4_780, 20_000, 20_000,
        ];
        assert_eq!(rests, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn it_is_watched_once_and_as_long_as_somebody_wants_to_know() {
        let (yielding, shutdown) = (Yielding::default(), Shutdown::new());
        let first = yielding.watched(slice::from_ref(&shutdown));
        let second = yielding.watched(slice::from_ref(&shutdown));
        assert!(Arc::ptr_eq(&first, &second));
        assert_eq!(Arc::weak_count(&first), 2, "one for the watch");
        let weak = Arc::downgrade(&first);
        drop((first, second));
        tokio::time::sleep(LOOK_EVERY * 2).await;
        assert_eq!(weak.weak_count(), 0);
        let again = yielding.watched(slice::from_ref(&shutdown));
        assert_eq!(again.rest(), Duration::ZERO);
    }
}
