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
use super::open::{DRAIN, STREAM, share_of};
use super::pace::{Due, Pace};
use super::plan::Pacing;
use super::worker_state::WorkerState;
use super::workload::Request;
use client::{Completion, FailoverClient};

/// Runs this worker's share of the requests until the end of the plan or an interrupt.
pub(super) async fn run(share: &Rc<WorkerState>) {
    let work = &share.work;
    match work.plan.pacing {
        Pacing::Open {
            rate_per_second,
            arrivals,
            max_connections,
        } => {
            let pace = Pace::new(rate_per_second, arrivals, work.plan.end(), work.plan.seed);
            let limit = share_of(max_connections, work.number, work.workers);
            open_loop(share, pace.share(work.number, work.workers), limit).await;
        }
        Pacing::Closed { connections } => {
            let callers = (work.number..connections).step_by(work.workers);
            let client = Rc::new(FailoverClient::new(Rc::clone(share), callers.len()));
            let mut tasks = JoinSet::new();
            for caller in callers {
                tasks.spawn_local(closed_loop(Rc::clone(&client), caller as u64));
            }
            share.finish(tasks).await;
        }
    }
}

async fn open_loop(share: &Rc<WorkerState>, times: impl Iterator<Item = Due>, limit: usize) {
    let work = &share.work;
    let client = Rc::new(FailoverClient::new(Rc::clone(share), limit));
    let mut times = times.peekable();
    let mut tasks = JoinSet::new();
    let mut drained = std::pin::pin!(sleep_until(work.start + work.plan.end() + DRAIN));
    let ended = loop {
        let now = work.start.elapsed();
        while tasks.len() < limit
            && let Some(due) = times.next_if(|due| due.at <= now)
        {
            let (client, request) = (Rc::clone(&client), work.request(STREAM, due.number));
            tasks.spawn_local(async move {
                send(&client, &request, due.at).await;
            });
        }
        if times.peek().is_none() || work.shutdown.has_begun() {
            break now;
        }
        tokio::select! {
            () = work.wakeup.notified() => {}
            Some(_) = tasks.join_next() => {}
            () = &mut drained => break work.start.elapsed(),
            () = work.shutdown.begun() => {}
        }
    };
    share.finish(tasks).await;
    share.unsent(times.take_while(|due| due.at <= ended));
}

async fn closed_loop(client: Rc<FailoverClient>, caller: u64) {
    let work = &client.share.work;
    for number in 0.. {
        let at = work.start.elapsed();
        if at >= work.plan.end() || work.shutdown.has_begun() {
            return;
        }
        if send(&client, &work.request(caller, number), at).await == Some(Cause::Connect) {
            sleep(RECONNECT_PAUSE).await;
        }
    }
}

/// Sends and records a request with the start or due time `at`. Returns the cause if it got no response.
async fn send(client: &FailoverClient, request: &Request, at: Duration) -> Option<Cause> {
    let share = &client.share;
    let plan = &share.work.plan;
    share.began();
    let Completion {
        outcome,
        is_first_attempt,
        counts,
    } = client.send(request).await;
    let is_paced = matches!(plan.pacing, Pacing::Open { .. });
    share.ended(&outcome, request, at, is_paced);
    if at >= plan.warmup {
        share.record(|record| {
            record.tally.failover.add(&counts);
            // `WorkerState::ended` counts a final failure as a first-attempt failure too.
            if !is_first_attempt && !outcome.is_failure() {
                record.tally.first_attempts.count(at);
            }
        });
    }
    outcome.result.err()
}
