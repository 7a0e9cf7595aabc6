//! Decides when the pipelines of one worker send their queued calls.
//!
//! A message costs a frontend and a node as much as about fifty hits, so a busy worker holds its calls for as long as
//! more keep arriving, up to a limit. A worker with few concurrent requests sends at once.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::stream::when_woken;
use gcache_runtime::net::Core;
use gcache_runtime::shutdown::Shutdown;

/// Calls are held only if so many are queued, or were in the previous flush.
const BUSY_CALLS: usize = 8;

/// With so many calls per message, larger messages save little.
const ENOUGH_CALLS: usize = 32;

/// The longest hold for each message that it can make larger, and in total.
const HOLD_PER_MESSAGE: Duration = Duration::from_micros(150);
const HOLD_MAX: Duration = Duration::from_micros(1_500);

/// After so many consecutive holds that gained no call, as with a single pipelining client, so many flushes have none.
const FUTILE_HOLDS: u32 = 4;
const BACKOFF_FLUSHES: u32 = 128;

/// The calls that wait for a flush, and the number of pipelines that they are in.
#[derive(Clone, Copy, Debug, Default)]
struct Backlog {
    calls: usize,
    messages: usize,
}

impl Backlog {
    /// Whether a hold that has lasted for `held` may continue.
    fn may_grow(self, held: Duration) -> bool {
        let limit = HOLD_PER_MESSAGE.saturating_mul(self.messages as u32);
        self.calls < ENOUGH_CALLS * self.messages && held < limit.min(HOLD_MAX)
    }
}

/// Decides from the previous flushes whether a hold is worth its delay.
#[derive(Debug, Default)]
struct Policy {
    previous_calls: usize,
    futile_holds: u32,
    backoff: u32,
}

impl Policy {
    fn should_hold(&self, backlog: Backlog) -> bool {
        self.backoff == 0
            && backlog.calls.max(self.previous_calls) >= BUSY_CALLS
            && backlog.may_grow(Duration::ZERO)
    }

    /// Records a flush of `calls`. If they were held, `before_hold` is their number at the start.
    fn record(&mut self, calls: usize, before_hold: Option<usize>) {
        self.previous_calls = calls;
        match before_hold {
            None => self.backoff = self.backoff.saturating_sub(1),
            Some(before) if calls > before => self.futile_holds = 0,
            Some(_) => {
                self.futile_holds = (self.futile_holds + 1) % FUTILE_HOLDS;
                if self.futile_holds == 0 {
                    self.backoff = BACKOFF_FLUSHES;
                }
            }
        }
    }
}

/// The flusher of one worker. Clones share it.
#[derive(Clone)]
pub struct Flusher(Arc<Shared>);

#[derive(Default)]
struct Shared {
    queued: Mutex<Queued>,
    has_calls: Notify,
}

#[derive(Default)]
struct Queued {
    /// The senders of the pipelines that have calls.
    senders: Vec<Waker>,
    calls: usize,
    is_stopped: bool,
}

impl Flusher {
    /// Starts the flusher of `core`. After shutdown has begun, calls are sent at once.
    pub fn start(core: &Core, shutdown: &Shutdown) -> Self {
        let flusher = Self(Arc::default());
        let (shared, stop) = (Arc::clone(&flusher.0), shutdown.clone());
        core.of(shutdown)
            .spawn_critical("pipeline flusher", async move {
                tokio::select! {
                    () = shared.run() => {}
                    () = when_woken(stop.begun()) => {}
                }
                shared.queued.lock().is_stopped = true;
                shared.flush();
            });
        flusher
    }

    /// Records that `calls` were queued, and takes over waking their pipeline's `sender` if that is idle.
    #[inline]
    pub(super) fn defer(&self, sender: Option<Waker>, calls: usize) {
        let mut queued = self.0.queued.lock();
        queued.calls += calls;
        match sender {
            Some(sender) if queued.is_stopped => sender.wake(),
            Some(sender) => {
                queued.senders.push(sender);
                if queued.senders.len() == 1 {
                    self.0.has_calls.notify_one();
                }
            }
            None => {}
        }
    }
}

