//! Batches a group's concurrent misses into calls to the origin.
//!
//! There is no batching timer. A miss starts a call immediately if its group has fewer than `max_concurrent_loads` in
//! flight. Otherwise it is queued, and each finished call starts another with up to `max_batch` queued keys. Batches
//! therefore grow with load, and have one key on an idle node. A miss fails after `miss_queue_timeout` in the queue.
//! Refreshes of stale entries work the same way, with a separate concurrency limit.
//!
//! Each result of a statement group needs its own query, so it gets its own call. The origin schedules those calls by
//! their statements' speed.

mod call;
mod metrics;
mod revalidate;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use self::call::run;
use self::metrics::Metrics;
pub(crate) use self::revalidate::Revalidator;
use crate::moves::{Moves, Peek};
use crate::state::fencing::Fencing;
use gcache_core::cache::{
    Entry, Fallback, Fill, Freshness, LoadError, LoadErrorKind, LoadPermit, Loaded, Role, Stamps,
};
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::model::rules::MAX_TTL;
use gcache_core::topology::view::View;
use gcache_postgres::{Loading, Row, redacted};
use gcache_rpc::pipeline::unsent::Unsent;
use gcache_rpc::transfer::ReceivedEntry;
use gcache_runtime::clock::Clock;
use gcache_runtime::metrics::Registry;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::trace::{Span, SpanKind};
use gcache_sql::model::versions::Version;
use gcache_types::entry_key::EntryKind;
use gcache_types::ids::{GroupId, Millis, as_millis};
use gcache_types::overload::queues::{Class, EnqueueResult, QueueId, QueueLimits, Queued, Queues};

/// A group that is blocked by a lock queues misses only while at most a quarter of `miss_queue` is in use.
const BLOCKED_QUEUE_DIVISOR: usize = 4;

/// The results that a statement group refreshes at a time, for each of `max_concurrent_refreshes`.
const STATEMENTS_PER_REFRESH: usize = 4;

/// Freshness for a group that was removed during a load: the result goes to the waiters and is not cached.
const UNCACHED: Freshness = Freshness {
    ttl_ms: 0,
    jitter: 0,
    stale_ms: 0,
    stale_if_error_ms: 0,
    negative_ttl_ms: 0,
    error_ttl_ms: 0,
    max_value_bytes: 0,
};

/// A version outlives its results, because they expire together with it.
const VERSION: Freshness = Freshness {
    ttl_ms: MAX_TTL.as_millis() as u32,
    jitter: 1 << 14,
    max_value_bytes: u64::MAX,
    ..UNCACHED
};

/// Loader limits, from the `[origin]` and `[node]` settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    /// Timeout for one call.
    pub(crate) timeout: Duration,
    /// Maximum keys per call.
    pub(crate) max_batch: usize,
    /// Maximum concurrent calls for misses, per group.
    pub(crate) max_concurrent_loads: usize,
    /// Maximum concurrent calls for refreshes, per group.
    pub(crate) max_concurrent_refreshes: usize,
    /// Maximum queued misses on this node.
    pub(crate) miss_queue: usize,
    /// Maximum queue time of a miss or refresh.
    pub(crate) miss_queue_timeout: Duration,
    /// Maximum queued refreshes per group.
    pub(crate) refresh_queue: usize,
    /// The largest value that can be sent to a frontend.
    pub(crate) transport_bytes: u64,
}

impl Settings {
    fn queue_limits(&self) -> QueueLimits {
        QueueLimits {
            miss_calls: self.max_concurrent_loads,
            refresh_calls: self.max_concurrent_refreshes,
            misses: self.miss_queue,
            refreshes: self.refresh_queue,
            timeout: self.miss_queue_timeout,
        }
    }
}

/// A submitted load.
struct PendingLoad {
    lead: LoadPermit,
    kind: EntryKind,
    /// When it was submitted.
    submitted_at: Instant,
    /// The first caller's remaining time at submission.
    time_budget: Duration,
    /// Ends with the load.
    span: Span,
}

