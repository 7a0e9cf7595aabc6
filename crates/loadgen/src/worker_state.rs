//! The parameters and statistics shared by the tasks of one worker.
//!
//! Created by `worker`, and updated by `closed`, `open` and `failover`.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::connection::{AttemptResult, Route};
use super::digests::ResponseDigests;
use super::failures::Client;
use super::keys::Keys;
use super::pace::{Schedule, ScheduledRequest};
use super::plan::{Arrivals, Plan};
use super::record::Record;
use super::workload::{Request, Workload};
use gcache_runtime::shutdown::Shutdown;

/// How long requests may still take after an interrupt.
const INTERRUPT_GRACE: Duration = Duration::from_secs(1);

/// The inputs of a worker.
#[derive(Clone, Debug)]
pub(super) struct WorkerContext {
    pub(super) plan: Arc<Plan>,
    pub(super) client: Client,
    pub(super) workload: Workload,
    pub(super) keys: Arc<Keys>,
    /// One route per target address.
    pub(super) routes: Arc<[Route]>,
    pub(super) digests: Option<Arc<ResponseDigests>>,
    pub(super) start: Instant,
    pub(super) shutdown: Shutdown,
    pub(super) snapshots: mpsc::Sender<Snapshot>,
    /// This worker's index, in `0..workers`.
    pub(super) number: usize,
    pub(super) workers: usize,
    /// Notified when one of this worker's requests is due. Used only in an open loop.
    pub(super) wakeup: Arc<Notify>,
}

impl WorkerContext {
    /// This worker's part of the open-loop schedule.
    pub(super) fn schedule(
        &self,
        rate_per_second: f64,
        arrivals: Arrivals,
    ) -> impl Iterator<Item = ScheduledRequest> + use<> {
        let schedule = Schedule::new(rate_per_second, arrivals, self.plan.end(), self.plan.seed);
        schedule.for_worker(self.number, self.workers)
    }

    /// The request with this number in a stream.
    pub(super) fn request(&self, stream: u64, number: u64) -> Request {
        self.workload.request(&self.keys, stream, number)
    }
}

/// A worker's statistics since its last snapshot.
#[derive(Debug)]
pub(super) struct Snapshot {
    /// Seconds since the start; `None` for the final partial second.
    pub(super) second: Option<u64>,
    pub(super) record: Record,
}

/// The state shared by the tasks of one worker.
#[derive(Debug)]
pub(super) struct WorkerState {
    pub(super) context: WorkerContext,
    record: RefCell<Record>,
    in_flight: Cell<u64>,
}

impl WorkerState {
    pub(super) fn new(context: WorkerContext) -> Self {
        Self {
            context,
            record: RefCell::new(Record::new()),
            in_flight: Cell::new(0),
        }
    }

    /// Updates the statistics. `update` must not reenter this method.
    pub(super) fn record(&self, update: impl FnOnce(&mut Record)) {
        update(&mut self.record.borrow_mut());
    }

    /// Counts a request as in flight until [`WorkerState::finish_request`]. Cancelled requests stay counted.
    pub(super) fn start_request(&self) {
        self.in_flight.set(self.in_flight.get() + 1);
    }

    /// Records a completed request. `at` is its scheduled time if `is_paced` (open loop), and otherwise its start.
    pub(super) fn finish_request(
        &self,
        outcome: &AttemptResult,
        request: &Request,
        at: Duration,
        is_paced: bool,
    ) {
        self.in_flight.set(self.in_flight.get() - 1);
        if let (Some(digests), Ok(reply)) = (&self.context.digests, &outcome.result) {
            digests.record_request(request, reply);
        }
        self.record(|record| {
            if at < self.context.plan.warmup {
                record.warmup += 1;
            } else {
                record.count(outcome, is_paced.then(|| self.context.start + at));
                if outcome.is_failure() {
                    record.failure_counters.count_final(at);
                }
            }
        });
    }

    /// Counts requests that were due but never sent.
    pub(super) fn record_unsent(&self, overdue: impl Iterator<Item = ScheduledRequest>) {
        self.record(|record| {
            for due in overdue {
                record.unsent += 1;
                record.failure_counters.count_final(due.at);
            }
        });
    }

    /// Waits for the request tasks. After an interrupt, aborts them once [`INTERRUPT_GRACE`] has elapsed.
    pub(super) async fn finish(&self, mut tasks: JoinSet<()>) {
        let interrupted = async {
            self.context.shutdown.begun().await;
            sleep(INTERRUPT_GRACE).await;
        };
        let ended = async { while tasks.join_next().await.is_some() {} };
        tokio::select! {
            () = ended => {}
            () = interrupted => self.record(|record| record.unfinished += self.in_flight.get()),
        }
        tasks.shutdown().await;
    }

    /// Sends the statistics to the collector and resets them.
    pub(super) async fn snapshot(&self, second: Option<u64>) {
        let record = self.record.replace(Record::new());
        // Sending fails only if the process is exiting, when the results are no longer needed.
        let _sent = self
            .context
            .snapshots
            .send(Snapshot { second, record })
            .await;
    }
}
