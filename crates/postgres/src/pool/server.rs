//! One PostgreSQL server, with its connection pool, lanes and health checks.

mod exclusive;
pub(crate) mod limit;
mod lock_retry;
mod maintenance;

use std::future::Future;
use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use metrics::Gauge;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use self::exclusive::ExtendedSessions;
use self::limit::LimitCheck;
use self::lock_retry::LockRetries;
use super::connections::{Connection, Connections, Login};
use super::dial::WARMING_UP;
use super::lanes::{LaneSlot, Lanes, Limits};
use super::session::with_lock_timeout;
use crate::error::{ConnectError, OpenError, PgError, unavailable};
use crate::timelines::Timelines;
use crate::url::{self, TargetRole};
use gcache_core::topology::model::databases::History;
use gcache_runtime::config::{self, Pooler};
use gcache_runtime::metrics::Registry;
use gcache_runtime::task::join_all;
use gcache_types::ids::GroupId;

/// `statement_timeout` is this much shorter than the caller's timeout (at most 10%), so that the server cancels the
/// statement first and the connection stays usable.
const STATEMENT_MARGIN: Duration = Duration::from_millis(100);

/// The number and interval of retries while the server is at its connection limit and other logins are in progress.
const MAX_RETRIES: u32 = 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

const POOLED_REPLICAS: &str = "pgbouncer=true cannot be combined with origin.replicas: tracking a replica's WAL \
    position requires direct connections";

/// A server and the assignment of its connections to groups.
pub struct Server {
    /// The URL without credentials.
    pub name: String,
    pub connections: Connections,
    pub(crate) lanes: Lanes<Connection, GroupId>,
    /// The timeout for a statement, including the wait behind others on its connection.
    pub(super) load_timeout: Duration,
    /// Whether the server's WAL position is monitored, which is the case if the origin has replicas.
    is_monitored: bool,
    pub is_pooled: bool,
    pub(super) locks: LockRetries,
    pub(super) extended: ExtendedSessions,
    /// When a connection was last in use; `None` unless the server has refused further connections.
    used_at_limit: Mutex<Option<Instant>>,
    /// When a load last succeeded.
    succeeded_at: Mutex<Instant>,
    /// The timelines' `valid_since` when superseded connections were last closed.
    valid_since: Mutex<Instant>,
    /// The monitoring connection, which never waits behind a load. Unused if only one connection is allowed.
    monitor: tokio::sync::Mutex<Option<Connection>>,
    pub(crate) limit_check: Mutex<LimitCheck>,
    /// The gauges for open, busy and allowed connections.
    gauges: OnceLock<[Gauge; 3]>,
}

/// The reserved group ID for monitoring queries.
const MONITORING: GroupId = GroupId(0);

/// The reserved group ID for [`Lane::LockQueue`].
const LOCK_QUEUE: GroupId = GroupId(u32::MAX - 2);

/// The reserved group ID for [`Lane::Exclusive`].
const EXCLUSIVE: GroupId = GroupId(u32::MAX - 3);

/// Selects the connections that a statement may use.
#[derive(Clone, Copy)]
pub enum Lane {
    Group(GroupId),
    /// A dedicated connection, with this lock timeout.
    LockQueue(Duration),
    /// An unshared connection with the extended statement timeout, and optionally with this lock timeout.
    Exclusive(Option<Duration>),
}

impl Lane {
    pub(crate) fn lock_wait(self) -> Option<Duration> {
        match self {
            Self::Group(_) => None,
            Self::LockQueue(wait) => Some(wait),
            Self::Exclusive(wait) => wait,
        }
    }
}

impl From<GroupId> for Lane {
    fn from(group: GroupId) -> Self {
        Self::Group(group)
    }
}

/// How long a statement may run in a load that ends after `timeout`.
fn statement_timeout(timeout: Duration) -> Duration {
    timeout.saturating_sub(STATEMENT_MARGIN.min(timeout / 10))
}

