//! Holds and retries the requests that an isolated frontend cannot serve.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::{FillMode, RequestContext, Routed, Router};
use crate::route::{ReadMode, RouteError, WhenFull};
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::proto::{Op, Status};
use gcache_runtime::net::jittered;
use gcache_types::hash::KeyHash;

/// The pause before the first retry. It doubles up to [`RETRY_PAUSE_MAX`].
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

type Outcome = Result<Routed, RouteError>;

/// The failed first attempt of a key that is to be held.
pub(crate) struct Hold(Box<Outcome>);

/// The result of one pass for a key of a multi-key request.
///
/// Such a request has a limited number of keys in flight. A key is held only in a second pass, after all other keys
/// have had their first attempt, so that it does not use up the deadline of keys that can be served.
pub(crate) enum Progress {
    Done(Outcome),
    /// The key must be retried with this `Hold` in a second pass.
    Deferred(Hold),
}

impl Router {
    /// Reads one key of a multi-key request. `hold` is `None` in the first pass. Cancel-safe.
    pub(crate) async fn get_or_defer(
        &self,
        (mode, group): (ReadMode, &CacheGroup),
        key: Bytes,
        ctx: RequestContext<'_>,
        hold: Option<Hold>,
    ) -> Progress {
        let Some(hold) = hold else {
            return self.progress(
                self.read((mode, group), key, ctx, false, WhenFull::Wait)
                    .await,
            );
        };
        let hash = KeyHash::of(group.id, &key);
        let find = || self.find((mode, group), (&key, hash, FillMode::None), ctx);
        Box::pin(self.resume(hold, group, ctx.0, find)).await
    }

    /// Invalidates one key of a multi-key request. `hold` is `None` in the first pass. Cancel-safe.
    pub(crate) async fn invalidate_or_defer(
        &self,
        op: Op,
        group: &CacheGroup,
        key: Bytes,
        ctx: RequestContext<'_>,
        hold: Option<Hold>,
    ) -> Progress {
        let Some(hold) = hold else {
            return self.progress(
                self.try_invalidate(op, group, key, ctx, WhenFull::WaitWithPriority)
                    .await,
            );
        };
        let send = || self.send_to_owner(op, group, &key, ctx);
        Box::pin(self.resume(hold, group, ctx.0, send)).await
    }

    fn progress(&self, first: Outcome) -> Progress {
        if self.holds(&first) {
            Progress::Deferred(Hold(Box::new(first)))
        } else {
            Progress::Done(first)
        }
    }

    /// Holds a deferred key. If the limits on waiting keys are reached, its first failure is final.
    async fn resume<F: Future<Output = Outcome>>(
        &self,
        Hold(failure): Hold,
        group: &CacheGroup,
        deadline: Instant,
        retry: impl Fn() -> F,
    ) -> Progress {
        Progress::Done(match self.gate.acquire(group) {
            Ok(_permit) => self.hold(*failure, deadline, retry).await,
            Err(_) => *failure,
        })
    }

    /// Whether a request with this outcome is to be held.
    #[inline]
    pub(super) fn holds(&self, outcome: &Outcome) -> bool {
        is_network_failure(outcome) && self.isolation.holds(&self.routing())
    }

    /// Repeats a failed request until it is served, `deadline` has passed or the frontend shuts down. Cancel-safe.
    pub(super) async fn hold<F: Future<Output = Outcome>>(
        &self,
        failure: Outcome,
        deadline: Instant,
        retry: impl Fn() -> F,
    ) -> Outcome {
        self.metrics.held.increment(1);
        retry_until(failure, deadline, self.isolation.released(), retry).await
    }
}

/// Whether a network partition can cause this outcome. Overload and invalid requests are never held.
#[inline]
fn is_network_failure(outcome: &Outcome) -> bool {
    match outcome {
        Ok(routed) => is_network_status(routed.reply.answer.status()),
        Err(reason) => matches!(
            reason,
            RouteError::Unreachable | RouteError::Unsettled | RouteError::Unknown
        ),
    }
}

#[inline]
fn is_network_status(status: Status) -> bool {
    matches!(
        status,
        Status::OriginUnavailable | Status::OriginTimeout | Status::Isolated
    )
}

