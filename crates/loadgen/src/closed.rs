//! Closed-loop load: each connection sends its next request or pipeline when the previous one completes.
//!
//! A server stall also delays sending (coordinated omission), so this measures service time.

use std::rc::Rc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::connection::{Cause, Connection};
use super::worker_state::WorkerState;

/// The delay after a failed connection attempt, which prevents a busy loop while the server is down.
pub(super) const RECONNECT_PAUSE: Duration = Duration::from_millis(10);

/// Runs this worker's share of `connections` until the end of the plan or an interrupt.
pub(super) async fn run(worker: &Rc<WorkerState>, connections: usize) {
    let mut tasks = JoinSet::new();
    for number in (worker.context.number..connections).step_by(worker.context.workers) {
        tasks.spawn_local(run_connection(Rc::clone(worker), number));
    }
    worker.finish(tasks).await;
}

async fn run_connection(worker: Rc<WorkerState>, number: usize) {
    let context = &worker.context;
    let route = context.routes[number % context.routes.len()].clone();
    let mut connection = Connection::new(route);
    let depth = context.workload.pipeline.unwrap_or(1);
    let mut requests = Vec::with_capacity(depth);
    // Each connection has its own key sequence, independent of the worker that runs it.
    let mut sequence = (0..).map(|request| context.request(number as u64, request));
    loop {
        let at = context.start.elapsed();
        if at >= context.plan.end() || context.shutdown.has_begun() {
            return;
        }
        requests.clear();
        for request in sequence.by_ref().take(depth) {
            worker.start_request();
            requests.push(request);
        }
        let mut is_unreachable = false;
        connection
            .pipeline(&context.keys, &requests, |request, outcome| {
                is_unreachable = matches!(outcome.result, Err(Cause::Connect));
                worker.finish_request(&outcome, request, at, false);
            })
            .await;
        let connects = std::mem::take(&mut connection.connects);
        worker.record(|record| record.connects += connects);
        if is_unreachable {
            sleep(RECONNECT_PAUSE).await;
        }
    }
}
