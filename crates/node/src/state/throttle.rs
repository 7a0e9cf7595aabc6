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

use gcache_runtime::shutdown::Shutdown;

/// Interval between timer probes while bulk work is running.
const PROBE_INTERVAL: Duration = Duration::from_millis(2);

/// Lateness up to this is normal, since the timer resolution is 1 ms.
const NORMAL_DELAY: Duration = Duration::from_micros(1_100);

/// Ratio of the backoff to the excess lateness.
const BACKOFF_FACTOR: u32 = 10;

/// Maximum backoff. A sender transfers 128 entries between pauses, so eight streams reach 50,000 entries per second
/// even on a saturated machine.
const MAX_BACKOFF: Duration = Duration::from_millis(20);

/// Measures timer lateness in this process on demand.
#[derive(Default)]
pub(crate) struct Throttle(Mutex<Weak<TimerDelay>>);

/// Recent timer lateness in microseconds. Measurement stops when the last reference is dropped.
#[derive(Debug, Default)]
pub(crate) struct TimerDelay(AtomicU64);

impl Throttle {
    /// Starts measuring on these runtimes, or shares the measurement in progress.
    pub(crate) fn measure(&self, runtimes: &[Shutdown]) -> Arc<TimerDelay> {
        let mut current = self.0.lock();
        if let Some(delay) = current.upgrade() {
            return delay;
        }
        let delay = Arc::new(TimerDelay::default());
        *current = Arc::downgrade(&delay);
        for runtime in runtimes {
            runtime.spawn(probe_timers(Weak::clone(&current)));
        }
        delay
    }
}

async fn probe_timers(delay: Weak<TimerDelay>) {
    loop {
        let due = Instant::now() + PROBE_INTERVAL;
        sleep_until(due).await;
        let Some(delay) = delay.upgrade() else {
            return;
        };
        delay.record(due.elapsed());
    }
}

impl TimerDelay {
    /// Records a timer's lateness. The value decays gradually, so one punctual timer does not end the backoff.
    fn record(&self, lateness: Duration) {
        let lateness = u64::try_from(lateness.as_micros()).unwrap_or(u64::MAX);
        let before = self.0.load(Ordering::Relaxed);
        self.0
            .store(lateness.max(before / 4 * 3), Ordering::Relaxed);
    }

    /// Returns the pause before the next unit of work; zero while timers are punctual.
    pub(crate) fn backoff(&self) -> Duration {
        let lateness = Duration::from_micros(self.0.load(Ordering::Relaxed));
        (lateness.saturating_sub(NORMAL_DELAY) * BACKOFF_FACTOR).min(MAX_BACKOFF)
    }
}

#[cfg(test)]
mod tests {
    use std::slice;

    use super::*;

    #[test]
    fn streams_back_off_longer_as_timer_lag_grows() {
        let delay = TimerDelay::default();
        let backoffs: Vec<_> = [1, 2, 5, 0, 0, 0, 0, 500, 0]
            .into_iter()
            .map(|lateness| {
                delay.record(Duration::from_millis(lateness));
                delay.backoff().as_micros()
            })
            .collect();
        let expected = [
            0, 9_000, 20_000, 20_000, 17_110, 10_060, 4_780, 20_000, 20_000,
        ];
        assert_eq!(backoffs, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn one_probe_task_runs_while_any_handle_exists() {
        let (throttle, shutdown) = (Throttle::default(), Shutdown::new());
        let first = throttle.measure(slice::from_ref(&shutdown));
        let second = throttle.measure(slice::from_ref(&shutdown));
        assert!(Arc::ptr_eq(&first, &second));
        assert_eq!(
            Arc::weak_count(&first),
            2,
            "the throttle and one probe task"
        );
        let weak = Arc::downgrade(&first);
        drop((first, second));
        tokio::time::sleep(PROBE_INTERVAL * 2).await;
        assert_eq!(weak.weak_count(), 0);
        let again = throttle.measure(slice::from_ref(&shutdown));
        assert_eq!(again.backoff(), Duration::ZERO);
    }
}
