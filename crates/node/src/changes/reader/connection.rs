//! The reader's two SQL connections, which are reopened only on the server that has its slot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::error::ReaderError;
use super::retention::{Retention, SlotHealth};
use gcache_core::changes::feed::Origin;
use gcache_core::changes::reader::MappingFailure;
use gcache_core::changes::takeover::Observed;
use gcache_core::topology::model::databases::History;
use gcache_core::topology::model::group::GroupDefinition;
use gcache_core::topology::model::identity::DatabaseIdentity;
use gcache_postgres::changes::{
    ChangeSource, Horizon, Probe, ProbeConnection, SessionSettings, SettingNames, SettingsVersion,
    Slot,
};
use gcache_postgres::follow::{
    self, FollowError, MappingError, ResolvedGroup, ResolvedStatements, SchemaMonitor,
    SchemaVerdict, Writers,
};
use gcache_runtime::task::boxed;
use gcache_sql::dependencies::roster::TableWriters;
use gcache_sql::learning::learner::Violation;
use gcache_sql::{Derivation, Statements};

/// Client-side timeout for a catalog or mapping query. It exceeds their server-side timeouts.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// Client-side timeout for checking a group. It covers a dozen queries, because each attempt starts over.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_mins(3);

/// A connection that takes this long to advance the slot is closed. It exceeds the server-side timeout.
const ADVANCE_TIMEOUT: Duration = Duration::from_secs(4);

/// How long a schema check waits for the connection for slow queries.
const SCHEMA_CHECK_WAIT: Duration = Duration::from_millis(50);

/// How often, and for how long, a schema check tries to reopen that connection.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(10);
const RECONNECT_TIMEOUT: Duration = Duration::from_millis(250);

/// The database behind a stream. All methods are cancel-safe.
pub(super) struct Database {
    pub(super) source: ChangeSource,
    slot: String,
    pub(super) retention: Retention,
    pub(super) history: History,
    /// `None` if the role may not read it.
    identity: Option<DatabaseIdentity>,
    horizon: Horizon,
    /// For short statements that never wait for a lock. They are pipelined.
    probes: Mutex<Option<Arc<ProbeConnection>>>,
    /// For schema checks and statements that read the application's tables, one at a time.
    queries: Mutex<Option<ProbeConnection>>,
    schemas: Mutex<SchemaChecks>,
}

#[derive(Default)]
struct SchemaChecks {
    monitor: SchemaMonitor,
    reconnected_at: Option<Instant>,
}

/// The two connections, before the slot exists.
pub(super) struct Connections {
    pub(super) probes: ProbeConnection,
    pub(super) queries: ProbeConnection,
}

impl Database {
    /// Fails unless `slot` is visible on both connections.
    pub(super) async fn new(
        source: &ChangeSource,
        slot: &str,
        max_retained: Option<u64>,
        horizon: Horizon,
        connections: Connections,
    ) -> Result<Self, ReaderError> {
        let Connections { probes, queries } = connections;
        tokio::try_join!(check_server(&probes, slot), check_server(&queries, slot))?;
        Ok(Self {
            source: source.clone(),
            slot: slot.to_owned(),
            retention: Retention::new(slot, max_retained),
            history: probes.history(),
            identity: probes.identity().cloned(),
            horizon,
            probes: Mutex::new(Some(Arc::new(probes))),
            queries: Mutex::new(Some(queries)),
            schemas: Mutex::default(),
        })
    }

    /// Whether this node's loads have moved to another server, database or search path.
    pub(super) fn is_superseded(&self) -> bool {
        (self.identity.as_ref()).is_some_and(|identity| !self.source.is_used_by_loads(identity))
    }

    /// Identifies the stream's server and database for the feed.
    pub(super) fn origin(&self, publication: &str) -> Option<Origin> {
        let identity = self.identity.as_ref()?;
        Some(Origin {
            server_started_us: identity.server?.started_at_unix_us,
            database: identity.oid,
            publication: publication.to_owned(),
            ..Origin::default()
        })
    }

    /// Copies the slot on a connection that replaces the one for slow queries, which must be idle.
    pub(super) async fn copy_slot(&self, name: &str) -> Result<Slot, ReaderError> {
        self.queries.lock().await.take();
        let connection = self.source.replication_connection().await?;
        Ok(connection.copy_slot(&self.slot, name).await?)
    }

    /// Retries once on a new connection.
    pub(super) async fn probe(&self) -> Result<Probe, ReaderError> {
        let connection = self.probes().await?;
        if let Ok(probe) = connection.probe().await {
            return Ok(probe);
        }
        self.discard(connection).await;
        Ok(self.probes().await?.probe().await?)
    }

    /// Retries once on a new connection.
    pub(super) async fn health(&self) -> Result<SlotHealth, ReaderError> {
        let connection = self.probes().await?;
        if let Ok(health) = self.retention.check(&connection).await {
            return Ok(health);
        }
        self.discard(connection).await;
        let connection = self.probes().await?;
        Ok(self.retention.check(&connection).await?)
    }