impl Shared {
    async fn run(&self) {
        let mut policy = Policy::default();
        loop {
            self.has_calls.notified().await;
            let backlog = self.backlog();
            let is_held = policy.should_hold(backlog);
            if is_held {
                self.hold(backlog).await;
            }
            policy.record(self.flush(), is_held.then_some(backlog.calls));
        }
    }

    /// Lets the worker read more requests, until none arrives or the hold reaches a limit. It never sleeps to wait for
    /// more, because a busy machine can stretch the shortest sleep to milliseconds.
    async fn hold(&self, mut backlog: Backlog) {
        let (began, mut was_quiet) = (Instant::now(), false);
        loop {
            // The runtime polls the sockets and runs their tasks first.
            yield_now().await;
            let before = std::mem::replace(&mut backlog, self.backlog());
            // Yielding tasks take turns in no fixed order, so one quiet round proves nothing.
            let is_quiet = backlog.calls == before.calls;
            if is_quiet && was_quiet || !backlog.may_grow(began.elapsed()) {
                return;
            }
            was_quiet = is_quiet;
        }
    }

    fn backlog(&self) -> Backlog {
        let queued = self.queued.lock();
        Backlog {
            calls: queued.calls,
            messages: queued.senders.len(),
        }
    }

    /// Wakes the senders, and returns the number of calls.
    fn flush(&self) -> usize {
        let mut queued = self.queued.lock();
        queued.senders.drain(..).for_each(Waker::wake);
        std::mem::take(&mut queued.calls)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    fn backlog(calls: usize, messages: usize) -> Backlog {
        Backlog { calls, messages }
    }

    #[test]
    fn only_small_messages_of_a_busy_worker_are_held() {
        let mut policy = Policy::default();
        assert!(!policy.should_hold(backlog(BUSY_CALLS - 1, 3)));
        assert!(policy.should_hold(backlog(BUSY_CALLS, 3)));
        assert!(!policy.should_hold(backlog(3 * ENOUGH_CALLS, 3)));
        policy.record(BUSY_CALLS, None);
        assert!(policy.should_hold(backlog(1, 1)));
        policy.record(2, Some(1));
        assert!(!policy.should_hold(backlog(1, 1)));
    }

    #[test]
    fn a_hold_is_limited_by_the_number_of_messages() {
        assert!(!backlog(8, 1).may_grow(HOLD_PER_MESSAGE));
        assert!(backlog(8, 2).may_grow(HOLD_PER_MESSAGE));
        assert!(!backlog(256, 256).may_grow(HOLD_MAX));
    }

    #[test]
    fn a_single_pipelining_client_is_rarely_held() {
        let (mut policy, mut holds) = (Policy::default(), 0);
        for _ in 0..10_000 {
            let is_held = policy.should_hold(backlog(16, 3));
            holds += usize::from(is_held);
            policy.record(16, is_held.then_some(16));
        }
        assert!((1..350).contains(&holds), "{holds}");
    }

    #[derive(Default)]
    struct Sender(AtomicUsize);

    impl Wake for Sender {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_sender_is_woken_when_calls_stop_arriving_and_after_shutdown() {
        let (shutdown, sender) = (Shutdown::new(), Arc::new(Sender::default()));
        let flusher = Flusher::start(&Core::default(), &shutdown);
        let (waker, wakes) = (
            || Some(Waker::from(Arc::clone(&sender))),
            || sender.0.load(Ordering::Relaxed),
        );
        flusher.defer(waker(), BUSY_CALLS);
        for _ in 0..10 {
            yield_now().await;
            flusher.defer(None, 1);
        }
        assert_eq!(wakes(), 0);
        tokio::time::sleep(HOLD_MAX).await;
        assert_eq!(wakes(), 1);
        flusher.defer(waker(), BUSY_CALLS);
        assert!(shutdown.finish(Duration::from_secs(1)).await);
        flusher.defer(waker(), 1);
        assert_eq!(wakes(), 3);
    }
}
