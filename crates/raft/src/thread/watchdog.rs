//! A watchdog that detects a stalled turn. Disk I/O can block for minutes.
//!
//! A stalled node processes no ticks and sends nothing, so its peers elect another leader. After
//! [`STALL_MAX`](super::STALL_MAX) the Raft thread is treated as failed, even if the write returns later.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::ExitReason;

/// Duration of a turn after which a warning is logged: one election timeout.
pub(crate) const STALL_NOTICED: Duration = Duration::from_secs(1);

/// The value of `started_at` while no turn is in progress.
const IDLE: u64 = u64::MAX;

/// State shared between the Raft thread and the watchdog thread.
pub(super) struct Watchdog {
    created_at: Instant,
    /// The stall timeout, normally [`STALL_MAX`](super::STALL_MAX).
    max: Duration,
    /// Start of the current turn, in milliseconds since `created_at`.
    started_at: AtomicU64,
    has_timed_out: AtomicBool,
    is_stopped: AtomicBool,
}

impl Watchdog {
    /// Starts the watchdog thread, which reports a stall timeout on `end_tx`.
    pub(super) fn start(
        end_tx: watch::Sender<Option<ExitReason>>,
        max: Duration,
    ) -> std::io::Result<Arc<Self>> {
        let watchdog = Arc::new(Self {
            created_at: Instant::now(),
            max,
            started_at: AtomicU64::new(IDLE),
            has_timed_out: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
        });
        let watched = watchdog.clone();
        std::thread::Builder::new()
            .name("raft-watchdog".into())
            .spawn(move || watched.watch(&end_tx))?;
        Ok(watchdog)
    }

    fn watch(&self, end_tx: &watch::Sender<Option<ExitReason>>) {
        let mut warned_for = IDLE;
        while !self.is_stopped.load(Ordering::Acquire) {
            let started_at = self.started_at.load(Ordering::Acquire);
            std::thread::park_timeout(until_next_check(started_at, self.now(), self.max));
            let started_at = self.started_at.load(Ordering::Acquire);
            let health = classify(started_at, self.now(), self.max);
            if health != TurnHealth::Healthy && warned_for != started_at {
                warned_for = started_at;
                tracing::warn!("raft thread is blocked on disk I/O");
            }
            if health == TurnHealth::TimedOut && !self.has_timed_out.swap(true, Ordering::AcqRel) {
                tracing::error!("raft thread stalled for too long, treating it as failed");
                end_tx.send_if_modified(|current| {
                    current.get_or_insert(ExitReason::Stalled);
                    true
                });
                return;
            }
        }
    }

    fn now(&self) -> u64 {
        gcache_types::ids::as_millis(self.created_at.elapsed())
    }

    pub(super) fn begin(&self) {
        self.started_at.store(self.now(), Ordering::Release);
    }

    pub(super) fn finish(&self) {
        self.started_at.store(IDLE, Ordering::Release);
    }

    /// Whether the stall timeout has expired. No messages may be sent afterwards.
    pub(super) fn has_timed_out(&self) -> bool {
        self.has_timed_out.load(Ordering::Acquire)
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TurnHealth {
    Healthy,
    Slow,
    TimedOut,
}

/// Classifies a turn by its duration so far.
fn classify(started_at: u64, now: u64, max: Duration) -> TurnHealth {
    let duration = Duration::from_millis(now.saturating_sub(started_at));
    if started_at == IDLE || duration < STALL_NOTICED.min(max) {
        TurnHealth::Healthy
    } else if duration < max {
        TurnHealth::Slow
    } else {
        TurnHealth::TimedOut
    }
}

/// The time before which neither the current turn nor a new one can change its health.
fn until_next_check(started_at: u64, now: u64, max: Duration) -> Duration {
    let duration = Duration::from_millis(now.saturating_sub(started_at));
    let slow = STALL_NOTICED.min(max);
    let limit = if duration < slow { slow } else { max };
    limit.saturating_sub(duration).min(slow)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::thread::STALL_MAX;

    #[test]
    fn the_watchdog_sleeps_until_a_turn_could_cross_a_limit() {
        let checks = [(IDLE, 7), (0, 300), (0, 1_000), (0, 29_900)];
        let sleeps = checks.map(|(start, now)| until_next_check(start, now, STALL_MAX).as_millis());
        assert_eq!(sleeps, [1_000, 700, 1_000, 100]);
    }

    #[test]
    fn a_stalled_turn_is_reported_after_a_second_and_abandoned_after_thirty() {
        assert_eq!(classify(IDLE, 99_999, STALL_MAX), TurnHealth::Healthy);
        assert_eq!(classify(5_000, 5_999, STALL_MAX), TurnHealth::Healthy);
        assert_eq!(classify(5_000, 6_000, STALL_MAX), TurnHealth::Slow);
        assert_eq!(classify(5_000, 34_999, STALL_MAX), TurnHealth::Slow);
        assert_eq!(classify(5_000, 35_000, STALL_MAX), TurnHealth::TimedOut);
    }
}
