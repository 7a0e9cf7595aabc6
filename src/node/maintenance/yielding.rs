//! How work in bulk gives way to look-ups where the processor is short: streams between nodes, and the reclaiming of memory.
//!
//! A walk over millions of entries, and their reception, can fill every core. So they behave as LEDBAT's transfers do
//! (RFC 6817): they watch what everybody else feels, which here is how late timers fire, and rest while that is more
//! than usual. On a machine with time to spare they go at their full pace.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::shutdown::Shutdown;

/// How often a timer is set while any stream is at work.
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// A timer that is as late as this says nothing: its own step is 1 ms.
const USUAL: Duration = Duration::from_micros(1_100);

/// How many times as long as timers are late beyond that a stream rests.
const REST_FACTOR: u32 = 10;

/// The longest rest. Between two of them a giver passes on 128 entries, so that 50,000 a second go in eight streams
/// even where others never leave a core free.
const REST_MAX: Duration = Duration::from_millis(20);

/// How late timers fire in this process, watched while somebody wants to know.
#[derive(Default)]
pub(in crate::node) struct Yielding(Mutex<Weak<Lateness>>);

/// The lateness of late. It is watched until the last of its holders drops it.
#[derive(Debug, Default)]
pub(in crate::node) struct Lateness(AtomicU64);

impl Yielding {
    /// Begins to watch on these runtimes, unless another stream has.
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
    /// Notes how late a timer was. A single one that is in time does not end a busy stretch.
    fn note(&self, late: Duration) {
        let late = u64::try_from(late.as_micros()).unwrap_or(u64::MAX);
        let before = self.0.load(Ordering::Relaxed);
        self.0.store(late.max(before / 4 * 3), Ordering::Relaxed);
    }

    /// Returns how long to rest before the next piece of work; nothing while timers fire in time.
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
