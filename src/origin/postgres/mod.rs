//! The PostgreSQL origin, which loads each batch of keys with one statement over pooled connections.
//!
//! `pool` manages connections, `query` plans and runs a group's statement, `validate` checks groups and keys,
//! `replica` tracks read replicas, `changes` follows the WAL, and `error` classifies failures.

pub(crate) mod catalog;
pub(crate) mod changes;
mod error;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod pg_error;
mod pool;
mod query;
mod replica;
pub(super) mod role;
mod url;
mod validate;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt;
use metrics::Counter;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::changes::ChangeSource;
pub use self::error::OpenError;
pub(crate) use self::pg_error::PgError;
use self::pool::connections::Connection;
use self::pool::discard::discard_on_cancel;
use self::pool::lanes::LaneSlot;
use self::pool::reservation::Budget;
use self::pool::server::{Lane, Login, Server};
use self::pool::server_limit::limit_warning;
pub(crate) use self::pool::session::OUTPUT_SETTINGS;
use self::query::plan_cache::CachedPlan;
use self::query::results::StatementCache;
use self::query::row_budget::{GroupBudget, RowBudget};
use self::query::schema::Schema;
use self::replica::Replicas;
use self::replica::pause::ReplicaPause;
use self::url::TargetRole;
use self::validate::key_check::KeyTypes;
use super::{
    Backend, BoxFuture, FallbackRequest, Finding, MarkedRowCallback, RowCallback, Timelines,
};
use crate::cache::LoadError;
use crate::config;
use crate::ids::GroupId;
use crate::metrics::{Histogram, Registry};
use crate::ownership::replica_fences::{Position, ServerRequirement};
use crate::statements::{Derivation, Statements};
use crate::topology::model::group::CacheGroup;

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

struct Metrics {
    registry: Registry,
    /// Requested keys, indexed by [`Route`].
    requested_keys: [Counter; 5],
    statements: Counter,
    seconds: Histogram,
    waits: Histogram,
}

/// An origin backed by a PostgreSQL primary and its read replicas.
pub(super) struct Postgres {
    shared: Arc<OriginState>,
}

struct OriginState {
    primary: Server,
    replicas: Replicas,
    /// Whether a probe of the primary is running on behalf of a waiting load.
    is_probing: AtomicBool,
    row_budget: RowBudget,
    /// The largest value that the node can send to a frontend.
    transport_bytes: u64,
    plans: Mutex<HashMap<GroupId, Arc<GroupState>>>,
    /// Serializes inspections.
    inspecting: tokio::sync::Mutex<()>,
    /// The number of connections per server that this process requests.
    desired_connections: u32,
    budget: Mutex<Budget>,
    /// The `[origin]` settings, which connections to `changes.url` also use.
    section: config::OriginConfig,
    changes: config::ChangesConfig,
    application_name: String,
    /// The cluster-wide connection limit; 0 if none is set.
    cluster_limit: AtomicU32,
    /// Whether connections go through a pooler.
    is_pooled: bool,
    /// The time limit of a load.
    timeout: Duration,
    /// The threshold for slow statements.
    slow: Duration,
    /// Suppresses the warning about a role with write privileges.
    is_read_only: bool,
    metrics: OnceLock<Metrics>,
}

/// Per-group state: the plan, which the first load builds, and row size statistics.
#[derive(Default)]
struct GroupState {
    share: GroupBudget,
    /// Locked during planning.
    cached_plan: tokio::sync::Mutex<Option<CachedPlan>>,
    /// The latest plan's schema. Separate from `cached_plan`, which stays locked while planning waits for a table lock.
    schema: Mutex<Arc<Schema>>,
    /// Set when a replica rejects the statement, as for an unlogged table. The next successful check clears it.
    is_primary_only: AtomicBool,
    replica_pause: Mutex<ReplicaPause>,
    /// Separate from `cached_plan`, so that an invalidation does not wait while the plan is rebuilt.
    key_types: Mutex<KeyTypes>,
    /// The latest plan's warnings. Separate from `cached_plan`, so that the readiness probe does not wait.
    warnings: Mutex<Vec<String>>,
    statements: Mutex<StatementCache>,
    /// When a slow statement was last logged.
    slow_logged_at: Mutex<Option<Instant>>,
}

impl std::fmt::Debug for Postgres {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.shared.primary.name)
    }
}

