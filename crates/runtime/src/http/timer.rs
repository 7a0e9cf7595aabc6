//! A timer for a deadline that moves with every request of a connection.
//!
//! Registering and cancelling a tokio timer each take the timer wheel's lock. `LazyTimer` stays registered for an
//! earlier deadline, and is re-armed only when it fires, so that a busy connection touches the wheel once per timeout
//! period.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};

/// A lazily re-armed timer. It may wake its task early, but never late.
#[derive(Debug, Default)]
pub(super) struct LazyTimer {
    sleep: Option<Pin<Box<Sleep>>>,
    /// The waker that `sleep` was last polled with.
    waker: Option<Waker>,
}

impl LazyTimer {
    /// Returns `Ready` once `deadline` has passed. Otherwise the task is woken by then.
    pub(super) fn poll_until(&mut self, deadline: Instant, cx: &mut Context<'_>) -> Poll<()> {
        let sleep = self
            .sleep
            .get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        let wakes_this_task = |waker: &Waker| waker.will_wake(cx.waker());
        if sleep.deadline() > deadline {
            sleep.as_mut().reset(deadline);
        } else if !sleep.is_elapsed() && self.waker.as_ref().is_some_and(wakes_this_task) {
            return Poll::Pending;
        }
        self.waker = Some(cx.waker().clone());
        // Without cooperative budget left, a sleep would return `Pending` and not register the waker.
        while pin!(unconstrained(sleep.as_mut())).poll(cx).is_ready() {
            if sleep.deadline() == deadline {
                return Poll::Ready(());
            }
            sleep.as_mut().reset(deadline);
        }
        Poll::Pending
    }
}

/// The timer that the consecutive requests of one connection share for their deadlines.
#[derive(Debug, Default)]
pub struct RequestTimer(Mutex<LazyTimer>);

impl RequestTimer {
    /// Resolves once `deadline` has passed. Only one request may wait at a time.
    pub fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send {
        poll_fn(move |cx| self.0.lock().poll_until(deadline, cx))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use tokio::task::coop::{consume_budget, has_budget_remaining};
    use tokio::time::timeout;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn each_deadline_is_met_whether_it_is_later_or_earlier_than_an_abandoned_one() {
        let timer = RequestTimer::default();
        for (abandoned, awaited) in [(10, 10), (10, 30), (30, 10), (2, 5)] {
            let waiting = timer.sleep_until(Instant::now() + abandoned * SECOND);
            assert!(timeout(SECOND, waiting).await.is_err());
            let deadline = Instant::now() + awaited * SECOND;
            for _ in 0..2 {
                timer.sleep_until(deadline).await;
                assert_eq!(Instant::now(), deadline);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn it_wakes_the_last_task_that_polled_it_even_without_budget() {
        let timer = RequestTimer::default();
        let deadline = Instant::now() + SECOND;
        assert!(timer.sleep_until(deadline).now_or_never().is_none());
        let wait = async {
            while has_budget_remaining() {
                consume_budget().await;
            }
            timer.sleep_until(deadline).await;
        };
        timeout(60 * SECOND, wait).await.unwrap();
        assert_eq!(Instant::now(), deadline);
    }
}
