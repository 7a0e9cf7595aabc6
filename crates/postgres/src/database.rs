//! Opens a PostgreSQL origin, and implements [`Loading`] and [`Administration`] for it.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt;
use parking_lot::Mutex;

use super::changes::ChangeSource;
use super::error::{self, OpenError};
use super::load::row_budget::RowBudget;
use super::load::scheduler::Scheduler;
use super::load::{Metrics, OriginState};
use super::pool::connections::Login;
use super::pool::dial::WARMING_UP;
use super::pool::server::Server;
use super::replica::Replicas;
use super::request::{MarkedRowCallback, RowCallback};
use super::url::TargetRole;
use crate::finding::Finding;
use crate::request::FallbackRequest;
use crate::timelines::Timelines;
use crate::{Administration, BoxFuture, Loading};
use gcache_core::cache::LoadError;
use gcache_core::ownership::replica_fences::{Position, ServerRequirement};
use gcache_core::topology::model::group::{CacheGroup, GroupDefinition};
use gcache_runtime::config;
use gcache_runtime::metrics::Registry;
use gcache_sql::dependencies::row_filter::RowTest;
use gcache_sql::{Derivation, Learning, Statements};
use gcache_types::entry_key::EntryKind;
use gcache_types::hash::KeyHash;
use gcache_types::ids::GroupId;

/// An origin backed by a PostgreSQL primary and its read replicas.
pub(crate) struct Postgres {
    pub(crate) shared: Arc<OriginState>,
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
    pub(crate) fn open(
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
                scheduler: Scheduler::default(),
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

impl Loading for Postgres {
    fn load<'a>(
        &'a self,
        group: &'a CacheGroup,
        keys: &'a [Bytes],
        on_row: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(self.shared.load(group, (keys, &[]), on_row).err_into())
    }

    fn load_entries<'a>(
        &'a self,
        kind: EntryKind,
        group: &'a CacheGroup,
        keys: &'a [Bytes],
        on_row: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        if kind == EntryKind::Row {
            return self.load(group, keys, on_row);
        }
        Box::pin(
            self.shared
                .load_results(group, keys, None, on_row)
                .err_into(),
        )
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

    fn load_rewritten<'a>(
        &'a self,
        group: &'a CacheGroup,
        key: &'a Bytes,
        sql: &'a str,
        on_row: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        let keys = std::slice::from_ref(key);
        Box::pin((self.shared.load_results(group, keys, Some(sql), on_row)).err_into())
    }

    fn is_unaffected<'a>(
        &'a self,
        group: &'a CacheGroup,
        key: &'a [u8],
        test: &'a RowTest,
    ) -> BoxFuture<'a, Result<bool, LoadError>> {
        Box::pin(self.shared.is_unaffected(group, key, test).err_into())
    }

    fn check_key<'a>(
        &'a self,
        group: &'a CacheGroup,
        key: &'a [u8],
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(self.shared.check_key(group, key).err_into())
    }

    fn blocked(&self, group: &CacheGroup) -> Option<LoadError> {
        let is_blocked = self.shared.primary.is_blocked(group.id);
        is_blocked.then(|| error::blocked(&group.name).into())
    }

    fn execution_time(&self, group: &CacheGroup, key: &[u8]) -> Option<Duration> {
        self.shared.execution_time(group, key)
    }

    fn running_time(&self, group: GroupId, key: &[u8]) -> Option<Duration> {
        self.shared.scheduler.running_time(KeyHash::of(group, key))
    }

    fn is_ramping_up(&self) -> bool {
        self.shared.primary.lanes.is_slow_start()
    }

    fn has_replicas(&self) -> bool {
        !self.shared.replicas.is_empty()
    }

    fn position(&self) -> BoxFuture<'_, Result<(i64, Position), LoadError>> {
        Box::pin(
            self.shared
                .replicas
                .position(&self.shared.primary)
                .err_into(),
        )
    }

    fn watch_replicas(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.shared.replicas.watch(&self.shared.primary))
    }

    fn timelines(&self) -> Option<Timelines> {
        Some(self.shared.primary.timelines().clone())
    }
}

impl Administration for Postgres {
    fn replicas(&self) -> Vec<(String, Result<(), String>)> {
        self.shared.replicas.states()
    }

    fn is_unavailable(&self) -> bool {
        let mut replicas = self.shared.replicas.states().into_iter();
        self.shared.primary.is_unavailable() && replicas.all(|(_, state)| state.is_err())
    }

