//! A watchdog that detects a stalled turn. Disk I/O can block for minutes.
//!
//! A stalled node processes no ticks and sends nothing, so its peers elect another leader. After
//! [`STALL_MAX`](super::STALL_MAX) the Raft thread is treated as failed, even if the write returns later.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::end::End;

/// Duration of a turn after which a warning is logged: one election timeout.
pub const STALL_NOTICED: Duration = Duration::from_secs(1);

/// The watchdog's polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The value of `began` while no turn is in progress.
const IDLE: u64 = u64::MAX;

/// State shared between the Raft thread and the watchdog thread.
pub(super) struct Watchdog {
    zero: Instant,
    /// The stall timeout, normally [`STALL_MAX`](super::STALL_MAX).
    max: Duration,
    /// Start of the current turn, in milliseconds since `zero`.
    began: AtomicU64,
    has_timed_out: AtomicBool,
    is_stopped: AtomicBool,
}

impl Watchdog {
    /// Starts the watchdog thread, which reports a stall timeout on `ends`.
    pub(super) fn start(
        ends: watch::Sender<Option<End>>,
        max: Duration,
    ) -> std::io::Result<Arc<Self>> {
        let watchdog = Arc::new(Self {
            zero: Instant::now(),
            max,
            began: AtomicU64::new(IDLE),
            has_timed_out: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
        });
        let watched = watchdog.clone();
        std::thread::Builder::new()
            .name("raft-watchdog".into())
            .spawn(move || watched.watch(&ends))?;
        Ok(watchdog)
    }

    fn watch(&self, ends: &watch::Sender<Option<End>>) {
        let mut warned_for = IDLE;
        while !self.is_stopped.load(Ordering::Acquire) {
            std::thread::park_timeout(POLL_INTERVAL);
            let began = self.began.load(Ordering::Acquire);
            let health = classify(began, self.now(), self.max);
            if health != TurnHealth::Healthy && warned_for != began {
                warned_for = began;
                tracing::warn!("raft thread is blocked on disk I/O");
            }
            if health == TurnHealth::TimedOut && !self.has_timed_out.swap(true, Ordering::AcqRel) {
                tracing::error!("raft thread stalled for too long, treating it as failed");
                ends.send_if_modified(|known| {
                    known.get_or_insert(End::Stalled);
                    true
                });
                return;
            }
        }
    }

    fn now(&self) -> u64 {
        crate::ids::as_millis(self.zero.elapsed())
    }

    pub(super) fn begin(&self) {
        self.began.store(self.now(), Ordering::Release);
    }

    pub(super) fn finish(&self) {
        self.began.store(IDLE, Ordering::Release);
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
fn classify(began: u64, now: u64, max: Duration) -> TurnHealth {
    let duration = Duration::from_millis(now.saturating_sub(began));
    if began == IDLE || duration < STALL_NOTICED.min(max) {
        TurnHealth::Healthy
    } else if duration < max {
        TurnHealth::Slow
    } else {
        TurnHealth::TimedOut
    }
}

#[cfg(test)]
mod tests {
    use super::super::end::STALL_MAX;
    use super::*;

    #[test]
    fn a_turn_is_noticed_after_a_second_and_given_up_after_thirty() {
        assert_eq!(classify(IDLE, 99_999, STALL_MAX), TurnHealth::Healthy);
        assert_eq!(classify(5_000, 5_999, STALL_MAX), TurnHealth::Healthy);
        assert_eq!(classify(5_000, 6_000, STALL_MAX), TurnHealth::Slow);
        assert_eq!(classify(5_000, 34_999, STALL_MAX), TurnHealth::Slow);
        assert_eq!(classify(5_000, 35_000, STALL_MAX), TurnHealth::TimedOut);
    }
}
