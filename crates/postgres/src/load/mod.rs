//! Loads batches of keys, and holds the state that an origin's loads share. A load starts in `execute`.

mod batch;
mod bisect;
mod execute;
mod generic_plans;
pub(crate) mod key_casts;
mod key_check;
mod listed;
mod outage;
pub(crate) mod plan_cache;
mod prepare;
mod prepared_forms;
mod profiles;
mod results;
pub(crate) mod row_budget;
pub(crate) mod scheduler;
mod schema;
mod send;
pub(crate) mod settings;
mod statement;
mod unique_keys;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use metrics::Counter;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::key_check::KeyTypes;
use self::plan_cache::CachedPlan;
use self::profiles::StatementCache;
use self::row_budget::{GroupBudget, RowBudget};
use self::scheduler::Scheduler;
use self::schema::Schema;
use super::pg_error::PgError;
use super::pool::connections::Connection;
use super::pool::lanes::LaneSlot;
use super::pool::reservation::Budget;
use super::pool::server::limit::LimitCheck;
use super::pool::server::{Lane, Server};
use super::replica::Replicas;
use super::replica::pause::ReplicaPause;
use gcache_core::topology::model::group::CacheGroup;
use gcache_runtime::config;
use gcache_runtime::metrics::{Histogram, Registry};
use gcache_types::ids::GroupId;

/// The minimum interval between slow statement warnings for one group.
const SLOW_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The server that keys are routed to, and the reason. Used as a metric label.
#[derive(Clone, Copy)]
enum Route {
    Primary,
    Replica,
    /// The primary, because no replica has reached the keys' fences.
    Fenced,
    /// The primary, because a replica failed or was slow.
    Fallback,
    /// A replica regardless of fences, because the primary is unreachable.
    Unfenced,
}

pub struct Metrics {
    pub registry: Registry,
    /// Requested keys, indexed by [`Route`].
    pub(crate) requested_keys: [Counter; 5],
    pub statements: Counter,
    pub seconds: Histogram,
    pub waits: Histogram,
}

pub struct OriginState {
    pub primary: Server,
    pub replicas: Replicas,
    /// Whether a probe of the primary is running on behalf of a waiting load.
    pub(crate) is_probing: AtomicBool,
    pub(crate) row_budget: RowBudget,
    pub(crate) scheduler: Scheduler,
    /// The largest value that the node can send to a frontend.
    pub transport_bytes: u64,
    pub plans: Mutex<HashMap<GroupId, Arc<GroupState>>>,
    /// Serializes inspections.
    pub(crate) inspecting: tokio::sync::Mutex<()>,
    /// The number of connections per server that this process requests.
    pub desired_connections: u32,
    pub budget: Mutex<Budget>,
    /// The `[origin]` settings, which connections to `changes.url` also use.
    pub section: config::OriginConfig,
    pub changes: config::ChangesConfig,
    pub(crate) application_name: String,
    /// The cluster-wide connection limit; 0 if none is set.
    pub cluster_limit: AtomicU32,
    /// Whether connections go through a pooler.
    pub is_pooled: bool,
    /// The time limit of a load.
    pub timeout: Duration,
    /// The threshold for slow statements.
    pub slow: Duration,
    /// Suppresses the warning about a role with write privileges.
    pub(crate) is_read_only: bool,
    pub metrics: OnceLock<Metrics>,
}

/// Per-group state: the plan, which the first load builds, and row size statistics.
#[derive(Default)]
pub struct GroupState {
    share: GroupBudget,
    /// Locked during planning.
    cached_plan: tokio::sync::Mutex<Option<CachedPlan>>,
    /// When the cached plan was started or invalidated. Changes only while `cached_plan` is locked.
    planned_at: Mutex<Option<Instant>>,
    /// The latest plan's schema. Separate from `cached_plan`, which stays locked while planning waits for a table lock.
    schema: Mutex<Arc<Schema>>,
    /// Set when a replica rejects the statement, as for an unlogged table. The next successful check clears it.
    is_primary_only: AtomicBool,
    replica_pause: Mutex<ReplicaPause>,
    /// Separate from `cached_plan`, so that an invalidation does not wait while the plan is rebuilt.
    key_types: Mutex<KeyTypes>,
    /// The latest plan's warnings. Separate from `cached_plan`, so that the readiness probe does not wait.
    pub warnings: Mutex<Vec<String>>,
    statements: Mutex<StatementCache>,
    /// When a slow statement was last logged.
    slow_logged_at: Mutex<Option<Instant>>,
}

