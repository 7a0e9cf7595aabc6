//! The PostgreSQL connection pool, with idle timeouts and connection lifetimes.

use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use deadpool_postgres::{
    Manager, ManagerConfig, Metrics, Object, Pool, QueueMode, RecyclingMethod, Runtime,
    StatementCache, StatementCaches, Timeouts,
};
use parking_lot::{Mutex, ReentrantMutex};
use tokio::time::{Instant, timeout};

use super::credentials::Credentials;
use super::dial::connector::Connector;
use super::dial::{Dialer, LoginOutcome, OUTCOME, Role};
use super::permits::{Permit, Permits};
use super::session::Session;
use crate::error::{ConnectError, OpenError};
use crate::timelines::Timelines;
use crate::url::{self, Address, SslMode};
use gcache_core::ownership::replica_fences::{Position, ServerRequirement};
use gcache_runtime::config;

/// The idle timeout for connections beyond `origin.initial_connections`.
const IDLE_TIMEOUT: Duration = Duration::from_mins(5);

/// The relative jitter of connection lifetimes, so that connections opened together do not expire together.
const LIFETIME_JITTER: f64 = 0.2;

/// Opens connections and keeps idle ones.
pub struct Connections {
    pool: Pool,
    dialer: Dialer,
    pub permits: Permits,
    /// One permit per checked-out connection. Callers wait here, because deadpool exceeds its limit after it has been
    /// shrunk and grown again.
    in_use: Permits,
    /// Whether one connection is reserved for monitoring queries.
    is_monitored: bool,
    /// The number of connections opened at startup.
    initial: usize,
    lifetime: Duration,
    /// The timeout for acquiring a connection.
    acquire_timeout: Duration,
    /// The reference time for seeding the lifetime jitter.
    epoch: Instant,
    /// Connections opened before this time are retired, because the primary has changed.
    retired_before: Arc<Mutex<Instant>>,
    replay_positions: Arc<Mutex<ReplayPositions>>,
    inferred: Arc<Mutex<Option<InferredTimeline>>>,
}

/// The inferred timeline of a replica that cannot report it yet.
struct InferredTimeline {
    /// The start time of the postmaster to which the timeline applies.
    started: String,
    timeline: u32,
}

/// The replay position that a replica last reported on each connection. A connection is identified by the address of
/// its statement cache, which the `Weak` keeps from being reused.
type ReplayPositions = Vec<(Weak<StatementCache>, Position)>;

/// A checked-out connection. Dropping it returns it to the pool, unless it was discarded.
pub struct Connection {
    object: Option<Object>,
    /// Released after the connection has returned to the pool.
    _permit: Permit,
    is_discarded: AtomicBool,
    /// The SQL that begins a transaction around each statement. Set behind a pooler, or to wait longer for a lock.
    pub begin: Option<Arc<str>>,
    /// Held while requests are sent, so that those of one transaction are consecutive.
    pub sending: ReentrantMutex<()>,
    checked_out_at: Instant,
    /// The number of statements in flight.
    running: AtomicUsize,
    /// The time of the last response, or of the first statement after an idle period, in milliseconds since
    /// `checked_out_at`.
    last_activity_ms: AtomicU64,
    /// The end of the connection's lifetime.
    expires_at: Instant,
    /// Whether this is the first connection after an outage.
    pub is_first: bool,
    /// When the login began.
    started_at: Instant,
    /// When the connection's server was accepted.
    accepted_at: Instant,
    pub(super) timelines: Timelines,
    pub(super) is_primary: bool,
    retired_before: Arc<Mutex<Instant>>,
    replay_positions: Arc<Mutex<ReplayPositions>>,
    inferred: Arc<Mutex<Option<InferredTimeline>>>,
}

