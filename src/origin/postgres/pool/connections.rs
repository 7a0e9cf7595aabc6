//! The PostgreSQL connection pool, with idle timeouts and connection lifetimes.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use deadpool_postgres::{
    Manager, ManagerConfig, Metrics, Object, Pool, RecyclingMethod, Runtime, StatementCache,
    Timeouts,
};
use parking_lot::{Mutex, ReentrantMutex};
use tokio::time::{Instant, timeout};

use super::credentials::Credentials;
use super::dial::{Dialer, Role, SAID, Said};
use super::permits::{Place, Places};
use super::server::Login;
use super::session::Session;
use super::tls;
use crate::config;
use crate::metrics::Registry;
use crate::origin::Timelines;
use crate::origin::postgres::error::{OpenError, Refusal};
use crate::origin::postgres::url::{self, Address, SslMode};
use crate::ownership::fences::{Need, Position};

/// The idle timeout for connections beyond `origin.initial_connections`.
const IDLE_MAX: Duration = Duration::from_mins(5);

/// The relative jitter of connection lifetimes, so that connections opened together do not expire together.
const LIFETIME_JITTER: f64 = 0.2;

/// Opens connections and keeps idle ones.
pub(in crate::origin::postgres) struct Connections {
    pool: Pool,
    dialer: Dialer,
    pub(in crate::origin::postgres) places: Places,
    /// One permit per checked-out connection. Callers wait here, because deadpool exceeds its limit after it has been
    /// shrunk and grown again.
    in_use: Places,
    /// Whether one connection is reserved for monitoring queries.
    is_asked: bool,
    /// The number of connections opened at startup.
    initial: usize,
    lifetime: Duration,
    /// The timeout for acquiring a connection.
    patience: Duration,
    session: Session,
    /// The reference time for seeding the lifetime jitter.
    epoch: Instant,
    /// Connections opened before this time are retired, because the primary has changed.
    oldest: Arc<Mutex<Instant>>,
    shown: Arc<Mutex<Shown>>,
    inferred: Arc<Mutex<Option<Inferred>>>,
}

/// The timeline of a replica that cannot report it yet.
struct Inferred {
    /// The start time of the postmaster for which it holds.
    started: String,
    timeline: u32,
}

/// The replay position that a replica last reported on each connection. A connection is identified by the address of
/// its statement cache, which the `Weak` keeps from being reused.
type Shown = Vec<(Weak<StatementCache>, Position)>;

/// A checked-out connection. Dropping it returns it to the pool, unless it was discarded.
pub(in crate::origin::postgres) struct Connection {
    object: Option<Object>,
    /// Released after the connection has returned to the pool.
    _place: Place,
    given_up: AtomicBool,
    /// Begins a transaction around each statement: behind a pooler, or to wait longer for a lock.
    pub(in crate::origin::postgres) begin: Option<Arc<str>>,
    /// Held while requests are sent, so that those of one transaction are consecutive.
    pub(in crate::origin::postgres) sending: ReentrantMutex<()>,
    opened: Instant,
    /// The number of statements in flight.
    running: AtomicUsize,
    /// The time of the last response, or of the first statement after an idle period, in milliseconds since `opened`.
    heard: AtomicU64,
    /// The end of the connection's lifetime.
    until: Instant,
    /// Whether this is the first connection after an outage.
    pub(in crate::origin::postgres) is_first: bool,
    /// When the login began.
    began: Instant,
    /// When its server was accepted as the primary.
    accepted: Instant,
    /// None on a replica.
    timelines: Option<Timelines>,
    oldest: Arc<Mutex<Instant>>,
    shown: Arc<Mutex<Shown>>,
    inferred: Arc<Mutex<Option<Inferred>>>,
}

