//! Assigns statements to connections, with fair sharing between groups.
//!
//! PostgreSQL runs a connection's statements in order, so a slow statement delays those pipelined behind it. To confine
//! this head-of-line blocking, each connection in use, called a *lane*, belongs to one group, and no group may hold all
//! lanes. A statement that is blocked by a lock releases its lane: see `lock_retry`.
//!
//! Each statement holds one pipeline *slot* on a lane. The module is generic over the connection type `C`, and the
//! caller supplies the function that opens a connection.

mod limit;
mod table;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::hash::Hash;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::table::{Assignment, Grant, Table};
pub(crate) use self::table::{Counts, Limits};

/// The lanes of one server, for groups identified by `K`. Clones share state.
pub(crate) struct Lanes<C, K: Copy + Eq + Hash> {
    shared: Arc<LanesState<C, K>>,
}

impl<C, K: Copy + Eq + Hash> Clone for Lanes<C, K> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<C, K: Copy + Eq + Hash> fmt::Debug for Lanes<C, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Lanes").field(&self.counts()).finish()
    }
}

impl<C, K: Copy + Eq + Hash> Lanes<C, K> {
    /// Panics if a limit is zero, which configuration validation prevents.
    pub(crate) fn new(limits: Limits) -> Self {
        let shared = LanesState {
            table: Mutex::new(Table::new(limits)),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Gives each statement of `group` a lane of its own.
    pub(super) fn with_exclusive(self, group: K) -> Self {
        self.shared.table.lock().exclusive = Some(group);
        self
    }

    /// How many lanes `group` may hold now.
    pub(crate) fn share(&self, group: K) -> usize {
        self.shared.grow_if_due(group);
        self.shared.table.lock().lane_limit.share()
    }

    /// Acquires a slot for one statement of `group`.
    ///
    /// Opens a new lane with `open` if the group is below its share and the limit allows it. Otherwise uses the group's
    /// least loaded lane, or waits in the group's FIFO queue. A waiting group that has no lanes, or at least two fewer
    /// than the largest group, takes over one of that group's lanes once it has drained. The caller applies the
    /// timeouts for the statement and for this wait.
    ///
    /// Cancel-safe: the grant of a dropped call passes to the next waiter.
    ///
    /// # Errors
    /// Returns the error of `open`. It affects only this call; the next waiter makes its own attempt.
    pub(crate) async fn acquire<F, Fut, E>(&self, group: K, open: F) -> Result<LaneSlot<C, K>, E>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = Result<C, E>>,
    {
        self.shared.grow_if_due(group);
        let grant = match self.shared.acquire_or_enqueue(group) {
            Ok(grant) => grant,
            Err(ticket) => ticket.wait().await,
        };
        match grant {
            Grant::Join { lane, connection } => Ok(LaneSlot {
                shared: Arc::clone(&self.shared),
                group,
                lane,
                connection: Some(connection),
            }),
            Grant::Open => {
                let reservation = LaneReservation {
                    shared: Arc::clone(&self.shared),
                    group,
                    is_held: true,
                };
                let connection = open().await?;
                Ok(reservation.fill(connection))
            }
        }
    }

    /// Lowers the limit to the open lanes plus `idle` after the server refused a connection. The limit then grows by
    /// one every few seconds. Returns whether any connection is open.
    pub(crate) fn shrink(&self, idle: usize) -> bool {
        self.shared.table.lock().shrink(idle, Instant::now())
    }

    /// Begins slow start after the server has recovered.
    pub(super) fn begin_slow_start(&self) {
        self.shared.table.lock().begin_slow_start(Instant::now());
    }

    /// Sets the lane limit, with a minimum of one.
    pub(crate) fn set_limit(&self, limit: usize) {
        let mut table = self.shared.table.lock();
        table.configure(limit, Instant::now());
        let assignments = table.dispatch_all();
        drop(table);
        self.shared.deliver(assignments);
    }

    /// Whether slow start is in progress.
    pub(crate) fn is_slow_start(&self) -> bool {
        let table = self.shared.table.lock();
        table.lane_limit.is_slow_start(Instant::now())
    }

    /// Records a statement's latency.
    pub(crate) fn record_latency(&self, latency: Duration) {
        self.shared.table.lock().lane_limit.record_latency(latency);
    }

    /// Drains every lane whose connection matches. Each is released when its last statement completes.
    pub(super) fn retire_matching(&self, is_match: impl Fn(&C) -> bool) {
        self.shared.table.lock().retire_matching(is_match);
    }

    /// The current lane limit.
    pub(crate) fn allowed(&self) -> usize {
        self.shared.table.lock().lane_limit.get()
    }

    /// The current usage, for metrics.
    pub(crate) fn counts(&self) -> Counts {
        self.shared.table.lock().counts()
    }
}

/// One statement's pipeline slot, which dereferences to the connection. Dropping it releases the slot, so it must be
/// held until the statement completes.
pub struct LaneSlot<C, K: Copy + Eq + Hash> {
    shared: Arc<LanesState<C, K>>,
    group: K,
    lane: u64,
    /// `None` only during drop.
    connection: Option<Arc<C>>,
}

impl<C, K: Copy + Eq + Hash> LaneSlot<C, K> {
    /// Stops assigning statements to this lane. The connection is released when its last statement completes.
    pub fn retire(&self) {
        let assignments = {
            let mut table = self.shared.table.lock();
            table.retire(self.group, self.lane);
            table.dispatch(self.group)
        };
        self.shared.deliver(assignments);
    }
}

impl<C, K: Copy + Eq + Hash> Deref for LaneSlot<C, K> {
    type Target = C;

    fn deref(&self) -> &C {
        self.connection
            .as_ref()
            .expect("a slot has its connection until it is dropped")
    }
}

impl<C, K: Copy + Eq + Hash> fmt::Debug for LaneSlot<C, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LaneSlot")
            .field("lane", &self.lane)
            .finish_non_exhaustive()
    }
}

