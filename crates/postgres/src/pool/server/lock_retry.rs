//! Retries statements that hit `lock_timeout`, so that they wait in the node instead of on a connection.
//!
//! A statement that waits for a lock in PostgreSQL occupies its connection, and a few blocked groups would occupy all
//! of them. Sessions therefore give up on a lock almost at once. Retries are paced across all groups, so their cost
//! does not grow with the number of blocked groups.

use std::collections::HashMap;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::{Lane, Server};
use crate::error::{Failure, PgError, is_lock_timeout};
use gcache_types::ids::GroupId;

/// The first pause between the attempts of one statement. It doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(25);
const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// The minimum time between the starts of two unsuccessful paced retries on a server.
const MIN_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A retry that fails is followed by a pause of this many times its duration, which includes any planning.
const PAUSE_FACTOR: u32 = 4;

/// A paced retry that runs for this long is probably not blocked, so the next retry may start.
const PACED_RETRY_MAX: Duration = Duration::from_millis(200);

/// How long one statement per server may stay in PostgreSQL's lock queue. Retries alone would rarely acquire a lock
/// between back-to-back exclusive locks.
const QUEUED_MAX: Duration = Duration::from_secs(1);

/// The lock queue timeout when connections are scarce. An unsuccessful wait is then followed by a pause.
const QUEUED_MAX_SCARCE: Duration = Duration::from_millis(250);

/// The minimum lane limit at which one lane can be dedicated to lock waits.
const QUEUED_MIN_LANES: usize = 4;

/// The blocked statements of one server.
#[derive(Default)]
pub(crate) struct LockRetries {
    /// The earliest start of the next paced retry. The mutex serves waiters in order.
    next: tokio::sync::Mutex<Option<Instant>>,
    /// Held by the statement in PostgreSQL's lock queue. Stores the earliest start of the next lock wait.
    queued: tokio::sync::Mutex<Option<Instant>>,
    /// Until when each group counts as blocked, unless a retry succeeds first.
    blocked: Mutex<HashMap<GroupId, Instant>>,
}

/// The error of an attempt.
pub(crate) trait AttemptError {
    fn is_lock_timeout(&self) -> bool;
}

impl AttemptError for PgError {
    fn is_lock_timeout(&self) -> bool {
        is_lock_timeout(self)
    }
}

impl AttemptError for Failure {
    fn is_lock_timeout(&self) -> bool {
        is_lock_timeout(&self.error)
    }
}

fn is_blocked<T>(result: &Result<T, impl AttemptError>) -> bool {
    result.as_ref().is_err_and(AttemptError::is_lock_timeout)
}

impl Server {
    /// Whether a statement of `group` has recently hit a lock, and no retry has succeeded since.
    pub(crate) fn is_blocked(&self, group: GroupId) -> bool {
        let blocked = self.locks.blocked.lock();
        blocked.get(&group).is_some_and(|end| Instant::now() < *end)
    }

    /// Repeats `attempt`, which takes a slot in the given lane, until it hits no lock. Cancel-safe if `attempt` is.
    ///
    /// # Errors
    /// Returns the last attempt's error. No retry starts shortly before `deadline`, and none is interrupted.
    pub(crate) async fn retry_locked<T, E: AttemptError, F>(
        &self,
        group: GroupId,
        deadline: Instant,
        attempt: impl Fn(Lane) -> F,
    ) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
    {
        let mut result = attempt(Lane::Group(group)).await;
        let mut backoff = BACKOFF_MIN;
        // If the caller times out during an attempt, the connection is discarded.
        let deadline = deadline
            .checked_sub(self.load_timeout / 20)
            .unwrap_or(deadline);
        while is_blocked(&result) {
            self.mark_blocked(group);
            // Boxed to keep the future of every load small.
            let retry = Box::pin(self.retry(group, deadline, backoff, &attempt));
            let Some(retried) = retry.await else { break };
            result = retried;
            if result.is_ok() {
                self.locks.blocked.lock().remove(&group);
            }
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
        result
    }

    fn mark_blocked(&self, group: GroupId) {
        let (now, mut blocked) = (Instant::now(), self.locks.blocked.lock());
        blocked.retain(|_, end| now < *end);
        blocked.insert(group, self.deadline());
    }

    /// Makes one more attempt when it is due. Returns `None` if that would be after `deadline`.
    async fn retry<T, E: AttemptError, F>(
        &self,
        group: GroupId,
        deadline: Instant,
        backoff: Duration,
        attempt: &impl Fn(Lane) -> F,
    ) -> Option<Result<T, E>>
    where
        F: Future<Output = Result<T, E>>,
    {
        // A pooler may have far fewer sessions than we have connections to it.
        let has_spare_lane = !self.is_pooled && self.lanes.allowed() >= QUEUED_MIN_LANES;
        // The first retry is not paced, so that a briefly blocked group does not queue behind long-blocked groups.
        let is_first = backoff == BACKOFF_MIN;
        let due = async {
            // Also spaces the attempts of a query that fails at once, as with NOWAIT.
            sleep(BACKOFF_MIN).await;
            if let Ok(queued) = self.locks.queued.try_lock()
                && queued.is_none_or(|at| at <= Instant::now())
            {
                return (Some(queued), None);
            }
            if is_first {
                return (None, None);
            }
            sleep(backoff.saturating_sub(BACKOFF_MIN)).await;
            let next = self.locks.next.lock().await;
            if let Some(at) = *next {
                sleep_until(at).await;
            }
            (None, Some(next))
        };
        let (queued, pacing_guard) = timeout_at(deadline, due).await.ok()?;
        let time_left = deadline.checked_duration_since(Instant::now())?;
        if let Some(mut next) = queued {
            let wait = if has_spare_lane {
                QUEUED_MAX
            } else {
                QUEUED_MAX_SCARCE
            };
            let result = attempt(Lane::LockQueue(time_left.min(wait))).await;
            *next = (!has_spare_lane && is_blocked(&result))
                .then(|| Instant::now() + wait * PAUSE_FACTOR);
            return Some(result);
        }
        let mut running = pin!(attempt(Lane::Group(group)));
        if let Some(mut next) = pacing_guard {
            let started_at = Instant::now();
            *next = Some(started_at + MIN_RETRY_INTERVAL);
            if let Ok(result) = timeout(PACED_RETRY_MAX, &mut running).await {
                let period = started_at.elapsed() * (PAUSE_FACTOR + 1);
                *next = is_blocked(&result).then(|| started_at + MIN_RETRY_INTERVAL.max(period));
                return Some(result);
            }
        }
        Some(running.await)
    }
}