impl PendingLoad {
    /// Records the load's result in its span, and logs a failure.
    #[cold]
    fn record_in_span(&mut self, group: &CacheGroup, row: &Row) {
        let waiters = i64::try_from(self.lead.awaited()).unwrap_or(i64::MAX);
        self.span.set("gcache.group", group.name.to_string());
        self.span.set("gcache.waiters", waiters);
        if let (Err(error), Some(trace_id)) = (row, self.span.context()) {
            let error = redacted(error);
            tracing::info!(%trace_id, group = %group.name, %error, "load failed");
            self.span.fail(error.to_owned());
        }
    }
}

/// The limit that rejected a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    Queue,
    Timeout,
    Deadline,
}

impl Limit {
    /// Values of the `limit` metric label.
    const LIMITS: [&str; 4] = [
        "miss_queue",
        "refresh_queue",
        "miss_queue_timeout",
        "deadline",
    ];

    /// The setting's name.
    fn label(self, class: Class) -> &'static str {
        Self::LIMITS[match (self, class) {
            (Self::Queue, Class::Miss) => 0,
            (Self::Queue, Class::Refresh) => 1,
            (Self::Timeout, _) => 2,
            (Self::Deadline, _) => 3,
        }]
    }

    fn error(self) -> LoadError {
        let message = match self {
            Self::Queue => "too many misses are queued on this node",
            Self::Timeout => "the miss timed out in the group's load queue",
            Self::Deadline => "no request is waiting for this miss any longer",
        };
        LoadError::new(LoadErrorKind::Overloaded, message)
    }
}

/// Runs the loads of one node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Loader {
    shared: Arc<LoaderState>,
}

struct LoaderState {
    origin: Arc<dyn Loading>,
    fencing: Fencing,
    view: watch::Receiver<Arc<View>>,
    clock: Clock,
    settings: Settings,
    queues: Mutex<Queues<PendingLoad>>,
    /// The groups whose last call failed as a whole.
    failing: Mutex<BTreeSet<GroupId>>,
    metrics: Metrics,
    /// Pauses loads while too many loaded values are waiting to be sent to frontends.
    unsent: Unsent,
    shutdown: Shutdown,
    /// Used to fetch keys of a recently moved partition from its previous owner.
    moves: Option<Moves>,
    revalidator: Option<Revalidator>,
}