impl Server {
    /// Creates the pool for `url` with the limits in `section`. `target_role` is the default `target_session_attrs`.
    ///
    /// # Errors
    /// The URL is invalid, or so is a file that the URL or `login` refers to.
    pub fn open(
        url: &config::PostgresUrl,
        section: &config::OriginConfig,
        login: &Login,
        target_role: TargetRole,
    ) -> Result<Self, OpenError> {
        let mut address = url::resolve(url.expose()).map_err(OpenError)?;
        if address.is_pooled && !section.replicas.is_empty() {
            return Err(OpenError(POOLED_REPLICAS.to_owned()));
        }
        let pooler = address.pooler(section);
        if address.target_role == TargetRole::default() {
            address.target_role = target_role;
        }
        let name = address.describe();
        let connections =
            Connections::new(address, section, login, statement_timeout(section.timeout))?;
        let limits = Limits {
            connections: connections.for_loads().max(1),
            depth: match pooler {
                Pooler::None => section.pipeline_depth,
                // A pooler reassigns the session at the end of a transaction, even if more statements are pipelined.
                Pooler::Transaction => 1,
            },
        };
        Ok(Self {
            name,
            is_pooled: pooler != Pooler::None,
            valid_since: Mutex::new(connections.role().timelines.valid_since()),
            connections,
            lanes: Lanes::new(limits).with_exclusive(EXCLUSIVE),
            extended: ExtendedSessions::default(),
            locks: LockRetries::default(),
            used_at_limit: Mutex::default(),
            succeeded_at: Mutex::new(Instant::now()),
            load_timeout: section.timeout,
            is_monitored: !section.replicas.is_empty(),
            monitor: tokio::sync::Mutex::default(),
            limit_check: Mutex::default(),
            gauges: OnceLock::new(),
        })
    }

    /// Sets the connection limit. Excess connections are closed when they become idle.
    pub fn set_limit(&self, limit: usize) {
        self.connections.set_limit(limit);
        self.lanes.set_limit(self.connections.for_loads().max(1));
        self.close_excess_monitor();
    }

    /// Closes the monitoring connection if the limit no longer allows one. A running query closes it on completion.
    fn close_excess_monitor(&self) {
        if self.connections.limit() <= 1
            && let Ok(mut monitor) = self.monitor.try_lock()
        {
            *monitor = None;
        }
    }

    /// Registers the connection metrics.
    pub fn register(&self, registry: &Registry) {
        let labels = [("server", self.endpoint())];
        let names = [
            "gcache_origin_open_connections",
            "gcache_origin_busy_connections",
            "gcache_origin_max_connections",
        ];
        let gauges = names.map(|name| registry.gauge(name, &labels));
        let _registered = self.gauges.set(gauges);
        self.connections
            .dialer()
            .register(registry, self.endpoint());
        if self.connections.role().is_primary {
            self.timelines().register(registry);
        }
    }

    /// The timelines of the origin that this server belongs to.
    pub fn timelines(&self) -> &Timelines {
        &self.connections.role().timelines
    }

    /// Updates the connection gauges.
    pub(crate) fn update_gauges(&self) {
        let Some([open, busy, max]) = self.gauges.get() else {
            return;
        };
        let (permits, counts) = (&self.connections.permits, self.lanes.counts());
        open.set(permits.taken() as f64);
        busy.set((counts.open + counts.opening) as f64);
        max.set(self.lanes.allowed().min(permits.limit()) as f64);
    }

    /// The server's host and port.
    pub fn endpoint(&self) -> &str {
        let endpoint = self.name.trim_start_matches("postgres://");
        endpoint.split('/').next().unwrap_or(endpoint)
    }

    /// Returns an idle or new connection, and begins slow start if it is the first after an outage.
    async fn connection(&self) -> Result<Connection, ConnectError> {
        let connection = self.connections.connection().await?;
        self.handle_recovery(connection.is_first);
        Ok(connection)
    }

    /// Begins slow start if a login has shown that the server has recovered.
    fn handle_recovery(&self, has_recovered: bool) {
        let server = &self.name;
        if has_recovered {
            tracing::info!(%server, "database server is reachable again");
            self.lanes.begin_slow_start();
        }
    }

    /// Whether logins are failing and no statement is running on an earlier connection.
    pub fn is_unavailable(&self) -> bool {
        self.connections.dialer().is_refused() && self.lanes.counts().open == 0
    }

    /// Opens the initial connections concurrently, and leaves them idle in the pool. They stay open even if the future
    /// is dropped or another login fails.
    ///
    /// # Errors
    /// Returns the first login error.
    pub async fn prepare(&self) -> Result<(), PgError> {
        // Hold each connection until all are open, because the pool would reuse an idle one.
        let first = 0..self.connections.initial();
        let logins = join_all(first.map(|_| self.connection()));
        let opened = WARMING_UP.scope((), logins).await;
        opened.into_iter().try_for_each(|connection| {
            let opened = connection.map(drop);
            opened.map_err(|failure| failure.error)
        })
    }

