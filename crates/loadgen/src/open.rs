//! Open-loop load: requests are sent on schedule, whether or not earlier ones have completed.
//!
//! A timer thread signals when a request is due. The request uses the most recently idle connection, or opens a new
//! one. At the connection limit it stays in the schedule until a connection is free, so no queue is needed. Latency is
//! always measured from the scheduled time, which avoids coordinated omission.

use std::cell::{Cell, RefCell};
use std::iter::Peekable;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep_until;

use super::connection::{AttemptResult, Connection};
use super::pace::ScheduledRequest;
use super::plan::Arrivals;
use super::worker_state::WorkerState;

/// How long overdue requests are still sent after the end of the plan.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The limit on a worker's concurrent connection attempts. Connecting costs more than a request, so a connection storm
/// would starve requests on both client and server.
const MAX_OPENING: usize = 16;

/// The key stream that all open-loop connections share. It differs from the per-connection streams of a closed loop, so
/// one mode can warm the cache for the other without replaying the same sequence.
pub(super) const STREAM: u64 = u64::MAX;

/// Runs this worker's share of the requests until the end of the plan or an interrupt.
pub(super) async fn run(
    worker: &Rc<WorkerState>,
    rate_per_second: f64,
    arrivals: Arrivals,
    max_connections: usize,
) {
    let context = &worker.context;
    let plan = &context.plan;
    let schedule = context.schedule(rate_per_second, arrivals);
    let pool = Rc::new(Pool {
        schedule: RefCell::new(schedule.peekable()),
        idle: RefCell::new(vec![Vec::new(); context.routes.len()]),
        connections_left: Cell::new(split_evenly(
            max_connections,
            context.number,
            context.workers,
        )),
        opening: Cell::new(0),
        is_closed: Cell::new(false),
    });
    let mut tasks = JoinSet::new();
    let mut drain_deadline =
        std::pin::pin!(sleep_until(context.start + plan.end() + DRAIN_TIMEOUT));
    let ended_at = loop {
        // Requests that became due just before an interrupt are still sent, or they would count as failed.
        let now = context.start.elapsed();
        pool.send_due(worker, &mut tasks);
        if pool.schedule.borrow_mut().peek().is_none() || context.shutdown.has_begun() {
            break now;
        }
        tokio::select! {
            () = context.wakeup.notified() => {}
            () = &mut drain_deadline => break context.start.elapsed(),
            () = context.shutdown.begun() => {}
        }
    };
    pool.close();
    worker.finish(tasks).await;
    let mut schedule = pool.schedule.borrow_mut();
    worker.record_unsent(schedule.by_ref().take_while(|due| due.at <= ended_at));
}

/// Splits `total` evenly among `workers`, and returns the part of worker `number`.
pub(super) fn split_evenly(total: usize, number: usize, workers: usize) -> usize {
    total / workers + usize::from(number < total % workers)
}

/// The mailbox through which an idle connection receives its next request.
#[derive(Debug, Default)]
struct Mailbox {
    next: Cell<Option<ScheduledRequest>>,
    notify: Notify,
}

/// The remaining schedule and the idle connections.
struct Pool<T: Iterator<Item = ScheduledRequest>> {
    schedule: RefCell<Peekable<T>>,
    /// Idle connections by target, the most recently used last.
    idle: RefCell<Vec<Vec<Rc<Mailbox>>>>,
    /// How many more connections may be opened.
    connections_left: Cell<usize>,
    /// The number of connection attempts in progress.
    opening: Cell<usize>,
    is_closed: Cell<bool>,
}