/// The credentials for each host of `address`, if they can change; else `address` has the password.
///
/// # Errors
/// The password file is unusable, or a token would be sent to an unverified server.
fn credentials(
    address: &mut Address,
    section: &config::Origin,
    login: &Login,
) -> Result<Vec<Credentials>, OpenError> {
    let own_file = login.password_file.as_ref();
    if let Some(password) = section.password.as_ref().filter(|_| own_file.is_none()) {
        address.config.password(password.expose());
    }
    let file = own_file.or(section.password_file.as_ref());
    Ok(match (file, &section.password_command) {
        (Some(file), _) => {
            let credentials = Credentials::of_file(file.clone()).map_err(OpenError)?;
            vec![credentials; address.places.len()]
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
            let for_host = |place: &url::Place| {
                let mut host = address.clone();
                host.places = vec![place.clone()];
                Credentials::of_command(command.clone(), host.variables())
            };
            address.places.iter().map(for_host).collect()
        }
        (None, None) => Vec::new(),
    })
}

impl Connections {
    /// Creates a pool with the limits in `section` and the given `statement_timeout`.
    ///
    /// # Errors
    /// A certificate or password file that cannot be used.
    pub(in crate::origin::postgres) fn new(
        mut address: Address,
        section: &config::Origin,
        login: &Login,
        statement_timeout: Duration,
    ) -> Result<Self, OpenError> {
        let tls = tls::connector(&address.tls).map_err(|error| OpenError(error.to_string()))?;
        if address.config.get_application_name() == Some(url::APPLICATION_NAME) {
            address.config.application_name(&login.name);
        }
        if let Some(user) = login.user.as_ref().or(section.user.as_ref()) {
            address.config.user(user);
        }
        let credentials = credentials(&mut address, section, login)?;
        let session = Session::new(section.pooler, statement_timeout)
            .with_replicas(!section.replicas.is_empty());
        let config = address.config.clone();
        let places = Places::new(section.max_connections);
        let patience = (section.connect_timeout, places.clone());
        let role = login.role.clone();
        let role = role.unwrap_or_else(|| Role::primary(&address, section));
        let dialer = Dialer::new(address, tls, credentials, session.clone(), role, patience);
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
            places,
            in_use: Places::new(section.max_connections),
            is_asked: !section.replicas.is_empty(),
            initial: section.initial_connections,
            lifetime: section.max_lifetime,
            patience: section.connect_timeout,
            session,
            epoch: Instant::now(),
            oldest: Arc::new(Mutex::new(Instant::now())),
            shown: Arc::default(),
            inferred: Arc::default(),
        })
    }

    pub(in crate::origin::postgres) fn role(&self) -> &Role {
        self.dialer.role()
    }

    /// Reads the timelines of the hosts other than the primary in use.
    pub(in crate::origin::postgres) async fn check_other_hosts(&self) {
        self.dialer.check_other_hosts().await;
    }

    /// Sets the timeline of the replica whose postmaster started at `started`.
    pub(in crate::origin::postgres) fn infer_timeline(&self, started: &str, timeline: u32) {
        let started = started.to_owned();
        *self.inferred.lock() = Some(Inferred { started, timeline });
    }

    /// The number of connections opened at startup.
    pub(in crate::origin::postgres) fn initial(&self) -> usize {
        self.initial.min(self.for_loads())
    }

    /// The number of idle connections.
    pub(super) fn idle(&self) -> usize {
        self.pool.status().available
    }

    pub(in crate::origin::postgres) fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// The pool's size limit. `places` also counts the connections that follow changes.
    pub(super) fn most(&self) -> usize {
        self.in_use.most()
    }

    /// The number of connections available to loads.
    pub(in crate::origin::postgres) fn for_loads(&self) -> usize {
        match self.most() {
            most if self.is_asked && most > 1 => most - 1,
            most => most,
        }
    }

    /// Sets the size limit. Excess connections are closed at once if idle, and otherwise when they are returned.
    pub(in crate::origin::postgres) fn allow(&self, most: usize) {
        self.places.allow(most);
        self.in_use.allow(most);
        self.pool.resize(most);
    }

    /// Closes idle and expired connections. Returns whether the pool must be refilled to its initial size.
    pub(in crate::origin::postgres) fn tend(&self) -> bool {
        let mut left = self.pool.status().size;
        let closed = self.pool.retain(|client, metrics| {
            let is_needed = metrics.last_used() < IDLE_MAX || left <= self.initial();
            let stays = is_needed && !client.is_closed() && Instant::now() < self.end_of(&metrics);
            left -= usize::from(!stays);
            stays
        });
        !closed.removed.is_empty() && left < self.initial()
    }

    /// Returns an idle connection, or opens a new one.
    pub(in crate::origin::postgres) async fn connection(&self) -> Result<Connection, Refusal> {
        loop {
            let connection = self.any().await?;
            if !connection.give_up_if_over() {
                return Ok(connection);
            }
        }
    }

    async fn any(&self) -> Result<Connection, Refusal> {
        let place = timeout(self.patience, self.in_use.take()).await;
        let place = place.map_err(|_| Refusal::of_share(self.places.most()))?;
        let got = SAID.scope(RefCell::new(Said::default()), async {
            let got = self.pool.get().await;
            (got, SAID.with(RefCell::take))
        });
        let (got, said) = got.await;
        let refused = |error| said.refusal.unwrap_or_else(|| Refusal::of_pool(&error));
        let object = got.map_err(refused)?;
        let until = self.end_of(Object::metrics(&object));
        let created = Instant::from_std(Object::metrics(&object).created);
        let role = self.role();
        Ok(Connection {
            object: Some(object),
            _place: place,
            given_up: AtomicBool::new(false),
            begin: self.session.transaction(),
            sending: ReentrantMutex::new(()),
            opened: Instant::now(),
            running: AtomicUsize::new(0),
            heard: AtomicU64::new(0),
            until,
            shown: Arc::clone(&self.shown),
            is_first: said.is_back,
            accepted: said.accepted.unwrap_or(created),
            timelines: role.is_primary.then(|| role.timelines.clone()),
            inferred: Arc::clone(&self.inferred),
            began: said.began.unwrap_or(created),
            oldest: Arc::clone(&self.oldest),
        })
    }

    /// Registers the login counters, with `place` as the server label.
    pub(in crate::origin::postgres) fn register(&self, registry: &Registry, place: &str) {
        self.dialer.register(registry, place);
    }

    /// The error of the last login or credential refresh, if it failed.
    pub(in crate::origin::postgres) fn trouble(&self) -> Option<String> {
        self.dialer.trouble()
    }

    /// Attempts a test login outside the pool, and returns its outcome.
    pub(in crate::origin::postgres) async fn try_again(&self) -> Result<Said, Refusal> {
        let tried = SAID.scope(RefCell::new(Said::default()), async {
            let opened = self.dialer.log_in().await;
            (opened, SAID.with(RefCell::take))
        });
        let (opened, said) = tried.await;
        opened.map(|opened| drop(opened.keep())).map(|()| said)
    }

    /// Whether the last login failed for a reason other than a connection limit.
    pub(in crate::origin::postgres) fn is_refused(&self) -> bool {
        self.dialer.is_refused()
    }

    /// Whether the last login was rejected, as opposed to reaching no wanted server. None if it succeeded.
    pub(in crate::origin::postgres) fn is_rejected(&self) -> Option<bool> {
        self.dialer.is_rejected()
    }

    /// Ends the backoff after failed logins.
    pub(in crate::origin::postgres) fn reset_circuit(&self) {
        self.dialer.reset_circuit();
    }

    /// Whether any host accepts a TCP connection within `limit`.
    pub(in crate::origin::postgres) async fn probe(&self, limit: Duration) -> bool {
        self.dialer.probe(limit).await
    }

    /// Whether the host names now resolve to a different server.
    pub(in crate::origin::postgres) async fn has_moved(&self) -> bool {
        self.dialer.has_moved().await
    }

    /// Retires all connections opened before `than`.
    pub(in crate::origin::postgres) fn leave_older(&self, than: Instant) {
        let mut oldest = self.oldest.lock();
        *oldest = than.max(*oldest);
        drop(oldest);
        let is_newer = |metrics: Metrics| Instant::from_std(metrics.created) >= than;
        drop(self.pool.retain(|_, metrics| is_newer(metrics)));
    }

    /// Closes idle connections last used before `since`, after another connection has stopped responding.
    pub(in crate::origin::postgres) fn distrust(&self, since: Instant) {
        let ago = since.elapsed();
        drop(self.pool.retain(|_, metrics| metrics.last_used() < ago));
    }

    /// A connection's expiry time. The jitter is seeded by its creation time, so the result is stable.
    fn end_of(&self, metrics: &Metrics) -> Instant {
        let created = Instant::from_std(metrics.created);
        let seed = created.duration_since(self.epoch).as_nanos() as u64;
        let draw = fastrand::Rng::with_seed(seed).f64();
        let share = 1.0 + LIFETIME_JITTER * (2.0 * draw - 1.0);
        created + self.lifetime.mul_f64(share)
    }
}

