//! A worker thread with its own runtime, connections and statistics.
//!
//! Started by `loadgen::run`, which collects the statistics once per second.

use std::rc::Rc;
use std::time::Duration;

use tokio::task::LocalSet;
use tokio::time::sleep_until;

use super::failures::Client;
use super::plan::Pacing;
use super::worker_state::{WorkerContext, WorkerState};
use super::{closed, failover, open};

/// The interval between snapshots of a worker's statistics.
pub(super) const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(1);

/// Runs a worker's share of the load. Blocks until it ends, so it needs a dedicated thread.
///
/// # Errors
/// The runtime cannot be created.
pub(super) fn run(context: WorkerContext) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    LocalSet::new().block_on(&runtime, async move {
        let worker = Rc::new(WorkerState::new(context));
        let mut requests = std::pin::pin!(requests(&worker));
        for second in 1.. {
            let due = worker.context.start + SNAPSHOT_INTERVAL * second;
            tokio::select! {
                () = requests.as_mut() => break,
                () = sleep_until(due) => worker.snapshot(Some(second.into())).await,
            }
        }
        worker.snapshot(None).await;
    });
    Ok(())
}

async fn requests(worker: &Rc<WorkerState>) {
    sleep_until(worker.context.start).await;
    if worker.context.client == Client::Failover {
        return failover::run(worker).await;
    }
    match worker.context.plan.pacing {
        Pacing::Open {
            rate_per_second,
            arrivals,
            max_connections,
        } => open::run(worker, rate_per_second, arrivals, max_connections).await,
        Pacing::Closed { connections } => closed::run(worker, connections).await,
    }
}
