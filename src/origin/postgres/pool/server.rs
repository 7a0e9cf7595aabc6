//! One PostgreSQL server, with its connection pool, lanes and health checks.

use std::future::Future;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::join_all;
use metrics::Gauge;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::connections::{Connection, Connections};
use super::dial::{Role, WARMING_UP, history};
use super::lanes::{Lanes, Limits, Seat};
use super::lock_retry::LockRetries;
use super::session::with_lock_timeout;
use crate::cache::LoadError;
use crate::config::{self, Pooler};
use crate::ids::GroupId;
use crate::metrics::Registry;
use crate::origin::Timelines;
use crate::origin::postgres::error::{OpenError, Refusal, unavailable};
use crate::origin::postgres::to_the_end;
use crate::origin::postgres::url::{self, Wanted};
use crate::topology::model::databases::History;

/// `statement_timeout` is this much shorter than the caller's timeout (at most 10%), so that the server cancels the
/// statement first and the connection stays usable.
const STATEMENT_MARGIN: Duration = Duration::from_millis(100);

/// The number and interval of retries while the server is at its connection limit and other logins are in progress.
const TRIES_MAX: u32 = 10;
const TRY_EVERY: Duration = Duration::from_millis(50);

/// How long the server behind a pooler may take to report its timeline.
const POOLER_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// A server and the assignment of its connections to groups.
pub(in crate::origin::postgres) struct Server {
    /// The URL without credentials.
    pub(in crate::origin::postgres) name: String,
    pub(in crate::origin::postgres) connections: Connections,
    pub(in crate::origin::postgres) lanes: Lanes<Connection, GroupId>,
    /// The timeout for a statement, including the wait behind others on its connection.
    pub(super) patience: Duration,
    /// Whether the server's WAL position is monitored, which is the case if the origin has replicas.
    is_asked: bool,
    pub(super) is_pooled: bool,
    pub(super) locks: LockRetries,
    /// When a connection was last in use; none unless the server has refused us further ones.
    used_at_limit: Mutex<Option<Instant>>,
    /// The timelines' `valid_since` when superseded connections were last closed.
    valid_since: Mutex<Instant>,
    /// The monitoring connection, which never waits behind a load. Unused if only one connection is allowed.
    aside: tokio::sync::Mutex<Option<Connection>>,
    /// The cluster-wide connection limit that was last checked against the server's limits, and the resulting warning.
    pub(in crate::origin::postgres) crowd: Mutex<(u32, Option<String>)>,
    /// The gauges for open, busy and allowed connections.
    gauges: OnceLock<[Gauge; 3]>,
}

/// The reserved group ID for monitoring queries.
const ITSELF: GroupId = GroupId(0);

/// The holder of [`Lane::LockQueue`]: no group has this id.
const LOCK_QUEUE: GroupId = GroupId(u32::MAX - 2);

/// Selects the connections that a statement may use.
#[derive(Clone, Copy)]
pub(in crate::origin::postgres) enum Lane {
    Group(GroupId),
    /// A connection of its own, on which it waits this long for a lock.
    LockQueue(Duration),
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

/// Per-server overrides of the login settings in `[origin]`.
pub(in crate::origin::postgres) struct Login {
    /// The `application_name`, unless the URL sets one.
    pub(in crate::origin::postgres) name: String,
    pub(in crate::origin::postgres) user: Option<String>,
    pub(in crate::origin::postgres) password_file: Option<PathBuf>,
    /// The role of a replica; none for `origin.url`.
    pub(in crate::origin::postgres) role: Option<Role>,
}

impl Login {
    /// A login with the application name `name` and no overrides.
    pub(in crate::origin::postgres) fn called(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            user: None,
            password_file: None,
            role: None,
        }
    }
}