impl Connection {
    /// The connection. Several statements may be in flight on it.
    pub(in crate::origin::postgres) fn client(&self) -> &Object {
        self.object
            .as_ref()
            .expect("taken only when the connection is dropped")
    }

    /// Marks the connection to be closed instead of returned to the pool.
    pub(in crate::origin::postgres) fn give_up(&self) {
        self.given_up.store(true, Ordering::Relaxed);
    }

    /// Whether another server may have become the primary since this connection was opened.
    pub(in crate::origin::postgres) fn is_superseded(&self) -> bool {
        let timelines = self.timelines.as_ref();
        timelines.is_some_and(|timelines| self.accepted < timelines.valid_since())
    }

    /// The inferred timeline of the replica whose postmaster started at `started`; 0 if there is none.
    pub(in crate::origin::postgres) fn inferred_timeline(&self, started: &str) -> u32 {
        let inferred = self.inferred.lock();
        let inferred = inferred.as_ref().filter(|known| known.started == started);
        inferred.map_or(0, |known| known.timeline)
    }

    /// Discards the connection if it is closed, expired, retired or superseded. Returns whether it did.
    pub(in crate::origin::postgres) fn give_up_if_over(&self) -> bool {
        let is_over = self.client().is_closed()
            || Instant::now() >= self.until
            || self.began < *self.oldest.lock()
            || self.is_superseded();
        if is_over {
            self.give_up();
        }
        is_over
    }

