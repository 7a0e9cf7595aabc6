//! The open and the closed loop of `--failover`.
//!
//! With failover, a request is not tied to a connection, so the plan's connection count limits the requests in flight.
//! Each attempt takes an idle connection or opens one, so hung attempts cannot prevent another request from hedging.
//! The attempt limit and the retry budget cap the number of attempts, which are closed when their request ends.

mod client;
mod policy;

use std::rc::Rc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use super::closed::RECONNECT_PAUSE;
use super::connection::Cause;
use super::open::{DRAIN_TIMEOUT, STREAM, split_evenly};
use super::pace::ScheduledRequest;
use super::plan::Pacing;
use super::worker_state::WorkerState;
use super::workload::Request;
use client::{Completion, FailoverClient};

/// Runs this worker's share of the requests until the end of the plan or an interrupt.
pub(super) async fn run(worker: &Rc<WorkerState>) {
    let context = &worker.context;
    match context.plan.pacing {
        Pacing::Open {
            rate_per_second,
            arrivals,
            max_connections,
        } => {
            let schedule = context.schedule(rate_per_second, arrivals);
            let limit = split_evenly(max_connections, context.number, context.workers);
            open_loop(worker, schedule, limit).await;
        }
        Pacing::Closed { connections } => {
            let callers = (context.number..connections).step_by(context.workers);
            let client = Rc::new(FailoverClient::new(Rc::clone(worker), callers.len()));
            let mut tasks = JoinSet::new();
            for caller in callers {
                tasks.spawn_local(closed_loop(Rc::clone(&client), caller as u64));
            }
            worker.finish(tasks).await;
        }
    }
}

async fn open_loop(
    worker: &Rc<WorkerState>,
    schedule: impl Iterator<Item = ScheduledRequest>,
    limit: usize,
) {
    let context = &worker.context;
    let client = Rc::new(FailoverClient::new(Rc::clone(worker), limit));
    let mut schedule = schedule.peekable();
    let mut tasks = JoinSet::new();
    let mut drain_deadline = std::pin::pin!(sleep_until(
        context.start + context.plan.end() + DRAIN_TIMEOUT
    ));
    let ended_at = loop {
        let now = context.start.elapsed();
        while tasks.len() < limit
            && let Some(due) = schedule.next_if(|due| due.at <= now)
        {
            let (client, request) = (Rc::clone(&client), context.request(STREAM, due.number));
            tasks.spawn_local(async move {
                send(&client, &request, due.at).await;
            });
        }
        if schedule.peek().is_none() || context.shutdown.has_begun() {
            break now;
        }
        tokio::select! {
            () = context.wakeup.notified() => {}
            Some(_) = tasks.join_next() => {}
            () = &mut drain_deadline => break context.start.elapsed(),
            () = context.shutdown.begun() => {}
        }
    };
    worker.finish(tasks).await;
    worker.record_unsent(schedule.take_while(|due| due.at <= ended_at));
}

async fn closed_loop(client: Rc<FailoverClient>, caller: u64) {
    let context = &client.worker.context;
    for number in 0.. {
        let at = context.start.elapsed();
        if at >= context.plan.end() || context.shutdown.has_begun() {
            return;
        }
        if send(&client, &context.request(caller, number), at).await == Some(Cause::Connect) {
            sleep(RECONNECT_PAUSE).await;
        }
    }
}

/// Sends and records a request with the start or due time `at`. Returns the cause if it got no response.
async fn send(client: &FailoverClient, request: &Request, at: Duration) -> Option<Cause> {
    let worker = &client.worker;
    let plan = &worker.context.plan;
    worker.start_request();
    let Completion {
        outcome,
        is_first_attempt,
        counts,
    } = client.send(request).await;
    let is_paced = matches!(plan.pacing, Pacing::Open { .. });
    worker.finish_request(&outcome, request, at, is_paced);
    if at >= plan.warmup {
        worker.record(|record| {
            record.failure_counters.failover.add(&counts);
            // `WorkerState::finish_request` counts a final failure as a first-attempt failure too.
            if !is_first_attempt && !outcome.is_failure() {
                record.failure_counters.first_attempts.count(at);
            }
        });
    }
    outcome.result.err()
}
