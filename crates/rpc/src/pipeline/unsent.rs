//! A node's memory budget for responses that frontends have not read yet.
//!
//! All pipelines share one limit, and each may queue as many bytes as remain free. One slow frontend thus gets half of
//! the budget, two get a third each, and some always remains for another (Choudhury and Hahne, *Dynamic Queue Length
//! Thresholds for Shared-Memory Packet Switches*, IEEE/ACM Transactions on Networking, 1998).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// Bytes that a pipeline may queue even if the budget is exhausted.
const MIN_ALLOWANCE: usize = 256 << 10;

/// Accounts for a node's unsent responses. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Unsent(Arc<Budget>);

#[derive(Debug)]
struct Budget {
    max: usize,
    /// Bytes queued in pipelines.
    queued: AtomicUsize,
    /// Bytes of loaded values that are blocked on a full pipeline.
    held: AtomicUsize,
    /// Notified when `held` falls below its limit.
    below_limit: Notify,
}

impl Unsent {
    /// Creates a budget of `max` queued bytes, plus half as much for loaded values that are blocked on a full queue.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self(Arc::new(Budget {
            max,
            queued: AtomicUsize::new(0),
            held: AtomicUsize::new(0),
            below_limit: Notify::new(),
        }))
    }

    /// Returns the total unsent bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.queued.load(Ordering::Relaxed) + self.0.held.load(Ordering::Relaxed)
    }

    /// Returns the current queue limit of one pipeline, in bytes.
    #[inline]
    pub(crate) fn allowance(&self) -> usize {
        let queued = self.0.queued.load(Ordering::Relaxed);
        self.0.max.saturating_sub(queued).max(MIN_ALLOWANCE)
    }

    /// Accounts for bytes added to a pipeline's queue.
    pub(crate) fn add(&self, bytes: usize) {
        self.0.queued.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Accounts for bytes removed from a pipeline's queue.
    pub(crate) fn remove(&self, bytes: usize) {
        self.0.queued.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Accounts for a blocked value until the guard is dropped.
    pub(crate) fn hold(&self, bytes: usize) -> HoldGuard<'_> {
        self.0.held.fetch_add(bytes, Ordering::Relaxed);
        HoldGuard(self, bytes)
    }

    fn is_full(&self) -> bool {
        self.0.held.load(Ordering::Acquire) >= self.0.max / 2
    }

    /// Runs `load` with a timeout and backpressure. While too many loaded values are blocked, both the load and its
    /// timeout are paused. Bytes already queued in pipelines do not pause it. Cancel-safe if `load` is.
    ///
    /// # Errors
    /// The load has run for longer than `limit`.
    pub async fn paced<T>(
        &self,
        limit: Duration,
        load: impl Future<Output = T>,
    ) -> Result<T, TimedOut> {
        let (mut load, mut end) = (pin!(load), pin!(sleep(limit)));
        let mut below_limit = pin!(self.0.below_limit.notified());
        let mut paused_at: Option<Instant> = None;
        std::future::poll_fn(|cx| {
            while self.is_full() {
                paused_at.get_or_insert_with(Instant::now);
                // The future was created before the check, so no notification is missed.
                if below_limit.as_mut().poll(cx).is_pending() {
                    return Poll::Pending;
                }
                below_limit.set(self.0.below_limit.notified());
            }
            if let Some(since) = paused_at.take() {
                let deadline = end.deadline() + since.elapsed();
                end.as_mut().reset(deadline);
            }
            match load.as_mut().poll(cx) {
                Poll::Ready(loaded) => Poll::Ready(Ok(loaded)),
                Poll::Pending => end.as_mut().poll(cx).map(|()| Err(TimedOut)),
            }
        })
        .await
    }
}

/// The error returned when a load exceeds its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedOut;

/// Accounts for a loaded value that is blocked on a full pipeline.
pub(crate) struct HoldGuard<'a>(&'a Unsent, usize);

impl Drop for HoldGuard<'_> {
    fn drop(&mut self) {
        let Self(unsent, bytes) = self;
        let before = unsent.0.held.fetch_sub(*bytes, Ordering::AcqRel);
        let full = unsent.0.max / 2;
        if before >= full && before - *bytes < full {
            unsent.0.below_limit.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 4 << 20;

    #[test]
    fn slow_readers_share_the_budget_and_leave_some_for_the_next() {
        let unsent = Unsent::new(MAX);
        let mut waiting = [0; 3];
        for _ in 0..10_000 {
            for queued in &mut waiting {
                if *queued < unsent.allowance() {
                    unsent.add(1000);
                    *queued += 1000;
                }
            }
        }
        let share = MAX / 4;
        let fair = share - 4000..share + 4000;
        assert!(
            waiting.iter().all(|queued| fair.contains(queued)),
            "{waiting:?}"
        );
        assert!(unsent.allowance() > share - 10_000);
    }

    #[tokio::test(start_paused = true)]
    async fn loads_pause_under_backpressure_and_the_paused_time_does_not_count() {
        const LIMIT: Duration = Duration::from_secs(5);
        let unsent = Unsent::new(MAX);
        let load = || unsent.paced(LIMIT, sleep(Duration::from_secs(4)));
        unsent.add(MAX);
        assert_eq!(load().await, Ok(()), "queued bytes do not pause loads");
        let started_at = Instant::now();
        let read = async {
            sleep(Duration::from_secs(1)).await;
            let (large, small) = (unsent.hold(MAX / 2), unsent.hold(1));
            sleep(Duration::from_secs(60)).await;
            drop(small);
            sleep(Duration::from_secs(60)).await;
            drop(large);
        };
        let (loaded, ()) = tokio::join!(load(), read);
        assert_eq!((loaded, started_at.elapsed().as_secs()), (Ok(()), 121));
        let late = unsent.paced(LIMIT, std::future::pending::<()>());
        assert_eq!(late.await, Err(TimedOut));
        assert_eq!(unsent.bytes(), MAX);
    }
}