impl<C, K: Copy + Eq + Hash> Drop for LaneSlot<C, K> {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take() {
            let lane = self.lane;
            self.shared
                .release(self.group, Grant::Join { lane, connection });
        }
    }
}

struct LanesState<C, K> {
    table: Mutex<Table<C, K>>,
}

impl<C, K: Copy + Eq + Hash> LanesState<C, K> {
    /// Raises a reduced limit if an increase is due, and serves waiters.
    fn grow_if_due(&self, group: K) {
        let mut table = self.table.lock();
        if table.lane_limit.try_grow(Instant::now()) {
            let assignments = table.dispatch(group);
            drop(table);
            self.deliver(assignments);
        }
    }

    fn acquire_or_enqueue(self: &Arc<Self>, group: K) -> Result<Grant<C>, Ticket<C, K>> {
        let mut table = self.table.lock();
        if let Some(grant) = table.admit(group) {
            return Ok(grant);
        }
        let (waiter, receiver) = oneshot::channel();
        let id = table.wait(group, waiter);
        Err(Ticket {
            shared: Arc::clone(self),
            group,
            id,
            receiver,
            is_served: false,
        })
    }

    /// Releases a grant and serves the next waiters.
    fn release(&self, group: K, grant: Grant<C>) {
        let assignments = self.reclaim(group, grant);
        self.deliver(assignments);
    }

    /// Releases a grant, and returns the waiters that can now be served.
    fn reclaim(&self, group: K, grant: Grant<C>) -> Vec<Assignment<C, K>> {
        if let Grant::Join { lane, connection } = grant {
            // Each slot drops its reference before it leaves the lane, so the last one is the sole owner and drops the
            // connection outside the lock.
            drop(connection);
            let mut table = self.table.lock();
            let Some(last) = table.leave(group, lane) else {
                return table.dispatch(group);
            };
            drop(table);
            drop(last);
        }
        let mut table = self.table.lock();
        table.release_reservation(group);
        table.dispatch(group)
    }

    /// Sends grants outside the lock, because sending wakes the receivers. A cancelled waiter's grant passes to the
    /// next waiter. This is iterative, because many may be cancelled at once.
    fn deliver(&self, assignments: Vec<Assignment<C, K>>) {
        let mut assignments = VecDeque::from(assignments);
        while let Some(next) = assignments.pop_front() {
            if let Err(grant) = next.waiter.send(next.grant) {
                assignments.extend(self.reclaim(next.group, grant));
            }
        }
    }
}

/// An entry in the wait queue, removed when dropped.
struct Ticket<C, K: Copy + Eq + Hash> {
    shared: Arc<LanesState<C, K>>,
    group: K,
    id: u64,
    receiver: oneshot::Receiver<Grant<C>>,
    is_served: bool,
}

impl<C, K: Copy + Eq + Hash> Ticket<C, K> {
    async fn wait(mut self) -> Grant<C> {
        let grant = (&mut self.receiver)
            .await
            .expect("a waiter that is taken off the queue is sent its grant");
        self.is_served = true;
        grant
    }
}

impl<C, K: Copy + Eq + Hash> Drop for Ticket<C, K> {
    fn drop(&mut self) {
        if self.is_served || self.shared.table.lock().cancel(self.group, self.id) {
            return;
        }
        // The waiter was already dequeued. Either the grant has arrived, or closing the channel makes the sender
        // release it.
        self.receiver.close();
        if let Ok(grant) = self.receiver.try_recv() {
            self.shared.release(self.group, grant);
        }
    }
}

/// A reservation for a lane that is being opened, released when dropped.
struct LaneReservation<C, K: Copy + Eq + Hash> {
    shared: Arc<LanesState<C, K>>,
    group: K,
    is_held: bool,
}

impl<C, K: Copy + Eq + Hash> LaneReservation<C, K> {
    fn fill(mut self, connection: C) -> LaneSlot<C, K> {
        let connection = Arc::new(connection);
        self.is_held = false;
        let (lane, assignments) = {
            let mut table = self.shared.table.lock();
            let lane = table.opened(self.group, Arc::clone(&connection));
            (lane, table.dispatch(self.group))
        };
        let slot = LaneSlot {
            shared: Arc::clone(&self.shared),
            group: self.group,
            lane,
            connection: Some(connection),
        };
        self.shared.deliver(assignments);
        slot
    }
}

impl<C, K: Copy + Eq + Hash> Drop for LaneReservation<C, K> {
    fn drop(&mut self) {
        if self.is_held {
            self.shared.release(self.group, Grant::Open);
        }
    }
}