impl<T: Iterator<Item = ScheduledRequest> + 'static> Pool<T> {
    /// Dispatches due requests while connections are available.
    fn send_due(self: &Rc<Self>, worker: &Rc<WorkerState>, tasks: &mut JoinSet<()>) {
        let now = worker.context.start.elapsed();
        while let Some(due) = self.next_due(now) {
            let target = self.target(due);
            if let Some(mailbox) = self.take_idle(target) {
                self.schedule.borrow_mut().next();
                mailbox.next.set(Some(due));
                mailbox.notify.notify_one();
            } else if self.may_open() {
                self.schedule.borrow_mut().next();
                self.connections_left.set(self.connections_left.get() - 1);
                self.opening.set(self.opening.get() + 1);
                let task = run_connection(Rc::clone(self), Rc::clone(worker), target, due);
                tasks.spawn_local(task);
            } else {
                return;
            }
        }
    }

    fn may_open(&self) -> bool {
        self.connections_left.get() > 0 && self.opening.get() < MAX_OPENING
    }

    /// Assigns requests to targets round-robin.
    fn target(&self, due: ScheduledRequest) -> usize {
        let targets = self.idle.borrow().len() as u64;
        usize::try_from(due.number % targets).expect("the index fits in usize")
    }

    /// Takes an idle connection to `target`. Falls back to other targets only if no connection may be opened.
    fn take_idle(&self, target: usize) -> Option<Rc<Mailbox>> {
        let mut idle = self.idle.borrow_mut();
        if let Some(mailbox) = idle[target].pop() {
            return Some(mailbox);
        }
        if self.may_open() {
            return None;
        }
        idle.iter_mut().find_map(Vec::pop)
    }

    fn next_due(&self, now: Duration) -> Option<ScheduledRequest> {
        let mut schedule = self.schedule.borrow_mut();
        schedule.peek().copied().filter(|due| due.at <= now)
    }

    /// Waits for an idle connection's next request. Returns `None` once the run has ended.
    async fn next(
        &self,
        worker: &WorkerState,
        mailbox: &Rc<Mailbox>,
        target: usize,
    ) -> Option<ScheduledRequest> {
        if self.is_closed.get() {
            return None;
        }
        // Leave requests for other targets to the dispatcher while it can open connections.
        let can_take = |due: &ScheduledRequest| !self.may_open() || self.target(*due) == target;
        let due = self.next_due(worker.context.start.elapsed());
        if let Some(due) = due.filter(can_take) {
            let mut schedule = self.schedule.borrow_mut();
            schedule.next();
            if schedule.peek().is_none() {
                // Wake the dispatcher, which would otherwise miss the end of the schedule.
                worker.context.wakeup.notify_one();
            }
            return Some(due);
        }
        self.idle.borrow_mut()[target].push(Rc::clone(mailbox));
        mailbox.notify.notified().await;
        mailbox.next.take()
    }

    /// Stops each connection after its current request.
    fn close(&self) {
        self.is_closed.set(true);
        for mailbox in self.idle.borrow_mut().iter_mut().flat_map(std::mem::take) {
            mailbox.notify.notify_one();
        }
    }
}

async fn run_connection<T>(
    pool: Rc<Pool<T>>,
    worker: Rc<WorkerState>,
    target: usize,
    first: ScheduledRequest,
) where
    T: Iterator<Item = ScheduledRequest> + 'static,
{
    let context = &worker.context;
    let mut connection = Connection::new(context.routes[target].clone());
    let mailbox = Rc::new(Mailbox::default());
    let mut due = first;
    let mut request = context.request(STREAM, due.number);
    worker.start_request();
    let is_open = connection.open().await;
    pool.opening.set(pool.opening.get() - 1);
    // Wake the dispatcher, which may be waiting because of `MAX_OPENING`.
    context.wakeup.notify_one();
    let mut outcome = if is_open {
        connection.send(&context.keys, &request).await
    } else {
        AttemptResult::unconnected()
    };
    loop {
        worker.finish_request(&outcome, &request, due.at, true);
        let connects = std::mem::take(&mut connection.connects);
        worker.record(|record| record.connects += connects);
        let Some(next) = pool.next(&worker, &mailbox, target).await else {
            return;
        };
        due = next;
        request = context.request(STREAM, due.number);
        worker.start_request();
        outcome = connection.send(&context.keys, &request).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_connection_limit_is_divided_without_remainder() {
        for (total, workers) in [(1024, 3), (2, 2), (1, 4), (7, 4)] {
            let shares = (0..workers).map(|number| split_evenly(total, number, workers));
            assert_eq!(shares.sum::<usize>(), total);
        }
    }
}