/// Returns rotating credentials for each host of `address`. A static password is stored in `address` instead.
///
/// # Errors
/// The password file is unusable, or a token would be sent to an unverified server.
fn credentials(
    address: &mut Address,
    section: &config::OriginConfig,
    login: &Login,
) -> Result<Vec<Credentials>, OpenError> {
    let login_file = login.password_file.as_ref();
    if let Some(password) = section.password.as_ref().filter(|_| login_file.is_none()) {
        address.config.password(password.expose());
    }
    let file = login_file.or(section.password_file.as_ref());
    Ok(match (file, &section.password_command) {
        (Some(file), _) => {
            let credentials = Credentials::from_file(file.clone()).map_err(OpenError)?;
            vec![credentials; address.endpoints.len()]
        }
        (None, Some(_)) if address.tls.mode != SslMode::VerifyFull => {
            return Err(OpenError(
                "origin.password_command requires sslmode=verify-full, so that the token is sent only to a \
                 verified server"
                    .to_owned(),
            ));
        }
        (None, Some(command)) => {
            // An IAM token is valid for one host and port.
            let for_host = |endpoint: &url::Endpoint| {
                let mut host = address.clone();
                host.endpoints = vec![endpoint.clone()];
                Credentials::from_command(command.clone(), host.variables())
            };
            address.endpoints.iter().map(for_host).collect()
        }
        (None, None) => Vec::new(),
    })
}

impl Connections {
    /// Creates a pool with the limits in `section` and the given `statement_timeout`.
    ///
    /// # Errors
    /// A certificate or password file that cannot be used.
    pub fn new(
        mut address: Address,
        section: &config::OriginConfig,
        login: &Login,
        statement_timeout: Duration,
    ) -> Result<Self, OpenError> {
        let connector = Connector::new(&address).map_err(|error| OpenError(error.to_string()))?;
        if address.config.get_application_name() == Some(url::APPLICATION_NAME) {
            address.config.application_name(&login.name);
        }
        if let Some(user) = login.user.as_ref().or(section.user.as_ref()) {
            address.config.user(user);
        }
        let credentials = credentials(&mut address, section, login)?;
        let session = Session::for_pool(&address, section, statement_timeout);
        let config = address.config.clone();
        let permits = Permits::new(section.max_connections);
        let limits = (section.connect_timeout, permits.clone());
        let role = login.role.clone();
        let role = role.unwrap_or_else(|| Role::primary(&address, section));
        let dialer = Dialer::new(address, connector, credentials, session, role, limits);
        let manager = Manager::from_connect(
            config,
            dialer.clone(),
            ManagerConfig {
                // The driver detects a closed connection without a test query.
                recycling_method: RecyclingMethod::Fast,
            },
        );
        let pool = Pool::builder(manager)
            .max_size(section.max_connections)
            // The last backend has the warmest plan and catalog caches, and surplus connections can expire.
            .queue_mode(QueueMode::Lifo)
            .runtime(Runtime::Tokio1)
            .timeouts(Timeouts {
                // Lanes never exceed the pool size, so this only waits for a connection to finish closing.
                wait: Some(section.connect_timeout),
                // The dialer has its own timeout, with a more specific error.
                create: None,
                recycle: Some(section.connect_timeout),
            })
            .build()
            .map_err(|error| OpenError(error.to_string()))?;
        Ok(Self {
            pool,
            dialer,
            permits,
            in_use: Permits::new(section.max_connections),
            is_monitored: !section.replicas.is_empty(),
            initial: section.initial_connections,
            lifetime: section.max_lifetime,
            acquire_timeout: section.connect_timeout,
            epoch: Instant::now(),
            retired_before: Arc::new(Mutex::new(Instant::now())),
            replay_positions: Arc::default(),
            inferred: Arc::default(),
        })
    }

    pub fn role(&self) -> &Role {
        self.dialer.role()
    }

    /// Sets the timeline of the replica whose postmaster started at `started`.
    pub(crate) fn infer_timeline(&self, started: &str, timeline: u32) {
        let started = started.to_owned();
        *self.inferred.lock() = Some(InferredTimeline { started, timeline });
    }

    /// The number of connections opened at startup.
    pub fn initial(&self) -> usize {
        self.initial.min(self.for_loads())
    }

    pub(super) fn established(&self) -> usize {
        self.pool.status().size
    }

    /// The number of idle connections.
    pub(super) fn idle(&self) -> usize {
        self.pool.status().available
    }

    pub(crate) fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// The prepared statements of all connections.
    pub fn statements(&self) -> &StatementCaches {
        &self.pool.manager().statement_caches
    }

    /// The pool's size limit. `permits` also counts the connections that follow changes.
    pub(super) fn limit(&self) -> usize {
        self.in_use.limit()
    }

    /// The number of connections available to loads.
    pub(crate) fn for_loads(&self) -> usize {
        match self.limit() {
            limit if self.is_monitored && limit > 1 => limit - 1,
            limit => limit,
        }
    }