async fn retry_until<F: Future<Output = Outcome>>(
    mut failure: Outcome,
    deadline: Instant,
    released: impl Future<Output = ()>,
    retry: impl Fn() -> F,
) -> Outcome {
    let mut released = pin!(released);
    let mut pause = RETRY_PAUSE_MIN;
    loop {
        let retry_at = deadline.min(Instant::now() + jittered(pause));
        if timeout_at(retry_at, &mut released).await.is_ok() || Instant::now() >= deadline {
            return failure;
        }
        pause = RETRY_PAUSE_MAX.min(pause * 2);
        // Once an invalidation may have been applied, its outcome stays unknown even if a retry fails.
        let may_be_applied = matches!(failure, Err(RouteError::Unknown));
        let next = retry().await;
        match next.as_ref().map(|routed| routed.reply.answer.status()) {
            // Return the earlier failure, which identifies the cause.
            Ok(Status::Deadline) | Err(RouteError::Deadline) => return failure,
            _ if is_network_failure(&next) => {
                if !may_be_applied {
                    failure = next;
                }
            }
            Ok(Status::Overloaded) | Err(_) if may_be_applied => return failure,
            _ => return next,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::{pending, ready};

    use bytes::Bytes;

    use super::*;
    use gcache_rpc::proto::{Answer, Role};
    use gcache_rpc::wire::Reply;

    const DEADLINE: Duration = Duration::from_secs(10);
    const OVERLOADED: RouteError = RouteError::Overloaded("pipeline.max_in_flight");

    type StatusResult = Result<Status, RouteError>;

    fn outcome(result: StatusResult) -> Outcome {
        result.map(|status| Routed {
            reply: Reply {
                answer: Answer {
                    status: status.into(),
                    ..Answer::default()
                },
                value: Bytes::new(),
            },
            role: Role::Owner,
            content_hash: None,
            advice: crate::payoff::Advice::default(),
        })
    }

    /// Runs attempts with these outcomes, repeating the last. Returns the result, and whether the deadline was reached.
    async fn run_attempts(attempts: &[StatusResult]) -> (StatusResult, bool) {
        let deadline = Instant::now() + DEADLINE;
        let later = RefCell::new(attempts[1..].iter());
        let retry = || {
            let next = later.borrow_mut().next().or(attempts.last());
            ready(outcome(*next.expect("there is an attempt")))
        };
        let result = retry_until(outcome(attempts[0]), deadline, pending(), retry).await;
        assert!(Instant::now() < deadline + RETRY_PAUSE_MIN);
        (
            result.map(|routed| routed.reply.answer.status()),
            Instant::now() >= deadline,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_held_request_ends_with_its_first_result_or_at_its_deadline() {
        let (unreachable, no_origin) =
            (Err(RouteError::Unreachable), Ok(Status::OriginUnavailable));
        for last in [
            Ok(Status::Ok),
            Ok(Status::Absent),
            Ok(Status::Overloaded),
            Err(OVERLOADED),
        ] {
            assert_eq!(
                run_attempts(&[unreachable, no_origin, last]).await,
                (last, false)
            );
        }
        assert_eq!(
            run_attempts(&[unreachable, no_origin]).await,
            (no_origin, true)
        );
        for late in [Ok(Status::Deadline), Err(RouteError::Deadline)] {
            assert_eq!(run_attempts(&[no_origin, late]).await.0, no_origin);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_ends_a_held_request_with_its_failure() {
        let started = Instant::now();
        let unreachable = || ready(Err(RouteError::Unreachable));
        let shutdown = tokio::time::sleep(DEADLINE / 2);
        let result = retry_until(
            unreachable().await,
            started + DEADLINE,
            shutdown,
            unreachable,
        )
        .await;
        assert_eq!(result.err(), Some(RouteError::Unreachable));
        assert!((DEADLINE / 2..DEADLINE).contains(&started.elapsed()));
    }

    #[tokio::test(start_paused = true)]
    async fn an_invalidation_that_may_have_been_applied_is_not_reported_as_refused() {
        let unknown = Err(RouteError::Unknown);
        for later in [
            Err(RouteError::Unreachable),
            Ok(Status::Isolated),
            Ok(Status::Overloaded),
            Err(OVERLOADED),
        ] {
            assert_eq!(run_attempts(&[unknown, later]).await.0, unknown);
        }
        assert_eq!(
            run_attempts(&[unknown, Ok(Status::Ok)]).await.0,
            Ok(Status::Ok)
        );
    }
}
