//! Executes the failover policy over a pool of connections per address.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::time::{Instant, timeout_at};

use super::policy::{Policy, Reason, Start, Step, is_retryable};
use crate::connection::{AttemptResult, Cause, Connection};
use crate::failures::FailoverCounts;
use crate::worker_state::WorkerState;
use crate::workload::Request;

/// The failover client of one worker.
#[derive(Debug)]
pub(super) struct FailoverClient {
    pub(super) worker: Rc<WorkerState>,
    policy: RefCell<Policy>,
    /// Idle connections by address, the most recently used last.
    idle: RefCell<Vec<Vec<Connection>>>,
    max_idle_per_address: usize,
}

/// The final result of a request, and its failover counts.
pub(super) struct Completion {
    pub(super) outcome: AttemptResult,
    /// Whether the result is that of the first attempt.
    pub(super) is_first_attempt: bool,
    pub(super) counts: FailoverCounts,
}

/// An attempt in flight. Dropping it closes its connection.
struct OpenAttempt<'a> {
    number: usize,
    response: LocalBoxFuture<'a, AttemptResult>,
}

/// A connection in use, whose connects are counted even if its attempt is cancelled.
struct ConnectionGuard<'a> {
    connection: Option<Connection>,
    worker: &'a WorkerState,
}

impl ConnectionGuard<'_> {
    fn release(&mut self) -> Option<Connection> {
        let mut connection = self.connection.take()?;
        let connects = std::mem::take(&mut connection.connects);
        self.worker.record(|record| record.connects += connects);
        Some(connection)
    }
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        self.release();
    }
}

impl FailoverClient {
    /// Creates a client for at most `concurrency` requests at a time.
    pub(super) fn new(worker: Rc<WorkerState>, concurrency: usize) -> Self {
        let routes = &worker.context.routes;
        Self {
            policy: RefCell::new(Policy::new(routes.len())),
            idle: RefCell::new(routes.iter().map(|_| Vec::new()).collect()),
            max_idle_per_address: concurrency,
            worker,
        }
    }

    /// Sends a request, within the plan's timeout. Attempts that are still open at the end are closed.
    pub(super) async fn send(&self, operation: &Request) -> Completion {
        let context = &self.worker.context;
        let sent = Instant::now();
        let deadline = self.now() + context.plan.timeout;
        let mut request = self.policy.borrow_mut().begin(deadline);
        let mut open: Vec<OpenAttempt<'_>> = Vec::new();
        let mut counts = FailoverCounts::default();
        let mut last_failure = Err(Cause::Timeout);
        let (result, winner) = loop {
            let step = self.policy.borrow_mut().step(&mut request, self.now());
            let until = match step {
                Step::Start(start) => {
                    counts.hedges += u64::from(start.reason == Reason::Hedge);
                    counts.retries += u64::from(start.reason == Reason::Retry);
                    open.push(OpenAttempt {
                        number: start.number,
                        response: self.attempt(start, operation).boxed_local(),
                    });
                    continue;
                }
                Step::Wait(until) => context.start + until,
                Step::GiveUp => break (last_failure, None),
                Step::TimeOut => break (Err(Cause::Timeout), None),
            };
            let Ok((number, outcome)) = timeout_at(until, next_completed(&mut open)).await else {
                continue;
            };
            let mut policy = self.policy.borrow_mut();
            if matches!(&outcome.result, Ok(reply) if !is_retryable(reply.status)) {
                policy.completed(&request, number, self.now());
                counts.overtaken = u64::from(open.iter().any(|attempt| attempt.number == 0));
                break (outcome.result, Some(number));
            }
            policy.failed(&mut request, number, self.now());
            last_failure = outcome.result;
        };
        counts.denied = u64::from(request.was_denied);
        Completion {
            outcome: AttemptResult {
                sent: Some(sent),
                ended: Instant::now(),
                result,
            },
            is_first_attempt: winner == Some(0),
            counts,
        }
    }

    fn now(&self) -> Duration {
        self.worker.context.start.elapsed()
    }

    async fn attempt(&self, start: Start, request: &Request) -> AttemptResult {
        let context = &self.worker.context;
        if start.is_probe {
            self.idle.borrow_mut()[start.address].clear();
        }
        let mut guard = ConnectionGuard {
            connection: self.idle.borrow_mut()[start.address].pop(),
            worker: &self.worker,
        };
        let connect = || Connection::new(context.routes[start.address].clone());
        let connection = guard.connection.get_or_insert_with(connect);
        let outcome = connection.send(&context.keys, request).await;
        let idle = &mut self.idle.borrow_mut()[start.address];
        if outcome.result.is_ok() && idle.len() < self.max_idle_per_address {
            idle.extend(guard.release());
        }
        outcome
    }
}

/// Waits for an attempt to end and removes it; the oldest wins a tie. Never ends if none is open. Cancel-safe.
async fn next_completed(open: &mut Vec<OpenAttempt<'_>>) -> (usize, AttemptResult) {
    poll_fn(|context| {
        for position in 0..open.len() {
            if let Poll::Ready(outcome) = open[position].response.poll_unpin(context) {
                return Poll::Ready((open.remove(position).number, outcome));
            }
        }
        Poll::Pending
    })
    .await
}