impl Server {
    /// Creates the pool for `url` with the limits in `section`. `wanted` replaces the default `target_session_attrs`.
    ///
    /// # Errors
    /// The URL, or a file that it or `login` names, is invalid.
    pub(in crate::origin::postgres) fn open(
        url: &config::PostgresUrl,
        section: &config::Origin,
        login: &Login,
        wanted: Wanted,
    ) -> Result<Self, OpenError> {
        let refuse = |error: url::UrlError| OpenError(error.to_string());
        let mut address = url::parse(url.expose()).map_err(refuse)?;
        if address.wanted == Wanted::default() {
            address.wanted = wanted;
        }
        let name = address.describe();
        let connections =
            Connections::new(address, section, login, statement_timeout(section.timeout))?;
        let limits = Limits {
            connections: connections.for_loads().max(1),
            depth: match section.pooler {
                Pooler::None => section.pipeline_depth,
                // A pooler reassigns the session at the end of a transaction, even if more statements are pipelined.
                Pooler::Transaction => 1,
            },
        };
        Ok(Self {
            name,
            is_pooled: section.pooler != Pooler::None,
            valid_since: Mutex::new(connections.role().timelines.valid_since()),
            connections,
            lanes: Lanes::new(limits),
            locks: LockRetries::default(),
            used_at_limit: Mutex::default(),
            patience: section.timeout,
            is_asked: !section.replicas.is_empty(),
            aside: tokio::sync::Mutex::default(),
            crowd: Mutex::default(),
            gauges: OnceLock::new(),
        })
    }

    /// Sets the connection limit. Excess connections are closed when they become idle.
    pub(in crate::origin::postgres) fn allow(&self, most: usize) {
        self.connections.allow(most);
        self.lanes.allow(self.connections.for_loads().max(1));
        self.give_up_aside();
    }

    /// Closes the monitoring connection if the limit no longer allows one. A running query closes it on completion.
    fn give_up_aside(&self) {
        if self.connections.most() <= 1
            && let Ok(mut aside) = self.aside.try_lock()
        {
            *aside = None;
        }
    }

    /// Registers the connection metrics.
    pub(in crate::origin::postgres) fn register(&self, registry: &Registry) {
        let labels = [("server", self.place())];
        let names = [
            "gcache_origin_open_connections",
            "gcache_origin_busy_connections",
            "gcache_origin_max_connections",
        ];
        let gauges = names.map(|name| registry.gauge(name, &labels));
        let _registered = self.gauges.set(gauges);
        self.connections.register(registry, self.place());
        if self.connections.role().is_primary {
            self.timelines().register(registry);
        }
    }

    /// The timelines of the origin that this server belongs to.
    pub(in crate::origin::postgres) fn timelines(&self) -> &Timelines {
        &self.connections.role().timelines
    }

    /// Updates the connection gauges.
    pub(in crate::origin::postgres) fn show(&self) {
        let Some([open, busy, max]) = self.gauges.get() else {
            return;
        };
        let (places, counts) = (&self.connections.places, self.lanes.counts());
        open.set(places.taken() as f64);
        busy.set((counts.open + counts.opening) as f64);
        max.set(self.lanes.allowed().min(places.most()) as f64);
    }

    /// The server's host and port.
    pub(in crate::origin::postgres) fn place(&self) -> &str {
        let place = self.name.trim_start_matches("postgres://");
        place.split('/').next().unwrap_or(place)
    }

    /// Returns an idle or new connection, and begins slow start if it is the first after an outage.
    async fn connection(&self) -> Result<Connection, Refusal> {
        let connection = self.connections.connection().await?;
        self.take_in(connection.is_first);
        Ok(connection)
    }

    /// Handles the outcome of a login that may show that the server has recovered.
    fn take_in(&self, is_back: bool) {
        let server = &self.name;
        if is_back {
            tracing::info!(%server, "database server is reachable again");
            self.lanes.begin_anew();
        }
    }

    /// Whether logins are failing and no statement is running on an earlier connection.
    pub(in crate::origin::postgres) fn is_away(&self) -> bool {
        self.connections.is_refused() && self.lanes.counts().open == 0
    }

    /// Opens the initial connections concurrently, and leaves them idle in the pool. They stay open even if the future
    /// is dropped or another login fails.
    ///
    /// # Errors
    /// Returns the first login error.
    pub(in crate::origin::postgres) async fn prepare(&self) -> Result<(), LoadError> {
        // Hold each connection until all are open, because the pool would reuse an idle one.
        let first = 0..self.connections.initial();
        let logins = join_all(first.map(|_| self.connection()));
        let opened = WARMING_UP.scope((), logins).await;
        opened.into_iter().try_for_each(|connection| {
            let opened = connection.map(drop);
            opened.map_err(|refusal| refusal.error)
        })
    }