    fn probe(&self, limit: Duration) -> BoxFuture<'_, bool> {
        let primary = &self.shared.primary;
        let dialer = primary.connections.dialer();
        Box::pin(async move { !primary.is_unavailable() && dialer.probe(limit).await })
    }

    fn connect(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(self.shared.primary.connect().err_into())
    }

    fn test_login(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(self.shared.primary.test_login().err_into())
    }

    fn network_restored(&self) {
        for server in self.shared.servers() {
            server.connections.dialer().reset_circuit();
        }
    }

    fn warnings(&self) -> Vec<String> {
        let primary = &self.shared.primary;
        let last_error = primary.connections.last_error();
        let last_error = last_error.map(|error| format!("{}: {error}", primary.name));
        let servers = self.shared.servers();
        let limit_warning = servers.filter_map(|server| server.limit_check.lock().warning.clone());
        let files = primary.connections.role().tls.warnings();
        last_error
            .into_iter()
            .chain(limit_warning)
            .chain(files)
            .collect()
    }

    fn group_warnings(&self, group: GroupId) -> Vec<String> {
        self.shared.group_state(group).warnings.lock().clone()
    }

    fn desired_connections(&self) -> u32 {
        self.shared.desired_connections
    }

    fn limit_connections(&self, connections: Option<u32>, cluster_limit: u32) {
        self.shared
            .cluster_limit
            .store(cluster_limit, Ordering::Relaxed);
        let share = connections.map(|share| share as usize);
        self.shared.update_budget(|budget| budget.share = share);
    }

    fn set_cluster_size(&self, members: usize, reserved_connections: u32) {
        self.shared.update_budget(|budget| {
            (budget.members, budget.cluster_reserved) = (members, reserved_connections as usize);
        });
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

    fn change_source(
        &self,
        url: Option<&config::PostgresUrl>,
    ) -> Option<Result<ChangeSource, OpenError>> {
        Some(ChangeSource::new(Arc::clone(&self.shared), url))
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

    fn inspect<'a>(
        &'a self,
        group: &'a CacheGroup,
    ) -> BoxFuture<'a, Result<Vec<Finding>, LoadError>> {
        Box::pin(async move {
            let mut findings = self.shared.inspect(group).await?;
            if group.definition.is_followed() && !findings.iter().any(|finding| finding.is_error) {
                findings.extend(self.shared.inspect_follow(&group.definition).await?);
            }
            Ok(findings)
        })
    }

    fn wal_warnings<'a>(
        &'a self,
        groups: &'a [GroupDefinition],
    ) -> BoxFuture<'a, Result<Vec<String>, LoadError>> {
        Box::pin(self.shared.wal_warnings(groups).err_into())
    }

    fn server_warnings(&self) -> BoxFuture<'_, Result<Vec<String>, LoadError>> {
        Box::pin(self.shared.server_warnings().err_into())
    }

    fn unwritable_tables(&self) -> BoxFuture<'_, Result<Vec<String>, LoadError>> {
        Box::pin(self.shared.unwritable_tables().err_into())
    }

    fn audit<'a>(
        &'a self,
        groups: &'a [(&'a str, &'a Learning)],
    ) -> BoxFuture<'a, Result<Vec<Finding>, LoadError>> {
        Box::pin(self.shared.audit(groups).err_into())
    }

    fn unreadable_tables<'a>(
        &'a self,
        group: &'a str,
        names: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<String>, LoadError>> {
        Box::pin(self.shared.unreadable_tables(group, names).err_into())
    }

    fn derive<'a>(
        &'a self,
        statements: &'a Statements,
    ) -> BoxFuture<'a, Result<Arc<Derivation>, LoadError>> {
        Box::pin(self.shared.derive(statements).err_into())
    }

    fn prepare(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(async {
            let primary = &self.shared.primary;
            // The limit applies to the initial connections too. Their logins report a failure.
            let check = self.shared.check_server_limit(primary);
            let _repeated_later = WARMING_UP.scope((), check).await;
            Ok(primary.prepare().await?)
        })
    }

    fn maintain(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(async {
            let result = self.shared.primary.maintain().await;
            self.shared.replicas.maintain().await;
            for server in self.shared.servers() {
                let _repeated_later = self.shared.check_server_limit(server).await;
            }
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
