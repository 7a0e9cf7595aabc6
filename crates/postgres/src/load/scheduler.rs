//! Lets the loads of statement groups wait for [execution slots](gcache_types::overload::slots).

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::{Instant, sleep};

use gcache_types::hash::KeyHash;
use gcache_types::overload::slots::{SLOW, Slots, Speed, Ticket};

/// The most loads that retry statements on locked tables.
const MAX_LOCK_WAITERS: usize = 64;

/// The slots that all statement groups of a node share.
pub(crate) struct Scheduler {
    slots: Mutex<Slots<oneshot::Sender<()>>>,
    lock_waiters: Semaphore,
    /// The results that the database is executing, at most one for each slot.
    running: Mutex<Vec<(KeyHash, Instant)>>,
}

impl Default for Scheduler {
    fn default() -> Self {
        Self {
            slots: Mutex::default(),
            running: Mutex::default(),
            lock_waiters: Semaphore::new(MAX_LOCK_WAITERS),
        }
    }
}

impl Scheduler {
    /// Waits for one of `total` slots. Cancel-safe; the caller applies the timeout.
    pub(super) async fn acquire(&self, speed: Speed, total: usize) -> ExecutionSlot<'_> {
        let (waiter, granted) = oneshot::channel();
        let slot = ExecutionSlot {
            scheduler: self,
            ticket: self.update(|slots| slots.enter(speed, waiter, total)),
        };
        granted
            .await
            .expect("only the slot's drop removes a waiter without a grant");
        slot
    }

    pub(super) fn resize(&self, total: usize) {
        self.update(|slots| slots.resize(total));
    }

    /// Waits for the permission to retry a statement until its table is unlocked. Cancel-safe.
    pub(super) async fn lock_waiter(&self) -> SemaphorePermit<'_> {
        self.lock_waiters
            .acquire()
            .await
            .expect("the semaphore is never closed")
    }

    /// Counts a result as running until the guard is dropped.
    pub(super) fn track(&self, hash: KeyHash) -> RunningGuard<'_> {
        let entry = (hash, Instant::now());
        self.running.lock().push(entry);
        RunningGuard {
            scheduler: self,
            entry,
        }
    }

    pub(crate) fn running_time(&self, hash: KeyHash) -> Option<Duration> {
        let running = self.running.lock();
        running
            .iter()
            .find(|(it, _)| *it == hash)
            .map(|(_, since)| since.elapsed())
    }

    fn update<T>(&self, change: impl FnOnce(&mut Slots<oneshot::Sender<()>>) -> T) -> T {
        let mut slots = self.slots.lock();
        let result = change(&mut slots);
        while let Some(waiter) = slots.grant() {
            // A cancelled waiter releases the slot itself.
            let _sent = waiter.send(());
        }
        result
    }
}

/// The permission to run one statement, released when dropped.
pub(super) struct ExecutionSlot<'a> {
    scheduler: &'a Scheduler,
    ticket: Ticket,
}

impl ExecutionSlot<'_> {
    /// Resolves when the statement must stop, because it is slower than expected and no slot for that speed is free.
    /// Calls `on_overrun` whenever it has outlasted its slot.
    pub(super) async fn revoked(&mut self, on_overrun: impl Fn()) {
        while self.ticket.speed != Speed::Slow {
            sleep(SLOW).await;
            on_overrun();
            if !self
                .scheduler
                .update(|slots| slots.demote(&mut self.ticket))
            {
                return;
            }
        }
        std::future::pending().await
    }
}

impl Drop for ExecutionSlot<'_> {
    fn drop(&mut self) {
        self.scheduler.update(|slots| slots.leave(self.ticket));
    }
}

/// See [`Scheduler::track`].
pub(super) struct RunningGuard<'a> {
    scheduler: &'a Scheduler,
    entry: (KeyHash, Instant),
}

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        self.scheduler.running.lock().retain(|it| *it != self.entry);
    }
}