impl Loader {
    /// Creates a loader for `origin`. Its loads are aborted on `shutdown`.
    #[must_use]
    pub(crate) fn new(
        (origin, fencing): (Arc<dyn Loading>, Fencing),
        view: watch::Receiver<Arc<View>>,
        clock: Clock,
        settings: Settings,
        (registry, unsent): (&Registry, Unsent),
        shutdown: Shutdown,
        (moves, revalidator): (Option<Moves>, Option<Revalidator>),
    ) -> Self {
        let shared = LoaderState {
            origin,
            fencing,
            view,
            clock,
            settings,
            queues: Mutex::new(Queues::new(settings.queue_limits())),
            failing: Mutex::default(),
            metrics: Metrics::register(registry),
            unsent,
            shutdown,
            moves,
            revalidator,
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// The WAL fences that apply to loads.
    pub(crate) fn fencing(&self) -> &Fencing {
        &self.shared.fencing
    }

    /// See [`Loading::running_time`].
    pub(super) fn running_time(&self, group: GroupId, key: &[u8]) -> Option<Duration> {
        self.shared.origin.running_time(group, key)
    }

    pub(super) fn shutdown(&self) -> &Shutdown {
        &self.shared.shutdown
    }

    /// Checks the key of an invalidation: see [`Loading::check_key`].
    pub(crate) async fn check_key(&self, group: &CacheGroup, key: &[u8]) -> Result<(), LoadError> {
        self.shared.origin.check_key(group, key).await
    }

    /// Whether loads fail because `origin.url` leads to a different database from the cluster's.
    pub(crate) fn is_on_other_database(&self) -> bool {
        self.shared.is_on_other_database()
    }

    /// Whether the group's last call to the origin failed as a whole.
    pub(crate) fn is_failing(&self, group: GroupId) -> bool {
        self.shared.failing.lock().contains(&group)
    }

    /// Registers a group's counters with the value 0.
    pub(crate) fn register_group(&self, group: &CacheGroup) {
        self.shared.metrics.register_group(group);
    }

    /// Loads the lead's key in the background, as soon as its group's concurrency limit allows.
    ///
    /// Never blocks. The load fails as overloaded if the queue is full or its timeout expires. `deadline` comes from
    /// the caller: a load that is still queued then also fails, unless another caller is waiting for it.
    ///
    /// A miss in a recently moved partition tries the previous owner first. A refresh does not, because that node's
    /// entry is no newer.
    pub(crate) fn submit(
        &self,
        mut lead: LoadPermit,
        kind: EntryKind,
        class: Class,
        deadline: Millis,
        parent: &Span,
    ) {
        let peek = (class == Class::Miss).then(|| self.shared.peek(&lead));
        let submitted_at = Instant::now();
        let span = parent.part("load", SpanKind::Internal);
        lead.traced_as(span.context());
        let time_budget = Duration::from_millis(deadline.since(self.shared.clock.now()));
        let mut pending = PendingLoad {
            lead,
            kind,
            submitted_at,
            time_budget,
            span,
        };
        let Some(peek) = peek.flatten() else {
            return self.shared.submit(pending, class, deadline);
        };
        let shared = Arc::clone(&self.shared);
        self.shared.shutdown.spawn_unboxed(async move {
            let lead = &pending.lead;
            let key = Bytes::copy_from_slice(lead.key());
            let generation = lead.token().generation;
            match peek.fetch(lead.group(), generation, key).await {
                Some(entry) => {
                    pending.span.set("gcache.from", "the owner before");
                    shared.finish_peeked(pending, &entry);
                }
                None => shared.submit(pending, class, deadline),
            }
        });
    }

    /// Stores a version from before a gap in the current generation.
    pub(crate) fn carry_version(&self, permit: LoadPermit, retained: &Entry) {
        if let Some(version) = Version::decode(retained.value()) {
            self.shared.finish_version(permit, version);
        }
    }
}

/// Runs batches until the queue is empty.
async fn run_batches(shared: Arc<LoaderState>, queue: QueueId) {
    // On shutdown, dropped leads wake their waiters with an error.
    while let Some(batch) = shared.take(queue) {
        // Use a separate task, so that a panic in the origin driver fails only this batch.
        let mut call = shared
            .shutdown
            .spawn_unboxed(run(Arc::clone(&shared), queue, batch));
        tokio::select! {
            ended = &mut call => if let Err(error) = ended && error.is_panic() {
                tracing::error!(group = %queue.0, "the origin driver panicked during a load");
            },
            () = shared.shutdown.begun() => {
                call.abort();
                shared.abandon(queue);
                return;
            }
        }
    }
}

/// Enforces the queue timeout until the queue is empty.
async fn enforce_timeout(shared: Arc<LoaderState>, queue: QueueId) {
    while let Some(next) = shared.fail_overdue(queue) {
        let wait = next.since(shared.clock.now());
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(wait)) => {}
            () = shared.shutdown.begun() => return,
        }
    }
}

impl LoaderState {
    fn is_on_other_database(&self) -> bool {
        (self.origin.timelines()).is_some_and(|timelines| timelines.is_on_other_database())
    }