    /// Counts a statement as in flight until the guard is dropped.
    pub(in crate::origin::postgres) fn asked(&self) -> Asked<'_> {
        if self.running.fetch_add(1, Ordering::Relaxed) == 0 {
            self.heard();
        }
        Asked(self)
    }

    /// Restarts the timer that detects an unresponsive server.
    pub(in crate::origin::postgres) fn heard(&self) {
        let now = u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.heard.store(now, Ordering::Relaxed);
    }

    /// Records the replica's replay position. Later reads on this connection are at least that recent.
    pub(in crate::origin::postgres) fn shows(&self, replayed: Position) {
        let own = Arc::downgrade(&self.client().statement_cache);
        let mut shown = self.shown.lock();
        shown.retain(|(of, _)| of.strong_count() > 0 && !of.ptr_eq(&own));
        shown.push((own, replayed));
    }

    /// Whether the replay position recorded for this connection satisfies all `needs`.
    pub(in crate::origin::postgres) fn meets(&self, needs: &[Need]) -> bool {
        let own = Arc::as_ptr(&self.client().statement_cache);
        let shown = self.shown.lock();
        let shown = shown.iter().find(|(of, _)| of.as_ptr() == own);
        let is_met = |need: &Need| shown.is_some_and(|(_, replayed)| need.is_met(*replayed));
        needs.iter().all(is_met)
    }

    /// The start of the current period without a response.
    pub(in crate::origin::postgres) fn silent_since(&self) -> Instant {
        self.opened + Duration::from_millis(self.heard.load(Ordering::Relaxed))
    }
}

/// A guard for a statement in flight.
pub(in crate::origin::postgres) struct Asked<'a>(&'a Connection);

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.given_up.load(Ordering::Relaxed)
            && let Some(object) = self.object.take()
        {
            drop(Object::take(object));
        }
    }
}