    /// Lets the slot release the WAL of the transactions that have ended.
    pub(super) async fn advance_slot(&self) {
        let mut idle = self.queries.lock().await;
        let Ok(connection) = self.take_or_reconnect(&mut idle).await else {
            return;
        };
        let started_at = Instant::now();
        if let Err(error) = connection.log_running_transactions().await {
            tracing::debug!(%error, "the record of running transactions may be missing");
        }
        *idle = (started_at.elapsed() < ADVANCE_TIMEOUT).then_some(connection);
    }

    /// Whether the stream's WAL sender may omit a table of the publication.
    pub(super) async fn is_sender_outdated(&self, publication: &str) -> Result<bool, ReaderError> {
        let connection = self.probes().await?;
        Ok(self.horizon.is_outdated(&connection, publication).await?)
    }

    /// The connection for short statements.
    pub(super) async fn probes(&self) -> Result<Arc<ProbeConnection>, ReaderError> {
        let mut current = self.probes.lock().await;
        let connection = match current.take().filter(|connection| !connection.is_closed()) {
            Some(connection) => connection,
            None => Arc::new(self.reconnect().await?),
        };
        Ok(Arc::clone(current.insert(connection)))
    }

    /// Compares the groups with the catalog. A slow query must not put them all behind, so the check uses the probes'
    /// connection if the other one stays busy or fails.
    pub(super) async fn check_schemas(
        &self,
        groups: &[Arc<ResolvedGroup>],
    ) -> Result<Vec<SchemaVerdict>, FollowError> {
        let SchemaChecks {
            monitor,
            reconnected_at,
        } = &mut *self.schemas.lock().await;
        if let Ok(mut idle) = timeout(SCHEMA_CHECK_WAIT, self.queries.lock()).await {
            if idle.is_none() && reconnected_at.is_none_or(|at| at.elapsed() >= RECONNECT_INTERVAL)
            {
                *reconnected_at = Some(Instant::now());
                *idle = timeout(RECONNECT_TIMEOUT, self.reconnect())
                    .await
                    .ok()
                    .and_then(Result::ok);
            }
            if let Some(connection) = idle.take()
                && let Ok(verdicts) = with_query_timeout(monitor.check(&connection, groups)).await
            {
                *idle = Some(connection);
                return Ok(verdicts);
            }
        }
        let connection = self.probes().await.map_err(transient)?;
        with_query_timeout(monitor.check(&connection, groups)).await
    }

    /// See [`follow::are_empty`].
    pub(super) async fn are_empty(&self, tables: &[u32]) -> Result<bool, FollowError> {
        let mut idle = self.queries.lock().await;
        let connection = self.take_or_reconnect(&mut idle).await?;
        let result = with_query_timeout(follow::are_empty(connection.client(), tables)).await;
        *idle = result.is_ok().then_some(connection);
        result
    }

    /// Lists the transactions that write to the group's tables. Given `earlier`, returns the subset that is still open.
    pub(super) async fn writers(
        &self,
        group: &ResolvedGroup,
        earlier: Option<&Writers>,
    ) -> Result<Writers, FollowError> {
        let connection = self.probes().await.map_err(transient)?;
        match earlier {
            Some(earlier) => with_query_timeout(earlier.remaining(connection.client())).await,
            None => with_query_timeout(follow::writers(connection.client(), group)).await,
        }
    }

    pub(super) async fn resolve(
        &self,
        definition: &GroupDefinition,
        publication: &str,
    ) -> Result<ResolvedGroup, FollowError> {
        let mut idle = self.queries.lock().await;
        let connection = self.take_or_reconnect(&mut idle).await?;
        let resolved = follow::resolve(connection.client(), definition, publication);
        let result = timeout(CHECK_TIMEOUT, boxed(resolved)).await;
        *idle = result.is_ok().then_some(connection);
        result.unwrap_or_else(|_| Err(timed_out(CHECK_TIMEOUT)))
    }

    /// See [`follow::table_writers`].
    pub(super) async fn table_writers(
        &self,
        relations: &[u32],
    ) -> Result<TableWriters, FollowError> {
        let connection = self.probes().await.map_err(transient)?;
        with_query_timeout(follow::table_writers(connection.client(), relations)).await
    }

    /// See [`follow::resolve_statements`].
    pub(super) async fn resolve_statements(
        &self,
        group: &str,
        statements: &Statements,
        publication: &str,
    ) -> Result<ResolvedStatements, FollowError> {
        let mut idle = self.queries.lock().await;
        let connection = self.take_or_reconnect(&mut idle).await?;
        let resolved =
            follow::resolve_statements(connection.client(), group, statements, publication);
        let result = timeout(CHECK_TIMEOUT, boxed(resolved)).await;
        *idle = result.is_ok().then_some(connection);
        result.unwrap_or_else(|_| Err(timed_out(CHECK_TIMEOUT)))
    }

