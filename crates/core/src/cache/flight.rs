//! Request coalescing (singleflight): concurrent misses for a key share one load, called a *flight*.
//!
//! A flight is *open* while it is in its shard's table: requests can join it, and its result may be stored. A delete,
//! expire, reset or loss of ownership closes it, but existing waiters still receive the result. Joining takes the shard
//! lock; waiting does not.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;

use super::entry::{Entry, Retention};
use super::load::Fallback;
use super::request::{Request, Role, STANDBY_MS, WaiterLimit};
use super::waiters::Waiters;
use crate::topology::view::Stamps;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Generation, GroupId, Millis, SpanContext, Tenure};

/// The fill token: the stamps at the start of a load.
///
/// The result is stored only if they are still valid and the flight is still open when the load completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    /// The partition's tenure.
    pub tenure: Tenure,
    /// The group's generation.
    pub generation: Generation,
}

impl Token {
    /// Whether a result loaded under this token may be stored or served under `stamps`.
    pub(super) fn is_valid(self, stamps: &Stamps) -> bool {
        self.generation == stamps.generation && stamps.accept_tenure(self.tenure)
    }
}

/// The result of a flight, shared by all waiters.
#[derive(Clone, Debug)]
pub struct LoadOutcome {
    /// The loaded entry, which holds an error if the load failed.
    pub entry: Entry,
    /// Whether the entry was stored.
    pub stored: bool,
    /// Whether the entry came from the previous owner instead of the origin.
    pub peeked: bool,
    /// The load's span, if it is traced. Waiters link their spans to it.
    pub trace: Option<SpanContext>,
}

/// An outcome, and whether an unreachable primary affected it.
#[derive(Clone, Debug)]
pub struct CompletedLoad {
    /// What every waiter of the flight receives.
    pub outcome: LoadOutcome,
    /// The outcome may be stored only with [`Fallback::None`].
    pub fallback: Fallback,
    /// Whether the value is that of an earlier entry, which was shown to be current without a load.
    pub is_revalidated: bool,
}

/// One load and its waiters.
pub(super) struct Flight {
    pub(super) group: GroupId,
    pub(super) key: Box<[u8]>,
    pub(super) hash: KeyHash,
    pub(super) role: Role,
    pub(super) token: Token,
    pub(super) started: Millis,
    pub(super) retention: Retention,
    /// When the load was dequeued to query the origin; `u64::MAX` while it is queued.
    dispatched_at: AtomicU64,
    /// Incremented under the shard lock, so that the limit is exact; decremented without it.
    waiting: AtomicUsize,
    waiters: Arc<Waiters>,
    outcome: OnceLock<CompletedLoad>,
    completed: Notify,
}

impl Flight {
    pub(super) fn new(
        request: &Request<'_>,
        retention: Retention,
        waiters: &Arc<Waiters>,
    ) -> Arc<Self> {
        Arc::new(Self {
            group: request.group,
            key: request.key.into(),
            hash: request.hash,
            role: request.role,
            token: Token {
                tenure: request.stamps.tenure,
                generation: request.stamps.generation,
            },
            started: request.now,
            retention,
            dispatched_at: AtomicU64::new(u64::MAX),
            waiting: AtomicUsize::new(0),
            waiters: Arc::clone(waiters),
            outcome: OnceLock::new(),
            completed: Notify::new(),
        })
    }

    /// Registers a waiter. The caller must hold the shard lock.
    pub(super) fn enter(self: &Arc<Self>) -> Result<Waiter, WaiterLimit> {
        if self.waiting.load(Ordering::Relaxed) >= self.waiters.max_per_key() {
            return Err(WaiterLimit::PerKey);
        }
        self.waiters.enter(self.group)?;
        self.waiting.fetch_add(1, Ordering::Relaxed);
        Ok(Waiter {
            flight: Arc::clone(self),
        })
    }

    /// Publishes the outcome to current and future waiters. Must be called only once.
    pub(super) fn complete(&self, load: CompletedLoad) {
        // Set the outcome first, so that a waiter that misses the notification still finds it.
        let is_first = self.outcome.set(load).is_ok();
        debug_assert!(is_first, "a flight completes once");
        self.completed.notify_waiters();
    }

    pub(super) fn dispatch(&self, now: Millis) {
        self.dispatched_at.store(now.0, Ordering::SeqCst);
    }

    /// Whether the origin is queried after `time`, which must not be in the future.
    pub(super) fn queries_after(&self, time: Millis) -> bool {
        self.dispatched_at.load(Ordering::SeqCst) > time.0
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.awaited() > 0
    }