    fn submit(self: &Arc<Self>, pending: PendingLoad, class: Class, deadline: Millis) {
        if pending.kind == EntryKind::Version {
            let version = Version::new(rand::random());
            return self.finish_version(pending.lead, version);
        }
        if class == Class::Refresh && self.origin.is_ramping_up() {
            // Callers have a stale value, and the next read starts another refresh.
            return self.refuse(pending, class, Limit::Queue);
        }
        let queue = (pending.lead.group(), class);
        if self.must_shed(queue.0) {
            return self.refuse(pending, class, Limit::Queue);
        }
        let now = self.clock.now();
        let call_factor = match class {
            _ if pending.kind == EntryKind::Row => 1,
            // As many keys reach the origin as in full batches.
            Class::Miss => self.settings.max_batch,
            Class::Refresh => STATEMENTS_PER_REFRESH,
        };
        match self.queues(|queues| queues.enqueue(queue, pending, call_factor, deadline, now)) {
            EnqueueResult::StartWorker => drop(
                self.shutdown
                    .spawn_unboxed(run_batches(Arc::clone(self), queue)),
            ),
            EnqueueResult::StartTimer => drop(
                self.shutdown
                    .spawn(enforce_timeout(Arc::clone(self), queue)),
            ),
            EnqueueResult::Wait => {}
            EnqueueResult::Full(pending) => self.refuse(pending, class, Limit::Queue),
        }
    }

    /// The most keys in one call. Each result has its own.
    fn max_batch(&self, group: GroupId) -> usize {
        match self.view.borrow().cache_group(group) {
            Some(group) if group.definition.statements().is_some() => 1,
            _ => self.settings.max_batch,
        }
    }

    /// Whether `group` is blocked by a lock while the node's queue is filling up. Without shedding, blocked groups
    /// could occupy the whole queue.
    fn must_shed(&self, group: GroupId) -> bool {
        if self.queues.lock().misses() <= self.settings.miss_queue / BLOCKED_QUEUE_DIVISOR {
            return false;
        }
        let view = self.view.borrow();
        view.cache_group(group)
            .is_some_and(|group| self.origin.blocked(group).is_some())
    }

    /// Adds the cause to a timeout or refusal, if a lock blocks the group.
    fn explain(&self, group: &CacheGroup, mut error: LoadError) -> LoadError {
        if let Some(cause) = self.origin.blocked(group) {
            error.message = format!("{}; {}", error.message, cause.message);
        }
        error
    }

    /// Dequeues the next batch. If the queue is empty, releases one concurrency slot and returns `None`.
    fn take(&self, queue: QueueId) -> Option<Vec<PendingLoad>> {
        loop {
            let (now, max) = (self.clock.now(), self.max_batch(queue.0));
            let awaited = |pending: &PendingLoad| pending.lead.awaited();
            let priority: Option<&dyn Fn(&PendingLoad) -> usize> = if self.origin.is_ramping_up() {
                Some(&awaited)
            } else {
                None
            };
            let taken = self.queues(|queues| queues.take(queue, max, now, priority))?;
            let mut batch = Vec::with_capacity(taken.len());
            for Queued { item, deadline, .. } in taken {
                if now < deadline || item.lead.is_awaited() {
                    self.metrics.taken(&item, queue.1);
                    item.lead.dispatch(now);
                    batch.push(item);
                } else {
                    self.refuse(item, queue.1, Limit::Deadline);
                }
            }
            if !batch.is_empty() {
                return Some(batch);
            }
        }
    }

    /// Fails loads that have exceeded the queue timeout. Returns the time of the next check.
    fn fail_overdue(self: &Arc<Self>, queue: QueueId) -> Option<Millis> {
        let now = self.clock.now();
        let (overdue, next) = self.queues(|queues| queues.overdue(queue, now));
        for pending in overdue {
            if queue.1 == Class::Refresh && pending.lead.is_awaited() {
                // The stale entry is no longer available and callers are waiting for this load, so requeue it as a
                // miss.
                let timeout_ms = as_millis(self.settings.miss_queue_timeout);
                self.submit(pending, Class::Miss, now.plus(timeout_ms));
            } else {
                self.refuse(pending, queue.1, Limit::Timeout);
            }
        }
        next
    }

    /// Drops the queued loads and releases one concurrency slot.
    fn abandon(&self, queue: QueueId) {
        // Outside the lock: dropped leads wake their waiters.
        drop(self.queues(|queues| queues.abandon(queue)));
    }

