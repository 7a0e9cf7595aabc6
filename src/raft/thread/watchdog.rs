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
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The value of `began` while no turn is in progress.
const IDLE: u64 = u64::MAX;

/// State shared between the Raft thread and the watchdog thread.
pub(super) struct Pulse {
    zero: Instant,
    /// The stall timeout, normally [`STALL_MAX`](super::STALL_MAX).
    max: Duration,
    /// Start of the current turn, in milliseconds since `zero`.
    began: AtomicU64,
    is_given_up: AtomicBool,
    is_stopped: AtomicBool,
}

impl Pulse {
    /// Starts the watchdog thread, which reports a stall timeout on `ends`.
    pub(super) fn start(
        ends: watch::Sender<Option<End>>,
        max: Duration,
    ) -> std::io::Result<Arc<Self>> {
        let pulse = Arc::new(Self {
            zero: Instant::now(),
            max,
            began: AtomicU64::new(IDLE),
            is_given_up: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
        });
        let watched = pulse.clone();
        std::thread::Builder::new()
            .name("raft-watchdog".into())
            .spawn(move || watched.watch(&ends))?;
        Ok(pulse)
    }

    fn watch(&self, ends: &watch::Sender<Option<End>>) {
        let mut noticed = IDLE;
        while !self.is_stopped.load(Ordering::Acquire) {
            std::thread::park_timeout(LOOK_EVERY);
            let began = self.began.load(Ordering::Acquire);
            let verdict = judge(began, self.now(), self.max);
            if verdict != Verdict::Fine && noticed != began {
                noticed = began;
                tracing::warn!("raft thread is blocked on disk I/O");
            }
            if verdict == Verdict::Over && !self.is_given_up.swap(true, Ordering::AcqRel) {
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
    pub(super) fn is_given_up(&self) -> bool {
        self.is_given_up.load(Ordering::Acquire)
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Fine,
    Slow,
    Over,
}

/// Classifies a turn by its duration so far.
fn judge(began: u64, now: u64, max: Duration) -> Verdict {
    let turned = Duration::from_millis(now.saturating_sub(began));
    if began == IDLE || turned < STALL_NOTICED.min(max) {
        Verdict::Fine
    } else if turned < max {
        Verdict::Slow
    } else {
        Verdict::Over
    }
}

#[cfg(test)]
mod tests {
    use super::super::end::STALL_MAX;
    use super::*;

    #[test]
    fn a_turn_is_noticed_after_a_second_and_given_up_after_thirty() {
        assert_eq!(judge(IDLE, 99_999, STALL_MAX), Verdict::Fine);
        assert_eq!(judge(5_000, 5_999, STALL_MAX), Verdict::Fine);
        assert_eq!(judge(5_000, 6_000, STALL_MAX), Verdict::Slow);
        assert_eq!(judge(5_000, 34_999, STALL_MAX), Verdict::Slow);
        assert_eq!(judge(5_000, 35_000, STALL_MAX), Verdict::Over);
    }
}
