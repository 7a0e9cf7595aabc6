//! Variants of async primitives that compile to little code, for use off the request path.
//!
//! Tokio compiles its task machinery once per future type, and an optimized build copies an async body into every
//! codegen unit that polls or drops it. Erasing the type avoids both, for one allocation and a dynamic call.

use std::any::Any;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, LocalBoxFuture, MaybeDone};
use tokio::task::{JoinError, JoinHandle};

/// Boxes `future` and erases its type. Inlining would copy the future's code into the caller's codegen unit.
#[inline(never)]
pub fn boxed<'a, F: Future + Send + 'a>(future: F) -> BoxFuture<'a, F::Output> {
    Box::pin(future)
}

/// Like [`boxed`], for a future that is not `Send`.
#[inline(never)]
pub fn boxed_local<'a, F: Future + 'a>(future: F) -> LocalBoxFuture<'a, F::Output> {
    Box::pin(future)
}

/// Like [`tokio::spawn`].
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    tokio::spawn(boxed(future))
}

/// Like [`tokio::task::spawn_blocking`]: `work` starts at once, and continues if the result is dropped.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Unpin {
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    tokio::task::spawn_blocking(work)
        .map(|result| Ok(*result?.downcast().expect("`work` returns a T")))
}

/// Runs `futures` concurrently, and returns their outputs in order.
///
/// Each wakeup polls all unfinished futures, which suits one request per member or host. For longer lists, use
/// [`futures_util::future::join_all`].
pub fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> JoinAll<F> {
    let mut slots = Vec::new();
    for future in futures {
        slots.push(Box::pin(MaybeDone::Future(future)));
    }
    JoinAll(slots)
}

/// The future of [`join_all`].
#[must_use = "futures do nothing unless they are polled"]
pub struct JoinAll<F: Future>(Vec<Pin<Box<MaybeDone<F>>>>);

impl<F: Future> Future for JoinAll<F> {
    type Output = Vec<F::Output>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut is_pending = false;
        for slot in &mut self.0 {
            is_pending |= slot.as_mut().poll(context).is_pending();
        }
        if is_pending {
            return Poll::Pending;
        }
        let mut outputs = Vec::with_capacity(self.0.len());
        for slot in &mut self.0 {
            outputs.push(slot.as_mut().take_output().expect("every future is done"));
        }
        Poll::Ready(outputs)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn join_all_runs_concurrently_and_keeps_the_order() {
        // 1000 exceeds Tokio's budget of operations per poll.
        for count in [0, 1, 1000] {
            let start = Instant::now();
            let outputs = join_all((0..count).map(async |index| {
                sleep(Duration::from_secs(3 - index % 3)).await;
                index
            }));
            assert_eq!(outputs.await, Vec::from_iter(0..count));
            assert_eq!(start.elapsed().as_secs(), 3 * count.min(1));
        }
    }

    #[tokio::test]
    async fn spawn_blocking_returns_the_result_or_the_panic() {
        assert_eq!(spawn_blocking(|| "done").await.unwrap(), "done");
        let panicked = spawn_blocking::<()>(|| panic!("expected")).await;
        assert!(panicked.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn spawn_blocking_runs_without_being_polled() {
        let (sender, receiver) = oneshot::channel();
        drop(spawn_blocking(move || sender.send(7)));
        assert_eq!(receiver.await, Ok(7));
    }
}