    /// Runs `update` with the queues locked, and then updates the gauge of queued misses.
    fn queues<T>(&self, update: impl FnOnce(&mut Queues<PendingLoad>) -> T) -> T {
        let mut queues = self.queues.lock();
        let result = update(&mut queues);
        self.metrics.queued.set(queues.misses() as f64);
        result
    }

    /// Fails a lead because of `limit`, and counts it.
    fn refuse(&self, mut pending: PendingLoad, class: Class, limit: Limit) {
        let mut refused = Err(limit.error());
        if let Some(group) = self.view.borrow().cache_group(pending.lead.group()) {
            refused = refused.map_err(|error| self.explain(group, error));
            self.metrics.refused(group, limit.label(class));
            if pending.span.is_traced() {
                pending.record_in_span(group, &refused);
            }
        }
        self.finish(pending, &refused, self.clock.now());
    }

    fn finish_version(&self, permit: LoadPermit, version: Version) {
        let version = version.carried_to(permit.token().generation);
        let fill = self.fill(&permit, EntryKind::Version, permit.started());
        permit.finish(Loaded::Value(&version.encode()), &fill);
    }

    /// Completes a load with its row or error.
    fn complete(
        &self,
        (group, class): (&CacheGroup, Class),
        mut pending: PendingLoad,
        row: &Row,
        started: Millis,
        fallback: Fallback,
    ) {
        self.metrics.record_flight((group, class), &pending, row);
        if pending.span.is_traced() {
            pending.record_in_span(group, row);
        }
        // Another node can load the key, so the error must not be cached.
        let fallback = if row.is_err() && self.is_on_other_database() {
            Fallback::Unverified
        } else {
            fallback
        };
        if fallback == Fallback::None {
            self.finish(pending, row, started);
        } else {
            let now = self.clock.now();
            pending.lead.finish_unstored(&loaded(row), now, fallback);
        }
    }

    fn finish(&self, pending: PendingLoad, row: &Row, started: Millis) {
        let fill = self.fill(&pending.lead, pending.kind, started);
        pending.lead.finish(loaded(row), &fill);
    }

    /// Prepares a lookup on the previous owner, if the key's partition has just moved here.
    fn peek(&self, permit: &LoadPermit) -> Option<Peek> {
        let moves = self
            .moves
            .as_ref()
            .filter(|_| permit.role() == Role::Owner)?;
        moves.peek(permit.hash(), permit.token().tenure)
    }

    fn finish_peeked(&self, pending: PendingLoad, entry: &ReceivedEntry) {
        let permit = pending.lead;
        let fill = self.fill(&permit, pending.kind, permit.started());
        let parts = entry.parts(fill.now, permit.token().tenure);
        permit.finish_moved(&parts, &fill);
    }

    fn finish_revalidated(&self, permit: LoadPermit, earlier: &Entry) {
        let fill = self.fill(&permit, EntryKind::Result, permit.started());
        permit.finish_revalidated(earlier, &fill);
    }

    /// Returns the current stamps and freshness settings, which determine whether the cache stores the result.
    fn fill(&self, permit: &LoadPermit, kind: EntryKind, started: Millis) -> Fill {
        let view = Arc::clone(&self.view.borrow());
        let (stamps, freshness) = match view.cache_group(permit.group()) {
            Some(group) => {
                let stamps = view.stamps_of(permit.hash().partition(), group);
                if kind == EntryKind::Version {
                    (stamps, VERSION)
                } else {
                    (stamps, Freshness::for_group(&group.definition))
                }
            }
            None => (Stamps::NOTHING, UNCACHED),
        };
        Fill {
            stamps,
            freshness,
            now: self.clock.now(),
            load_started: started,
            random: fastrand::u64(..),
        }
    }
}

fn loaded(row: &Row) -> Loaded<'_> {
    match row {
        Ok(Some(value)) => Loaded::Value(value),
        Ok(None) => Loaded::Absent,
        Err(error) => Loaded::Failed(error.clone()),
    }
}