    /// When a load that starts now must give up to report its own error, before its caller times out.
    pub(in crate::origin::postgres) fn deadline(&self) -> Instant {
        Instant::now() + statement_timeout(self.patience)
    }

    /// Acquires a slot for one statement in `lane`, and opens a connection if necessary.
    pub(in crate::origin::postgres) async fn seat(
        &self,
        lane: impl Into<Lane>,
    ) -> Result<Seat<Connection, GroupId>, Refusal> {
        let (group, lock_wait) = match lane.into() {
            Lane::Group(group) => (group, None),
            Lane::LockQueue(wait) => (LOCK_QUEUE, Some(wait)),
        };
        let (mut tries, began) = (0, Instant::now());
        loop {
            let open = || async {
                let mut connection = self.connection().await?;
                if let Some(wait) = lock_wait {
                    let begin = with_lock_timeout(connection.begin.as_deref(), Some(wait));
                    connection.begin = Some(begin.into());
                }
                Ok::<_, Refusal>(connection)
            };
            match self.lanes.seat(group, open).await {
                // A connection limit was reached, so wait for a slot on the open connections.
                Err(refusal) if refusal.is_full && self.lanes.refused(self.connections.idle()) => {
                    if refusal.is_server_limit() {
                        *self.used_at_limit.lock() = Some(Instant::now());
                    }
                    let (server, allowed) = (&self.name, self.lanes.allowed());
                    tracing::warn!(%server, why = %refusal.error, allowed, "continuing with fewer database connections");
                }
                // The slots of our closed connections are about to be free. The circuit is open only because they were not.
                Err(refusal)
                    if refusal.is_full
                        && self.had_last_slots()
                        && began.elapsed() < self.patience / 2 =>
                {
                    tokio::time::sleep(TRY_EVERY).await;
                    self.connections.reset_circuit();
                }
                // Another login in progress may still succeed.
                Err(refusal)
                    if refusal.is_full && self.lanes.counts().opening > 0 && tries < TRIES_MAX =>
                {
                    tries += 1;
                    tokio::time::sleep(TRY_EVERY).await;
                }
                Ok(seat) if seat.is_superseded() => {
                    seat.give_up();
                    seat.condemn();
                }
                Ok(seat) => {
                    if let Some(used) = &mut *self.used_at_limit.lock() {
                        *used = Instant::now();
                    }
                    return Ok(seat);
                }
                Err(refusal) => return Err(refusal),
            }
        }
    }

    /// Whether this node has just been using the last connection slots that the server had.
    fn had_last_slots(&self) -> bool {
        let used = *self.used_at_limit.lock();
        used.is_some_and(|used| used.elapsed() < self.patience)
    }

    /// Runs a monitoring query, on the monitoring connection if there is one. Dropping the future closes the
    /// connection.
    ///
    /// # Errors
    /// The query failed, or no connection is available.
    pub(in crate::origin::postgres) async fn ask_aside<T>(
        &self,
        ask: impl AsyncFnOnce(&Connection) -> Result<T, LoadError>,
    ) -> Result<T, LoadError> {
        if self.shares_connection() {
            self.give_up_aside();
            let seat = self.seat(ITSELF).await;
            let seat = seat.map_err(|refusal| refusal.error)?;
            return to_the_end(&seat, ask(&seat)).await;
        }
        let mut aside = self.aside.lock().await;
        let kept = aside.take().filter(|kept| !kept.give_up_if_over());
        let connection = match kept {
            Some(kept) => kept,
            None => {
                let opened = self.connection().await;
                opened.map_err(|refusal| refusal.error)?
            }
        };
        // Keep the connection out of the pool, since cancellation would leave a query in flight.
        connection.give_up();
        let answer = ask(&connection).await;
        // Keep it after a query error too, because a new login would not help.
        let may_stay = self.connections.most() > 1;
        *aside = Some(connection).filter(|kept| may_stay && !kept.client().is_closed());
        answer
    }

    /// Whether monitoring queries share connections with loads.
    pub(in crate::origin::postgres) fn shares_connection(&self) -> bool {
        !self.is_asked || self.connections.most() <= 1
    }

    /// The timeout for a monitoring query that should complete within `limit`. On a shared connection it also covers
    /// the wait behind this node's own statements, which end within `origin.timeout`.
    pub(in crate::origin::postgres) fn answer_timeout(&self, limit: Duration) -> Duration {
        if self.shares_connection() && self.lanes.counts().in_flight > 0 {
            limit + self.patience
        } else {
            limit
        }
    }

