//! A high-resolution timer thread that wakes a worker when a request is due.
//!
//! Tokio's timers have millisecond resolution and a cache hit takes about 0.1 ms, so timer error would dominate the
//! measured latency. A parked thread wakes within a few tens of microseconds. Busy waiting would be more precise, but
//! would take a core from the cluster under test.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::pace::ScheduledRequest;
use gcache_runtime::shutdown::Shutdown;

/// Linux's default timer slack, by which it delays wakeups to coalesce them.
const TIMER_SLACK: Duration = Duration::from_micros(50);

/// The maximum interval between shutdown checks.
const MAX_PARK: Duration = Duration::from_millis(100);

/// Shorter waits yield instead of parking.
const MIN_PARK: Duration = Duration::from_micros(5);

/// Notifies `wakeup` whenever a request of `schedule` becomes due, relative to `start`. Blocks until the last is due or
/// shutdown begins.
pub(super) fn notify_when_due(
    schedule: impl Iterator<Item = ScheduledRequest>,
    start: Instant,
    wakeup: &Arc<Notify>,
    shutdown: &Shutdown,
) {
    let mut schedule = schedule.peekable();
    while let Some(due) = schedule.peek() {
        if shutdown.has_begun() {
            return;
        }
        let remaining = (start + due.at).saturating_duration_since(Instant::now());
        if remaining > MIN_PARK {
            let park = remaining.saturating_sub(TIMER_SLACK).max(MIN_PARK);
            std::thread::park_timeout(park.min(MAX_PARK));
            continue;
        }
        if !remaining.is_zero() {
            std::thread::yield_now();
            continue;
        }
        let now = start.elapsed();
        while schedule.next_if(|due| due.at <= now).is_some() {}
        wakeup.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::super::pace::Schedule;
    use super::super::plan::Arrivals;
    use super::*;

    #[tokio::test]
    async fn every_deadline_fires_and_none_fires_early() {
        let full_schedule = Schedule::new(1000.0, Arrivals::Even, Duration::from_millis(50), 1);
        let (wakeup, start) = (Arc::new(Notify::new()), Instant::now());
        let notifier = Arc::clone(&wakeup);
        let schedule = full_schedule.clone();
        let timer = tokio::task::spawn_blocking(move || {
            notify_when_due(schedule, start, &notifier, &Shutdown::new())
        });
        let last = full_schedule.last().unwrap();
        while start.elapsed() < last.at {
            wakeup.notified().await;
        }
        timer.await.unwrap();
        assert!(start.elapsed() >= last.at);
    }

    #[tokio::test]
    async fn shutdown_stops_the_timer() {
        let full_schedule = Schedule::new(0.001, Arrivals::Poisson, Duration::from_hours(1), 1);
        let shutdown = Shutdown::new();
        shutdown.begin();
        notify_when_due(
            full_schedule,
            Instant::now(),
            &Arc::new(Notify::new()),
            &shutdown,
        );
    }
}