impl OriginState {
    /// The primary and all replicas.
    pub fn servers(&self) -> impl Iterator<Item = &Server> {
        std::iter::once(&self.primary).chain(self.replicas.servers())
    }

    /// Updates the budget of connections, and applies the resulting limits.
    pub(crate) fn update_budget(&self, update: impl FnOnce(&mut Budget)) {
        let mut budget = self.budget.lock();
        update(&mut budget);
        let limits = budget.limits(self.desired_connections as usize);
        self.primary.set_limit(limits.pool);
        self.primary.connections.permits.set_limit(limits.total);
        // A standby allows at least as many connections as its primary.
        let for_loads = budget.for_loads(self.desired_connections as usize);
        let share = budget.share.unwrap_or(for_loads);
        self.replicas.set_limit(for_loads.min(share));
    }

    /// Acquires a slot for one statement in `lane`, and records the wait.
    pub(crate) async fn acquire_slot(
        &self,
        server: &Server,
        lane: impl Into<Lane>,
    ) -> Result<LaneSlot<Connection, GroupId>, PgError> {
        let started_at = Instant::now();
        let slot = server.acquire(lane).await;
        if let Some(metrics) = self.metrics.get() {
            metrics.waits.record(started_at.elapsed());
        }
        slot.map_err(|failure| failure.error)
    }

    /// Reads a server's connection limits if that is due, and applies those of the primary.
    ///
    /// # Errors
    /// The query failed. The next call repeats it.
    pub(crate) async fn check_server_limit(&self, server: &Server) -> Result<(), PgError> {
        let cluster_limit = self.cluster_limit.load(Ordering::Relaxed);
        if self.is_pooled || !server.limit_check.lock().is_due(cluster_limit) {
            return Ok(());
        }
        let check = LimitCheck::run(server, cluster_limit).await?;
        if server.connections.role().is_primary {
            let limit = check.default_limit.map(|limit| limit as usize);
            self.update_budget(|budget| budget.default_limit = limit);
        }
        let mut latest = server.limit_check.lock();
        if check.warning != latest.warning
            && let Some(reason) = &check.warning
        {
            tracing::warn!(why = %reason, "configured connection limit exceeds what the database server allows");
        }
        *latest = check;
        Ok(())
    }

    fn count_requested(&self, route: Route, keys: usize) {
        if let Some(metrics) = self.metrics.get() {
            metrics.requested_keys[route as usize].increment(keys as u64);
        }
    }

    /// Counts a statement if it was slow, and logs a rate-limited warning without keys or values.
    fn count_slow(
        &self,
        group: &CacheGroup,
        (keys, rows, max_row_bytes): (usize, usize, u64),
        elapsed: Duration,
    ) {
        if elapsed < self.slow {
            return;
        }
        if let Some(metrics) = self.metrics.get() {
            let labels = [("group", &*group.name)];
            let slow = metrics
                .registry
                .counter("gcache_origin_slow_statements_total", &labels);
            slow.increment(1);
        }
        let state = self.group_state(group.id);
        let mut logged_at = state.slow_logged_at.lock();
        if logged_at.is_none_or(|at: Instant| at.elapsed() >= SLOW_LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            let name = &group.name;
            tracing::warn!(group = %name, keys, rows, longest = max_row_bytes, took = ?elapsed, "slow statement");
        }
    }

    fn count_statement(&self, elapsed: Duration) {
        if let Some(metrics) = self.metrics.get() {
            metrics.statements.increment(1);
            metrics.seconds.record(elapsed);
        }
    }
}