    /// Checks the `history` that an open connection to the primary has reported.
    ///
    /// # Errors
    /// The connection leads to a former primary. All connections are closed then.
    pub(in crate::origin::postgres) fn verify(&self, history: History) -> Result<(), LoadError> {
        let used = self.timelines().use_primary(history, self.place());
        used.map(drop).map_err(|message| {
            self.leave_older(Instant::now());
            unavailable(message)
        })
    }

    /// Waits for an abandoned statement to complete or time out.
    ///
    /// No response for longer than the statement timeout indicates a server or network failure. All connections that
    /// have been inactive for as long are then discarded too, because each would make another batch time out.
    pub(in crate::origin::postgres) async fn outlive(
        &self,
        connection: &Connection,
        running: impl Future,
    ) {
        let mut running = pin!(running);
        let until = Instant::now() + self.patience;
        loop {
            let since = connection.silent_since();
            // `statement_timeout` expires before this deadline.
            let next = (since + self.patience).min(until);
            if timeout_at(next, &mut running).await.is_ok() || Instant::now() >= until {
                return;
            }
            if connection.silent_since() == since {
                return self.distrust(since);
            }
        }
    }

    /// Discards all connections that have had no response after `since`.
    pub(in crate::origin::postgres) fn distrust(&self, since: Instant) {
        let server = &self.name;
        tracing::warn!(%server, "database server is not responding, closing the unresponsive connections");
        self.connections.distrust(since);
        self.lanes.condemn_all(|other| {
            let is_meant = other.silent_since() <= since;
            if is_meant {
                other.give_up();
            }
            is_meant
        });
    }

    /// Performs pool maintenance. After a DNS failover it retires all connections, because the old server may still be
    /// running.
    ///
    /// # Errors
    /// A required connection could not be opened.
    pub(in crate::origin::postgres) async fn tend(&self) -> Result<(), LoadError> {
        if !self.connections.role().is_primary {
            return self.tend_pool().await;
        }
        let checks = async {
            tokio::join!(self.connections.check_other_hosts(), self.check_pooler());
            self.close_superseded().await;
        };
        let (tended, ()) = tokio::join!(Box::pin(self.tend_pool()), Box::pin(checks));
        tended
    }

    /// A pooler keeps client connections open when its server changes, so the check at login is not enough.
    async fn check_pooler(&self) {
        // If the login could not read the timeline, each check would only add an error to the database's log.
        let is_checkable = self.is_pooled && self.timelines().is_identified();
        if !is_checkable || self.connections.places.taken() == 0 {
            return;
        }
        let check = self.ask_aside(async |connection| {
            let history = history::of_primary(connection.client()).await;
            Ok(history.filter(|_| !connection.is_superseded()))
        });
        if let Ok(Ok(Some(history))) = timeout(POOLER_CHECK_TIMEOUT, check).await {
            // The next login reports a failure.
            let _verified = self.verify(history);
        }
    }

    /// Closes idle connections to a superseded primary, and logs in again so that readiness shows the outcome.
    async fn close_superseded(&self) {
        let valid_since = self.timelines().valid_since();
        if std::mem::replace(&mut *self.valid_since.lock(), valid_since) != valid_since {
            self.leave_older(valid_since);
            let _reported = self.connection().await;
        }
    }

    async fn tend_pool(&self) -> Result<(), LoadError> {
        if self.connections.has_moved().await {
            let server = &self.name;
            tracing::warn!(%server, "database host name resolves to a new address, closing connections to the old one");
            self.leave_older(Instant::now());
        }
        if self.connections.is_refused() {
            // Only a login can detect recovery, and there may be no load to trigger one.
            let said = self.connections.try_again().await;
            let said = said.map_err(|refusal| refusal.error)?;
            self.take_in(said.is_back);
        }
        match self.connections.tend() {
            true => self.prepare().await,
            false => Ok(()),
        }
    }

    /// Retires all connections opened before `than`. Their running statements complete first.
    pub(in crate::origin::postgres) fn leave_older(&self, than: Instant) {
        self.connections.leave_older(than);
        self.lanes.condemn_all(Connection::give_up_if_over);
    }
}