    /// Sets the size limit. Excess connections are closed at once if idle, and otherwise when they are returned.
    pub fn set_limit(&self, limit: usize) {
        self.permits.set_limit(limit);
        self.in_use.set_limit(limit);
        self.pool.resize(limit);
    }

    /// Closes idle and expired connections. Returns whether the pool must be refilled to its initial size.
    pub fn maintain(&self) -> bool {
        let mut open_count = self.pool.status().size;
        let closed = self.pool.retain(|client, metrics| {
            let is_needed = metrics.last_used() < IDLE_TIMEOUT || open_count <= self.initial();
            let should_keep =
                is_needed && !client.is_closed() && Instant::now() < self.expiry(&metrics);
            open_count -= usize::from(!should_keep);
            should_keep
        });
        !closed.removed.is_empty() && open_count < self.initial()
    }

    /// Returns an idle connection, or opens a new one.
    pub async fn connection(&self) -> Result<Connection, ConnectError> {
        loop {
            let connection = self.check_out().await?;
            if !connection.discard_if_expired() {
                return Ok(connection);
            }
        }
    }

    async fn check_out(&self) -> Result<Connection, ConnectError> {
        let permit = timeout(self.acquire_timeout, self.in_use.take()).await;
        let permit = permit.map_err(|_| ConnectError::share_exhausted(self.permits.limit()))?;
        let result = OUTCOME.scope(RefCell::new(LoginOutcome::default()), async {
            let result = self.pool.get().await;
            (result, OUTCOME.with(RefCell::take))
        });
        let (result, outcome) = result.await;
        let to_connect_error = |error| {
            outcome
                .error
                .unwrap_or_else(|| ConnectError::from_pool(&error))
        };
        let object = result.map_err(to_connect_error)?;
        let expires_at = self.expiry(Object::metrics(&object));
        let created = Instant::from_std(Object::metrics(&object).created);
        let role = self.role();
        Ok(Connection {
            object: Some(object),
            _permit: permit,
            is_discarded: AtomicBool::new(false),
            begin: self.dialer.session().pinned_transaction(&role.timelines),
            sending: ReentrantMutex::new(()),
            checked_out_at: Instant::now(),
            running: AtomicUsize::new(0),
            last_activity_ms: AtomicU64::new(0),
            expires_at,
            replay_positions: Arc::clone(&self.replay_positions),
            is_first: outcome.has_recovered,
            accepted_at: outcome.accepted_at.unwrap_or(created),
            timelines: role.timelines.clone(),
            is_primary: role.is_primary,
            inferred: Arc::clone(&self.inferred),
            started_at: outcome.started_at.unwrap_or(created),
            retired_before: Arc::clone(&self.retired_before),
        })
    }

    /// The error of the last login or credential refresh, if it failed.
    pub fn last_error(&self) -> Option<String> {
        self.dialer.last_error()
    }

    /// Attempts a test login outside the pool, and returns its outcome.
    pub async fn test_login(&self) -> Result<LoginOutcome, ConnectError> {
        let attempt = OUTCOME.scope(RefCell::new(LoginOutcome::default()), async {
            let opened = self.dialer.log_in().await;
            (opened, OUTCOME.with(RefCell::take))
        });
        let (opened, outcome) = attempt.await;
        opened.map(|opened| drop(opened.keep())).map(|()| outcome)
    }

    /// Retires all connections opened before `cutoff`.
    pub(crate) fn retire_older(&self, cutoff: Instant) {
        let mut retired_before = self.retired_before.lock();
        *retired_before = cutoff.max(*retired_before);
        drop(retired_before);
        let is_newer = |metrics: Metrics| Instant::from_std(metrics.created) >= cutoff;
        drop(self.pool.retain(|_, metrics| is_newer(metrics)));
    }

    /// Closes idle connections last used before `since`, after another connection has stopped responding.
    pub(crate) fn discard_unresponsive(&self, since: Instant) {
        let elapsed = since.elapsed();
        drop(self.pool.retain(|_, metrics| metrics.last_used() < elapsed));
    }