impl Postgres {
    /// Opens the origin at `url` with the limits in `config` and the application name `name`. Connects lazily.
    ///
    /// # Errors
    /// The URL is invalid, or so is a file that the URL or `config` refers to.
    pub(super) fn open(
        url: &config::PostgresUrl,
        config: &config::RuntimeConfig,
        name: &str,
        transport_bytes: u64,
    ) -> Result<Self, OpenError> {
        let section = &config.origin;
        let login = Login::named(name);
        let primary = Server::open(url, section, &login, TargetRole::Primary)?;
        Ok(Self {
            shared: Arc::new(OriginState {
                is_pooled: primary.is_pooled,
                replicas: Replicas::open(section, name, &primary)?,
                primary,
                is_probing: AtomicBool::new(false),
                row_budget: RowBudget::new(section.max_loading.0),
                transport_bytes,
                plans: Mutex::default(),
                inspecting: tokio::sync::Mutex::default(),
                desired_connections: u32::try_from(section.max_connections).unwrap_or(u32::MAX),
                budget: Mutex::default(),
                section: section.clone(),
                changes: config.changes.clone(),
                application_name: name.to_owned(),
                cluster_limit: AtomicU32::new(0),
                timeout: section.timeout,
                slow: section.slow_statement,
                is_read_only: section.read_only,
                metrics: OnceLock::new(),
            }),
        })
    }
}

impl OriginState {
    /// The primary and all replicas.
    fn servers(&self) -> impl Iterator<Item = &Server> {
        std::iter::once(&self.primary).chain(self.replicas.servers())
    }

    /// Updates the budget of connections to the primary, and applies the resulting limits.
    fn update_budget(&self, update: impl FnOnce(&mut Budget)) {
        let mut budget = self.budget.lock();
        update(&mut budget);
        let limits = budget.limits(self.desired_connections as usize);
        self.primary.set_limit(limits.pool);
        self.primary.connections.permits.set_limit(limits.total);
    }

    /// Acquires a slot for one statement in `lane`, and records the wait.
    async fn acquire_slot(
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

    /// Checks that each server allows the cluster-wide connection limit. Runs once per value of that limit.
    async fn check_server_limits(&self) {
        let cluster_limit = self.cluster_limit.load(Ordering::Relaxed);
        for server in self.servers() {
            if self.is_pooled || server.limit_check.lock().0 == cluster_limit {
                continue;
            }
            // A failed check is repeated on the next call.
            if let Ok(warning) = limit_warning(server, cluster_limit).await {
                if let Some(reason) = &warning {
                    tracing::warn!(why = %reason, "configured connection limit exceeds what the database server allows");
                }
                *server.limit_check.lock() = (cluster_limit, warning);
            }
        }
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

impl Backend for Postgres {
    fn load<'a>(
        &'a self,
        group: &'a CacheGroup,
        keys: &'a [Bytes],
        on_row: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(self.shared.load(group, (keys, &[]), on_row).err_into())
    }

    fn load_fenced<'a>(
        &'a self,
        group: &'a CacheGroup,
        keys: &'a [Bytes],
        needs: &'a [ServerRequirement],
        on_row: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(self.shared.load(group, (keys, needs), on_row).err_into())
    }

    fn load_with_fallback<'a>(
        &'a self,
        load: FallbackRequest<'a>,
        on_row: &'a mut MarkedRowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(self.shared.load_with_fallback(load, on_row).err_into())
    }

    fn replicas(&self) -> Vec<(String, Result<(), String>)> {
        self.shared.replicas.states()
    }

    fn is_unavailable(&self) -> bool {
        let mut replicas = self.shared.replicas.states().into_iter();
        self.shared.primary.is_unavailable() && replicas.all(|(_, state)| state.is_err())
    }