    /// The current number of waiters.
    pub(super) fn awaited(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    fn is_for(&self, group: GroupId, key: &[u8]) -> bool {
        self.group == group && *self.key == *key
    }

    /// Whether the result is valid for `request`, which has the same key and role.
    ///
    /// A flight with newer stamps qualifies, because the caller's view merely lags.
    fn serves(&self, request: &Request<'_>) -> bool {
        let stamps = &request.stamps;
        // Only an owner closes flights on a delete, so flights in other roles are joinable only for a limited time.
        let is_joinable = self.role == Role::Owner || request.now.since(self.started) <= STANDBY_MS;
        let tenure = self.token.tenure;
        is_joinable
            && self.token.generation >= stamps.generation
            && (tenure > stamps.tenure || stamps.accept_tenure(tenure))
    }
}

/// The open flights of one shard: at most one per key and role.
#[derive(Default)]
pub(super) struct Flights {
    by_hash: HashMap<u64, Vec<Arc<Flight>>>,
}

impl Flights {
    /// Returns the open flight that `request` may join. An outdated flight is closed, so that a new one can replace it.
    pub(super) fn joinable(&mut self, request: &Request<'_>) -> Option<Arc<Flight>> {
        if cfg!(feature = "naive") {
            return None;
        }
        let flights = self.by_hash.get(&request.hash.0)?;
        let flight = flights
            .iter()
            .find(|flight| flight.role == request.role && flight.is_for(request.group, request.key))
            .cloned()?;
        if flight.serves(request) {
            return Some(flight);
        }
        self.remove(&flight);
        None
    }

    /// How long ago the oldest flight with this hash was dispatched; 0 while it is queued.
    pub(super) fn running_ms(&self, hash: KeyHash, now: Millis) -> Option<u64> {
        let flights = self.by_hash.get(&hash.0)?.iter();
        let earliest = flights
            .map(|it| it.dispatched_at.load(Ordering::SeqCst))
            .min()?;
        Some(now.0.saturating_sub(earliest))
    }

    pub(super) fn add(&mut self, flight: &Arc<Flight>) {
        self.by_hash
            .entry(flight.hash.0)
            .or_default()
            .push(Arc::clone(flight));
    }

    /// Removes this flight by identity, never a successor for the same key. Returns false if it was already closed.
    pub(super) fn remove(&mut self, flight: &Arc<Flight>) -> bool {
        self.close(flight.hash, |other| Arc::ptr_eq(other, flight)) > 0
    }

    /// Closes the key's flights in all roles.
    pub(super) fn close_key(&mut self, group: GroupId, key: &[u8], hash: KeyHash) -> usize {
        self.close(hash, |flight| flight.is_for(group, key))
    }

    /// Closes every flight that matches the predicate.
    pub(super) fn close_where(&mut self, should_close: impl Fn(&Flight) -> bool) -> usize {
        let before = self.len();
        self.by_hash.retain(|_, flights| {
            flights.retain(|flight| !should_close(flight));
            !flights.is_empty()
        });
        before - self.len()
    }

    pub(super) fn len(&self) -> usize {
        self.by_hash.values().map(Vec::len).sum()
    }

    fn close(&mut self, hash: KeyHash, should_close: impl Fn(&Arc<Flight>) -> bool) -> usize {
        let Some(flights) = self.by_hash.get_mut(&hash.0) else {
            return 0;
        };
        let before = flights.len();
        flights.retain(|flight| !should_close(flight));
        let closed = before - flights.len();
        if flights.is_empty() {
            self.by_hash.remove(&hash.0);
        }
        closed
    }
}

/// A caller's waiter slot in a flight. Dropping it releases the slot without cancelling the load.
#[must_use = "an unused waiter slot counts against the limits"]
pub struct Waiter {
    flight: Arc<Flight>,
}

impl Waiter {
    /// Waits until the load succeeds, fails or is abandoned. Callers apply their own timeout.
    ///
    /// Cancel-safe: dropping the future only releases the waiter slot.
    pub async fn outcome(self) -> LoadOutcome {
        self.completed().await.outcome
    }

    /// Whether the outcome is available without waiting.
    pub fn is_completed(&self) -> bool {
        self.flight.outcome.get().is_some()
    }

    /// As [`outcome`](Self::outcome), but also returns the fallback status to report in the response.
    pub async fn completed(self) -> CompletedLoad {
        // Create the future before the check. `notify_waiters` wakes every existing future, polled or not, so a
        // completion between the check and the await is not missed.
        let completed = self.flight.completed.notified();
        if let Some(outcome) = self.flight.outcome.get() {
            return outcome.clone();
        }
        completed.await;
        let outcome = self.flight.outcome.get();
        outcome
            .expect("a flight notifies after its outcome is set")
            .clone()
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.flight.waiting.fetch_sub(1, Ordering::Relaxed);
        self.flight.waiters.leave(self.flight.group);
    }
}

impl fmt::Debug for Waiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Waiter")
            .field("hash", &self.flight.hash)
            .finish_non_exhaustive()
    }
}