    /// See [`follow::violations`].
    pub(super) async fn violations(
        &self,
        statements: &Statements,
    ) -> Result<BTreeMap<String, Violation>, FollowError> {
        let mut idle = self.queries.lock().await;
        let connection = self.take_or_reconnect(&mut idle).await?;
        let result =
            with_query_timeout(boxed(follow::violations(connection.client(), statements))).await;
        *idle = result.is_ok().then_some(connection);
        result
    }

    /// See [`follow::has_recovered`].
    pub(super) async fn has_recovered(
        &self,
        statements: &Statements,
        derivation: &Derivation,
        publication: &str,
    ) -> Result<bool, FollowError> {
        let mut idle = self.queries.lock().await;
        let connection = self.take_or_reconnect(&mut idle).await?;
        let check = follow::has_recovered(connection.client(), statements, derivation, publication);
        let result = timeout(CHECK_TIMEOUT, boxed(check)).await;
        *idle = result.is_ok().then_some(connection);
        result.unwrap_or_else(|_| Err(timed_out(CHECK_TIMEOUT)))
    }

    /// See [`ChangeSource::setting_names`]. Closes the connection for slow queries.
    pub(super) async fn setting_names(
        &self,
        version: &SettingsVersion,
    ) -> Result<SettingNames, FollowError> {
        let mut idle = self.queries.lock().await;
        let connection = self.take_or_reconnect(&mut idle).await?;
        with_query_timeout(self.source.setting_names(connection.client(), version)).await
    }

    /// See [`ChangeSource::session_settings`]. Its login takes the place of the connection for slow queries.
    pub(super) async fn session_settings(
        &self,
        names: &SettingNames,
    ) -> Result<SessionSettings, FollowError> {
        let read = with_query_timeout(boxed(self.source.session_settings(names)));
        if self.source.is_pooled() {
            return read.await;
        }
        let mut idle = self.queries.lock().await;
        *idle = None;
        read.await
    }

    pub(super) async fn run_mapping(
        &self,
        group: &ResolvedGroup,
        mapping: u16,
        inputs: &[Bytes],
    ) -> Result<Vec<Bytes>, MappingError> {
        let failed =
            |error: FollowError| MappingError::new(MappingFailure::Transient, error.to_string());
        let mut idle = self.queries.lock().await;
        let connection = self.take_or_reconnect(&mut idle).await.map_err(failed)?;
        let keys = follow::run_mapping(connection.client(), group, mapping, inputs);
        let result = timeout(QUERY_TIMEOUT, boxed(keys)).await;
        *idle = result.is_ok().then_some(connection);
        result.unwrap_or_else(|_| Err(failed(timed_out(QUERY_TIMEOUT))))
    }

    /// Takes the idle connection, or reconnects. The caller puts it back only after a response, so cancellation or a
    /// timeout closes it.
    async fn take_or_reconnect(
        &self,
        idle: &mut Option<ProbeConnection>,
    ) -> Result<ProbeConnection, FollowError> {
        match idle.take().filter(|connection| !connection.is_closed()) {
            Some(connection) => Ok(connection),
            None => self.reconnect().await.map_err(transient),
        }
    }

    async fn discard(&self, failed: Arc<ProbeConnection>) {
        let mut current = self.probes.lock().await;
        current.take_if(|current| Arc::ptr_eq(current, &failed));
    }

    async fn reconnect(&self) -> Result<ProbeConnection, ReaderError> {
        let connection = self.source.probe_connection().await?;
        check_server(&connection, &self.slot).await?;
        Ok(connection)
    }
}

/// Checks that the connection reaches the server instance that has `slot`. A uniquely named temporary slot does not
/// survive a restart, and positions and snapshots from any other instance do not apply to the stream.
async fn check_server(connection: &ProbeConnection, slot: &str) -> Result<(), ReaderError> {
    let retained = connection.health(slot).await?.retained_bytes;
    retained.map(drop).ok_or(ReaderError::SlotLost)
}

/// The database state that determines whether a group continues, and whether it keeps its entries.
pub(super) fn observed(history: History, group: &ResolvedGroup, probe: &Probe) -> Observed {
    Observed {
        system_id: history.system_id,
        timeline: history.timeline,
        fingerprint: group.fingerprint,
        lsn: probe.position.lsn,
    }
}

/// Applies a timeout to a database request.
pub(super) async fn with_query_timeout<T, E: Into<FollowError>>(
    query: impl Future<Output = Result<T, E>>,
) -> Result<T, FollowError> {
    let result = timeout(QUERY_TIMEOUT, query).await;
    result
        .map_err(|_| timed_out(QUERY_TIMEOUT))?
        .map_err(Into::into)
}

pub(super) fn timed_out(limit: Duration) -> FollowError {
    FollowError::Transient(format!("PostgreSQL did not respond within {limit:?}"))
}

pub(super) fn transient(error: impl std::fmt::Display) -> FollowError {
    FollowError::Transient(error.to_string())
}