    /// The deadline for a load that starts now, early enough to report its error before the caller times out.
    pub fn deadline(&self) -> Instant {
        Instant::now() + statement_timeout(self.load_timeout)
    }

    /// The current limit of [`Lane::Exclusive`] connections.
    pub(crate) fn exclusive_lanes(&self) -> usize {
        self.lanes.share(EXCLUSIVE)
    }

    /// Acquires a slot for one statement in `lane`, and opens a connection if necessary.
    pub async fn acquire(
        &self,
        lane: impl Into<Lane>,
    ) -> Result<LaneSlot<Connection, GroupId>, ConnectError> {
        let lane = lane.into();
        let group = match lane {
            Lane::Group(group) => group,
            Lane::LockQueue(_) => LOCK_QUEUE,
            Lane::Exclusive(_) => EXCLUSIVE,
        };
        let (mut tries, started_at) = (0, Instant::now());
        loop {
            let open = || async {
                let mut connection = self.connection().await?;
                // With fewer connections, one slow statement would block all others.
                let is_extended = group == EXCLUSIVE && self.connections.for_loads() > 2;
                self.set_timeout(&mut connection, is_extended);
                if let Some(wait) = lane.lock_wait() {
                    let begin = with_lock_timeout(connection.begin.as_deref(), Some(wait));
                    connection.begin = Some(begin.into());
                }
                Ok::<_, ConnectError>(connection)
            };
            let attempted_at = Instant::now();
            let is_partial =
                |failure: &ConnectError| self.spares_open_connections(failure, attempted_at);
            match self.lanes.acquire(group, open).await {
                // Wait for a slot on the open connections.
                Err(failure)
                    if is_partial(&failure) && self.lanes.shrink(self.connections.idle()) =>
                {
                    if failure.is_server_limit() {
                        *self.used_at_limit.lock() = Some(Instant::now());
                    }
                    let (server, allowed) = (&self.name, self.lanes.allowed());
                    tracing::warn!(%server, why = %failure.error, allowed, "continuing with fewer database connections");
                }
                // The server is about to free our closed connections' slots. The circuit is open only because they were
                // still in use.
                Err(failure)
                    if failure.is_full
                        && self.was_at_server_limit()
                        && started_at.elapsed() < self.load_timeout / 2 =>
                {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    self.connections.dialer().reset_circuit();
                }

                Err(failure)
                    if is_partial(&failure)
                        && self.may_get_connection_soon(&failure)
                        && tries < MAX_RETRIES =>
                {
                    tries += 1;
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Ok(slot) if slot.is_superseded() => {
                    slot.discard();
                    slot.retire();
                }
                Ok(slot) => {
                    if let Some(used_at) = &mut *self.used_at_limit.lock() {
                        *used_at = Instant::now();
                    }
                    return Ok(slot);
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Whether another login in progress may still succeed, or a connection is passing between a lane and the pool.
    fn may_get_connection_soon(&self, failure: &ConnectError) -> bool {
        let lanes = self.lanes.counts();
        lanes.opening > 0 && (failure.is_full || self.connections.established() > 0)
            || lanes.open + self.connections.idle() > 0
    }

    /// Records that a statement has succeeded.
    pub fn record_success(&self) {
        *self.succeeded_at.lock() = Instant::now();
    }

    /// Whether open connections are likely to work, although a login that began at `since` has failed.
    fn spares_open_connections(&self, failure: &ConnectError, since: Instant) -> bool {
        failure.is_full || failure.is_denied || *self.succeeded_at.lock() > since
    }

    /// Whether this node has recently used the server's last free connection slots.
    fn was_at_server_limit(&self) -> bool {
        let used_at = *self.used_at_limit.lock();
        used_at.is_some_and(|used_at| used_at.elapsed() < self.load_timeout)
    }

    /// Runs a monitoring query, on the monitoring connection if there is one. Dropping the future closes the
    /// connection.
    ///
    /// # Errors
    /// The query failed, or no connection is available.
    pub(crate) async fn query_monitor<T>(
        &self,
        query: impl AsyncFnOnce(&Connection) -> Result<T, PgError>,
    ) -> Result<T, PgError> {
        self.timelines().count_probe();
        if self.shares_connection() {
            self.close_excess_monitor();
            let slot = self.acquire(MONITORING).await;
            let slot = slot.map_err(|failure| failure.error)?;
            return discard_on_cancel(&slot, query(&slot)).await;
        }
        let mut monitor = self.monitor.lock().await;
        let existing = monitor
            .take()
            .filter(|existing| !existing.discard_if_expired());
        let connection = match existing {
            Some(existing) => existing,
            None => {
                let opened = self.connection().await;
                let mut opened = opened.map_err(|failure| failure.error)?;
                self.set_timeout(&mut opened, false);
                opened
            }
        };
        // Keep the connection out of the pool, since cancellation would leave a query in flight.
        connection.discard();
        let result = query(&connection).await;
        // Retain the connection even after a query error, because a new login would not help.
        let can_retain = self.connections.limit() > 1;
        *monitor = Some(connection).filter(|existing| can_retain && !existing.client().is_closed());
        result
    }

    /// Whether monitoring queries share connections with loads.
    pub(crate) fn shares_connection(&self) -> bool {
        !self.is_monitored || self.connections.limit() <= 1
    }

    /// The timeout for a monitoring query that should complete within `limit`. On a shared connection it also covers
    /// the wait behind this node's own statements, which end within `origin.timeout`.
    pub(crate) fn response_timeout(&self, limit: Duration) -> Duration {
        if self.shares_connection() && self.lanes.counts().in_flight > 0 {
            limit + self.load_timeout
        } else {
            limit
        }
    }

    /// Checks the `history` that an open connection to the primary has reported.
    ///
    /// # Errors
    /// The connection leads to a former primary, in which case all connections are closed.
    pub fn verify(&self, history: History) -> Result<(), PgError> {
        let result = self.timelines().use_primary(history, self.endpoint());
        result.map(drop).map_err(|message| {
            self.retire_older(Instant::now());
            unavailable(message)
        })
    }

    /// Waits for an abandoned statement to complete or time out.
    ///
    /// No response for longer than the statement timeout indicates a server or network failure. All connections that
    /// have been inactive for as long are then discarded too, because each would make another batch time out.
    pub(crate) async fn await_abandoned(&self, connection: &Connection, running: impl Future) {
        let mut running = pin!(running);
        let until = Instant::now() + self.load_timeout;
        loop {
            let since = connection.silent_since();
            // `statement_timeout` expires before this deadline.
            let next = (since + self.load_timeout).min(until);
            if timeout_at(next, &mut running).await.is_ok() || Instant::now() >= until {
                return;
            }
            if connection.silent_since() == since {
                return self.discard_unresponsive(since);
            }
        }
    }

    /// Discards all connections that have had no response after `since`.
    pub(crate) fn discard_unresponsive(&self, since: Instant) {
        let server = &self.name;
        tracing::warn!(%server, "database server is not responding, closing the unresponsive connections");
        self.connections.discard_unresponsive(since);
        self.lanes.retire_matching(|other| {
            let is_match = other.silent_since() <= since;
            if is_match {
                other.discard();
            }
            is_match
        });
    }

    /// Retires all connections opened before `cutoff`. Their running statements complete first.
    pub(crate) fn retire_older(&self, cutoff: Instant) {
        self.connections.retire_older(cutoff);
        self.lanes.retire_matching(Connection::discard_if_expired);
    }
}

/// Runs `work` on the connection of `slot`, and discards the connection if the future is dropped early. The next
/// statement would otherwise queue behind one that may never complete.
pub(crate) async fn discard_on_cancel<T>(
    slot: &LaneSlot<Connection, GroupId>,
    work: impl Future<Output = Result<T, PgError>>,
) -> Result<T, PgError> {
    let mut guard = DiscardGuard(Some(slot));
    let result = work.await;
    guard.0 = None;
    if slot.discard_if_expired() {
        slot.retire();
    }
    result
}

/// Discards the connection when dropped.
struct DiscardGuard<'a>(Option<&'a LaneSlot<Connection, GroupId>>);

impl Drop for DiscardGuard<'_> {
    fn drop(&mut self) {
        if let Some(slot) = self.0 {
            slot.discard();
            slot.retire();
        }
    }
}