    fn probe(&self, limit: Duration) -> BoxFuture<'_, bool> {
        let primary = &self.shared.primary;
        Box::pin(async move { !primary.is_unavailable() && primary.connections.probe(limit).await })
    }

    fn connect(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(self.shared.primary.connect().err_into())
    }

    fn test_login(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(self.shared.primary.test_login().err_into())
    }

    fn network_restored(&self) {
        for server in self.shared.servers() {
            server.connections.reset_circuit();
        }
    }

    fn warnings(&self) -> Vec<String> {
        let primary = &self.shared.primary;
        let last_error = primary.connections.last_error();
        let last_error = last_error.map(|error| format!("{}: {error}", primary.name));
        let servers = self.shared.servers();
        let limit_warning = servers.filter_map(|server| server.limit_check.lock().1.clone());
        let files = primary.connections.role().tls.warnings();
        last_error
            .into_iter()
            .chain(limit_warning)
            .chain(files)
            .collect()
    }

    fn blocked(&self, group: &CacheGroup) -> Option<LoadError> {
        let is_blocked = self.shared.primary.is_blocked(group.id);
        is_blocked.then(|| error::blocked(&group.name).into())
    }

    fn group_warnings(&self, group: GroupId) -> Vec<String> {
        self.shared.group_state(group).warnings.lock().clone()
    }

    fn is_ramping_up(&self) -> bool {
        self.shared.primary.lanes.is_slow_start()
    }

    fn has_replicas(&self) -> bool {
        !self.shared.replicas.is_empty()
    }

    fn desired_connections(&self) -> u32 {
        self.shared.desired_connections
    }

    fn limit_connections(&self, connections: Option<u32>, cluster_limit: u32) {
        self.shared
            .cluster_limit
            .store(cluster_limit, Ordering::Relaxed);
        let desired_connections = self.shared.desired_connections;
        let limit = connections.map_or(desired_connections, |limit| limit.min(desired_connections))
            as usize;
        let share = connections.map(|share| share as usize);
        self.shared.update_budget(|budget| budget.share = share);
        self.shared.replicas.set_limit(limit);
    }

    fn wait_for_connection_limit(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.shared
                .primary
                .connections
                .permits
                .wait_within_limit()
                .await;
            self.shared.replicas.wait_within_limit().await;
        })
    }

    fn position(&self) -> BoxFuture<'_, Result<(i64, Position), LoadError>> {
        Box::pin(
            self.shared
                .replicas
                .position(&self.shared.primary)
                .err_into(),
        )
    }

    fn timelines(&self) -> Option<Timelines> {
        Some(self.shared.primary.timelines().clone())
    }

    fn change_source(
        &self,
        url: Option<&config::PostgresUrl>,
    ) -> Option<Result<ChangeSource, OpenError>> {
        Some(ChangeSource::new(Arc::clone(&self.shared), url))
    }

    fn watch_replicas(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.shared.replicas.watch(&self.shared.primary))
    }

    fn check<'a>(&'a self, group: &'a CacheGroup) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(self.shared.check(group).err_into())
    }

    fn detect_schema_changes<'a>(
        &'a self,
        groups: &'a [GroupId],
    ) -> BoxFuture<'a, Result<Vec<GroupId>, LoadError>> {
        Box::pin(self.shared.detect_schema_changes(groups).err_into())
    }

    fn needs_check(&self, group: GroupId) -> Option<bool> {
        self.shared.needs_check(group)
    }

    fn check_key<'a>(
        &'a self,
        group: &'a CacheGroup,
        key: &'a [u8],
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(self.shared.check_key(group, key).err_into())
    }

    fn inspect<'a>(
        &'a self,
        group: &'a CacheGroup,
    ) -> BoxFuture<'a, Result<Vec<Finding>, LoadError>> {
        Box::pin(async {
            let mut findings = self.shared.inspect(group).await?;
            if group.definition.is_followed() && !findings.iter().any(|finding| finding.is_error) {
                findings.extend(self.shared.inspect_follow(&group.definition).await?);
            }
            Ok(findings)
        })
    }

    fn derive<'a>(
        &'a self,
        statements: &'a Statements,
    ) -> BoxFuture<'a, Result<Arc<Derivation>, LoadError>> {
        Box::pin(self.shared.derive(statements).err_into())
    }

    fn prepare(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(self.shared.primary.prepare().err_into())
    }

    fn maintain(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(async {
            let result = self.shared.primary.maintain().await;
            self.shared.replicas.maintain().await;
            self.shared.check_server_limits().await;
            Ok(result?)
        })
    }

    fn describe(&self) -> String {
        self.shared.primary.name.clone()
    }

    fn register(&self, registry: &Registry) {
        let metrics = Metrics {
            registry: registry.clone(),
            requested_keys: ["primary", "replica", "fenced", "fallback", "unfenced"].map(
                |server| registry.counter("gcache_origin_asked_keys_total", &[("server", server)]),
            ),
            statements: registry.counter("gcache_origin_statements_total", &[]),
            seconds: registry.histogram("gcache_origin_statement_seconds", &[]),
            waits: registry.histogram("gcache_origin_connection_wait_seconds", &[]),
        };
        self.shared.primary.register(registry);
        self.shared.replicas.register(registry);
        let weak = Arc::downgrade(&self.shared);
        registry.on_scrape(move || {
            let Some(shared) = weak.upgrade() else {
                return false;
            };
            shared.servers().for_each(Server::update_gauges);
            true
        });
        // Only the first registration takes effect: an origin belongs to one process.
        let _registered = self.shared.metrics.set(metrics);
    }
}