    /// A connection's expiry time. The jitter is seeded by its creation time, so the result is stable.
    fn expiry(&self, metrics: &Metrics) -> Instant {
        let created = Instant::from_std(metrics.created);
        let seed = created.duration_since(self.epoch).as_nanos() as u64;
        let random = fastrand::Rng::with_seed(seed).f64();
        let factor = 1.0 + LIFETIME_JITTER * (2.0 * random - 1.0);
        created + self.lifetime.mul_f64(factor)
    }
}

impl Connection {
    /// The connection. Several statements may be in flight on it.
    pub fn client(&self) -> &Object {
        self.object
            .as_ref()
            .expect("taken only when the connection is dropped")
    }

    /// Marks the connection to be closed instead of returned to the pool.
    pub fn discard(&self) {
        self.is_discarded.store(true, Ordering::Relaxed);
    }

    /// Whether the primary or the database may have changed since this connection was opened.
    pub fn is_superseded(&self) -> bool {
        if self.is_primary {
            self.accepted_at < self.timelines.valid_since()
        } else {
            self.accepted_at < self.timelines.replicas_valid_since()
        }
    }

    /// Records that the primary has responded to a request from `asked_at`. Not for a connection through a pooler.
    pub fn record_response(&self, asked_at: Instant) {
        self.timelines.record_response(self.accepted_at, asked_at);
    }

    /// The inferred timeline of the replica whose postmaster started at `started`; 0 if there is none.
    pub(crate) fn inferred_timeline(&self, started: &str) -> u32 {
        let inferred = self.inferred.lock();
        let inferred = inferred
            .as_ref()
            .filter(|inferred| inferred.started == started);
        inferred.map_or(0, |inferred| inferred.timeline)
    }

    /// Discards the connection if it is closed, expired, retired or superseded. Returns whether it did.
    pub(crate) fn discard_if_expired(&self) -> bool {
        let is_expired = self.client().is_closed()
            || Instant::now() >= self.expires_at
            || self.started_at < *self.retired_before.lock()
            || self.is_superseded();
        if is_expired {
            self.discard();
        }
        is_expired
    }

    /// Counts a statement as in flight until the guard is dropped.
    pub(crate) fn track_statement(&self) -> InFlightGuard<'_> {
        if self.running.fetch_add(1, Ordering::Relaxed) == 0 {
            self.record_activity();
        }
        InFlightGuard(self)
    }

    /// Restarts the timer that detects an unresponsive server.
    pub fn record_activity(&self) {
        let now = u64::try_from(self.checked_out_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_activity_ms.store(now, Ordering::Relaxed);
    }

    /// Records the replica's replay position. Later reads on this connection are at least that recent.
    pub(crate) fn record_replayed(&self, replayed: Position) {
        let cache_id = Arc::downgrade(&self.client().statement_cache);
        let mut replay_positions = self.replay_positions.lock();
        replay_positions.retain(|(cache, _)| cache.strong_count() > 0 && !cache.ptr_eq(&cache_id));
        replay_positions.push((cache_id, replayed));
    }

    /// Whether the replay position recorded for this connection satisfies all `needs`.
    pub(crate) fn meets(&self, needs: &[ServerRequirement]) -> bool {
        let cache_id = Arc::as_ptr(&self.client().statement_cache);
        let replay_positions = self.replay_positions.lock();
        let replay_positions = replay_positions
            .iter()
            .find(|(cache, _)| cache.as_ptr() == cache_id);
        let is_met = |need: &ServerRequirement| {
            replay_positions.is_some_and(|(_, replayed)| need.is_met(*replayed))
        };
        needs.iter().all(is_met)
    }

    /// The start of the current period without a response.
    pub(crate) fn silent_since(&self) -> Instant {
        self.checked_out_at + Duration::from_millis(self.last_activity_ms.load(Ordering::Relaxed))
    }
}

/// A guard for a statement in flight.
pub(crate) struct InFlightGuard<'a>(&'a Connection);

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.is_discarded.load(Ordering::Relaxed)
            && let Some(object) = self.object.take()
        {
            drop(Object::take(object));
        }
    }
}

/// Per-server overrides of the login settings in `[origin]`.
pub struct Login {
    /// The `application_name`, unless the URL sets one.
    pub name: String,
    pub user: Option<String>,
    pub password_file: Option<PathBuf>,
    /// The role of a replica; none for `origin.url`.
    pub role: Option<Role>,
}

impl Login {
    /// A login with the application name `name` and no overrides.
    pub fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            user: None,
            password_file: None,
            role: None,
        }
    }
}
