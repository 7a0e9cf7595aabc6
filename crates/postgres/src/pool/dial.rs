//! Opens connections: finds the host in the URL that matches `target_session_attrs`, and initializes the session.
//!
//! Addresses are tried in order, each with a part of the timeout, so that an unresponsive one does not block the rest.

pub(crate) mod connector;
pub(crate) mod dedicated;
pub(crate) mod history;
mod hosts;
pub(crate) mod identity;
pub(crate) mod login_error;
mod metered;
mod opened;
pub(crate) mod replication;
mod resolve;
mod shutdown;
pub(crate) mod upstream;

use std::cell::RefCell;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use deadpool_postgres::Connect;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use metrics::Counter;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_postgres::config::Host;
use tokio_postgres::{Client, Config, Error};

use self::connector::{Connected, Connector};
use self::dedicated::Purpose;
use self::login_error::timeout_error;
use self::opened::Opened;
use self::resolve::{resolve_endpoints, wrong_role};
use self::shutdown::LastLogin;
use super::circuit::Circuit;
use super::credentials::{Credential, Credentials};
use super::dns_change::Addresses;
use super::permits::{Permit, Permits};
use super::session::{Session, SessionError};
use crate::error::{ConnectError, unavailable};
use crate::url::{Address, Endpoint, TargetRole};
use gcache_runtime::metrics::Registry;
use gcache_runtime::task::boxed;

pub(crate) use self::hosts::Role;

/// The minimum timeout per address, if that much time remains. A TLS login takes several round trips.
const MIN_ADDRESS_TIMEOUT: Duration = Duration::from_millis(500);

/// Opens connections to the hosts of one URL. Clones share state.
#[derive(Clone)]
pub(crate) struct Dialer(Arc<DialerState>);

struct DialerState {
    address: Address,
    connector: Connector,
    /// One per host of the URL, or none. The dialer reads them, because they are needed only for new connections.
    credentials: Vec<Credentials>,
    session: Session,
    /// The overall timeout of a login, across all addresses.
    timeout: Duration,
    circuit: Mutex<Circuit>,
    permits: Permits,
    role: Role,
    purpose: Purpose,
    /// The index of the host that was last accepted as the primary, and when.
    accepted_at: Mutex<Option<(usize, Instant)>>,
    /// Set once the timelines of all hosts have been compared.
    first_check: OnceCell<()>,
    first_check_starts: AtomicU32,
    /// The timelines' `valid_since` at the last login.
    valid_since: Mutex<Instant>,
    addresses: Mutex<Addresses>,
    last_login: LastLogin,
    /// The counters of successful and failed logins.
    login_counters: OnceLock<[Counter; 2]>,
}

tokio::task_local! {
    /// Set while initial connections are opened. The node cancels these logins for its own reasons, such as a new
    /// connection share, so a cancellation does not indicate a server failure.
    pub(crate) static WARMING_UP: ();
}

/// A login in progress. Cancelling it counts as a timeout, except during warm-up.
struct LoginAttempt<'a> {
    shared: &'a DialerState,
    started_at: Instant,
    is_finished: bool,
    is_warm_up: bool,
}

impl Drop for LoginAttempt<'_> {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        if self.is_warm_up {
            self.shared.circuit.lock().cancelled();
        } else {
            self.failed(timeout_error(self.shared.timeout));
        }
    }
}

impl LoginAttempt<'_> {
    fn failed(&mut self, failure: ConnectError) {
        self.is_finished = true;
        self.shared.count(usize::from(!failure.is_wrong_role));
        let DialerState { role, purpose, .. } = self.shared;
        if role.is_primary && *purpose == Purpose::Pool {
            role.timelines.login_failed(self.started_at);
        }
        let mut circuit = self.shared.circuit.lock();
        if !circuit.counts(self.started_at) {
            return;
        }
        let previous = circuit.failure().map(|failure| &failure.error.message);
        if previous != Some(&failure.error.message) && login_error::is_logged() {
            let server = self.shared.address.describe();
            tracing::warn!(%server, why = %failure.error, "failed to open a database connection");
        }
        circuit.failed(Instant::now(), failure, fastrand::f64());
    }

    fn succeeded(&mut self) -> bool {
        self.is_finished = true;
        self.shared.count(0);
        self.shared.circuit.lock().succeeded()
    }
}

impl Dialer {
    /// Creates a dialer for `address`.
    pub(crate) fn new(
        address: Address,
        connector: Connector,
        credentials: Vec<Credentials>,
        session: Session,
        role: Role,
        (timeout, permits): (Duration, Permits),
    ) -> Self {
        role.tls.add(&connector.tls);
        Self(Arc::new(DialerState {
            address,
            connector,
            credentials,
            session,
            timeout,
            circuit: Mutex::default(),
            permits,
            valid_since: Mutex::new(role.timelines.valid_since()),
            role,
            purpose: Purpose::Pool,
            accepted_at: Mutex::default(),
            first_check: OnceCell::new(),
            first_check_starts: AtomicU32::new(0),
            addresses: Mutex::default(),
            last_login: LastLogin::default(),
            login_counters: OnceLock::new(),
        }))
    }

    pub(crate) fn role(&self) -> &Role {
        &self.0.role
    }

    pub(super) fn session(&self) -> &Session {
        &self.0.session
    }

    pub(crate) fn url_options(&self) -> &str {
        self.0.address.config.get_options().unwrap_or_default()
    }

    /// Registers the login counters, with `endpoint` as the server label.
    pub(crate) fn register(&self, registry: &Registry, endpoint: &str) {
        let login_counters = ["ok", "failed"].map(|outcome| {
            let labels = [("server", endpoint), ("outcome", outcome)];
            registry.counter("gcache_origin_opened_connections_total", &labels)
        });
        let _registered = self.0.login_counters.set(login_counters);
    }

    /// The error of the last login or credential refresh, if it failed.
    pub(crate) fn last_error(&self) -> Option<String> {
        let failed = self
            .0
            .circuit
            .lock()
            .failure()
            .map(|failure| failure.error.message.clone());
        failed.or_else(|| self.0.credentials.iter().find_map(Credentials::last_error))
    }

    /// Whether the last login failed for a reason other than a connection limit.
    pub(crate) fn is_refused(&self) -> bool {
        let circuit = self.0.circuit.lock();
        circuit.failure().is_some_and(|failure| !failure.is_full)
    }

    /// Whether the last login was rejected, as opposed to reaching no server with the target role. `None` if it
    /// succeeded.
    pub(crate) fn is_rejected(&self) -> Option<bool> {
        self.0
            .circuit
            .lock()
            .failure()
            .map(|failure| failure.is_rejected)
    }

    /// Ends the backoff after failed logins. See [`Circuit::reset`].
    pub(crate) fn reset_circuit(&self) {
        self.0.circuit.lock().reset(Instant::now());
    }

    /// Resolves the host names, and returns whether they now point to a different server.
    pub(super) async fn has_dns_changed(&self) -> bool {
        let endpoints = resolve_endpoints(&self.0.address.endpoints)
            .await
            .unwrap_or_default();
        let addresses = endpoints
            .iter()
            .filter_map(|(_, endpoint)| endpoint.address)
            .collect();
        self.0.addresses.lock().update(addresses, Instant::now())
    }

    /// Logs in, unless the circuit breaker is open.
    pub(crate) async fn log_in(&self) -> Result<Opened, ConnectError> {
        self.0.await_timelines().await?;
        // Login attempts count against the connection limit.
        let permit = timeout(self.0.timeout, self.0.permits.take()).await;
        let permit =
            Arc::new(permit.map_err(|_| ConnectError::share_exhausted(self.0.permits.limit()))?);
        self.0.circuit.lock().admit(Instant::now())?;
        let mut attempt = LoginAttempt {
            shared: &self.0,
            started_at: Instant::now(),
            is_finished: false,
            is_warm_up: WARMING_UP.try_with(|()| ()).is_ok(),
        };
        let opened = self.0.open(&permit).await;
        match &opened {
            Ok(_) if attempt.succeeded() => update_outcome(|outcome| outcome.has_recovered = true),
            Ok(_) => {}
            Err(failure) => attempt.failed(failure.clone()),
        }
        opened
    }
}

impl DialerState {
    fn count(&self, outcome: usize) {
        if let Some(login_counters) = self.login_counters.get() {
            login_counters[outcome].increment(1);
        }
    }

    /// Waits until the node has received the cluster's timelines. If they have changed, the login backoff ends at once.
    async fn await_timelines(&self) -> Result<(), ConnectError> {
        if !self.role.is_primary {
            return Ok(());
        }
        let timelines = &self.role.timelines;
        if timeout(self.timeout, timelines.released()).await.is_err() {
            let message = "this node has not received the cluster state yet, so it cannot identify the current primary";
            return Err(unavailable(message).into());
        }
        let valid_since = timelines.valid_since();
        if std::mem::replace(&mut *self.valid_since.lock(), valid_since) != valid_since {
            self.circuit.lock().retry_at(Instant::now());
        }
        Ok(())
    }

    /// The index of the host that was last accepted as the primary, unless it has been superseded.
    fn host_in_use(&self) -> Option<usize> {
        let (host, accepted_at) = (*self.accepted_at.lock())?;
        (accepted_at >= self.role.timelines.valid_since()).then_some(host)
    }

    /// The addresses to try, each with the index of its host.
    async fn candidates(&self) -> Result<Vec<(usize, Endpoint)>, ConnectError> {
        let endpoints = timeout(self.timeout, resolve_endpoints(&self.address.endpoints)).await;
        let mut endpoints = endpoints.map_err(|_| timeout_error(self.timeout))??;
        if self.address.is_shuffled {
            fastrand::shuffle(&mut endpoints);
        } else if self.address.target_role == TargetRole::Primary {
            // After a failover, logins do not wait for the failed host.
            let in_use = self.host_in_use();
            endpoints.sort_by_key(|(host, _)| Some(*host) != in_use);
        }
        Ok(endpoints)
    }

    /// Tries the addresses in turn until one reaches a server with the target role.
    async fn open(&self, permit: &Arc<Permit>) -> Result<Opened, ConnectError> {
        let started_at = Instant::now();
        update_outcome(|outcome| outcome.started_at = Some(started_at));
        let endpoints = self.candidates().await?;
        let mut time_left = self.timeout.saturating_sub(started_at.elapsed());
        let mut first_error: Option<ConnectError> = None;
        // Why the first server that accepted the login must not be used.
        let mut refusal: Option<ConnectError> = None;
        // A primary to fall back on under `prefer-standby`.
        let mut fallback = None;
        let mut is_rejected = false;
        for (index, (host, endpoint)) in endpoints.iter().enumerate() {
            let remaining = u32::try_from(endpoints.len() - index).unwrap_or(u32::MAX);
            let address_timeout = (time_left / remaining).max(MIN_ADDRESS_TIMEOUT.min(time_left));
            let attempt_started_at = Instant::now();
            let result = self
                .log_in_at(*host, endpoint, permit, address_timeout)
                .await;
            time_left = time_left.saturating_sub(attempt_started_at.elapsed().min(address_timeout));
            match result {
                Ok(opened) if self.matches_target_role(opened.is_standby) => {
                    match self.accept(*host, endpoint, &opened).await {
                        Ok(()) => return Ok(opened),
                        Err(error) => {
                            is_rejected |= error.is_rejected;
                            refusal = refusal.or(Some(error));
                        }
                    }
                }
                Ok(opened) if self.address.target_role == TargetRole::PreferStandby => {
                    match self.accept(*host, endpoint, &opened).await {
                        Ok(()) => fallback = Some(opened),
                        Err(error) => refusal = refusal.or(Some(error)),
                    }
                }
                Ok(opened) => first_error = Some(wrong_role(endpoint, opened.is_standby)),
                // Report the first host's error, but keep the flags of the others, which determine recovery.
                Err(error) => {
                    let first = first_error.get_or_insert_with(|| error.clone());
                    first.is_denied |= error.is_denied;
                    first.is_full |= error.is_full;
                    is_rejected |= error.is_rejected;
                }
            }
        }
        if let Some(fallback) = fallback {
            return Ok(fallback);
        }
        // If the current primary is only at its connection limit, report that instead of a former primary's error.
        let refusal = refusal.filter(|_| !first_error.as_ref().is_some_and(|other| other.is_full));
        let unresolved = || unavailable("no PostgreSQL host name resolved to an address").into();
        Err(ConnectError {
            is_rejected,
            ..refusal.or(first_error).unwrap_or_else(unresolved)
        })
    }

    /// Returns the current credential for a host, if it can change. `refused` is one that the host has just refused.
    async fn credential(
        &self,
        host: usize,
        refused: Option<&Credential>,
    ) -> Result<Option<Credential>, ConnectError> {
        let Some(credentials) = self.credentials.get(host) else {
            return Ok(None);
        };
        let current = credentials.current(refused).await;
        Ok(Some(current.map_err(ConnectError::misconfigured)?))
    }

    /// Logs in at one address within `limit`, and once more if the credential has changed. Records the server's
    /// timeline.
    async fn log_in_at(
        &self,
        host: usize,
        endpoint: &Endpoint,
        permit: &Arc<Permit>,
        limit: Duration,
    ) -> Result<Opened, ConnectError> {
        let credential = self.credential(host, None).await?;
        let mut result = timeout(
            limit,
            self.connect_endpoint(credential.as_ref(), endpoint, permit),
        )
        .await;
        if credential.is_some() && matches!(&result, Ok(Err(error)) if error.is_denied) {
            // The password may have been rotated since it was read, or the token may have expired.
            let newer = self.credential(host, credential.as_ref()).await?;
            if newer != credential {
                result = timeout(
                    limit,
                    self.connect_endpoint(newer.as_ref(), endpoint, permit),
                )
                .await;
            }
        }
        let opened = result.map_err(|_| timeout_error(limit))??;
        if let Some(history) = opened.history {
            let (timelines, server) = (&self.role.timelines, endpoint.describe());
            if !opened.is_standby && self.role.may_be_primary(&self.address.endpoints[host]) {
                timelines.observe_primary(history, &server);
            } else {
                timelines.observe_replica(history, &server);
            }
        }
        Ok(opened)
    }

    /// Logs in at one server.
    async fn connect_endpoint(
        &self,
        credential: Option<&Credential>,
        endpoint: &Endpoint,
        permit: &Arc<Permit>,
    ) -> Result<Opened, ConnectError> {
        let marker = fastrand::u64(..);
        let mut config = self.address.config.clone();
        if let Some(credential) = credential {
            config.password(&credential.password);
            if let Some(user) = &credential.user {
                config.user(user);
            }
        }
        let url_options = config.get_options().unwrap_or_default();
        let options = self.session.options(url_options, marker);
        if !options.is_empty() {
            config.options(options);
        }
        let user = config.get_user().map(str::to_owned);
        let login = boxed(
            self.connector
                .log_in(config, endpoint, permit, self.purpose),
        );
        let Connected {
            client,
            driver,
            handover,
            is_encrypted,
        } = login.await.map_err(|error| match self.purpose {
            Purpose::Replication => replication::classify(&error),
            Purpose::Pool | Purpose::Sql => error.classify(),
        })?;
        let (session_result, mut history, identity) = tokio::join!(
            self.session.begin(&client, marker),
            history::read_primary(&client),
            identity::read(&client, &self.session)
        );
        let is_standby = match session_result {
            Ok(is_standby) => is_standby,
            Err(SessionError::Failed(error)) => return Err(ConnectError::from_driver(&error)),
            Err(SessionError::Pooled) => return Err(ConnectError::pooled()),
        };
        // The replica monitor reads the timelines of replicas.
        if is_standby && self.role.is_primary {
            history = history::read_standby(&client).await;
        }
        let identity = identity.map_err(|error| ConnectError::from_driver(&error))?;
        let is_primary_only = self.address.target_role == TargetRole::Primary;
        Ok(Opened {
            observed: identity.and_then(|identity| identity.complete(history, is_primary_only)),
            user,
            client,
            driver,
            is_standby,
            history,
            handover,
            is_encrypted,
        })
    }

    fn matches_target_role(&self, is_standby: bool) -> bool {
        match self.address.target_role {
            TargetRole::Any => true,
            TargetRole::Primary => !is_standby,
            TargetRole::Standby | TargetRole::PreferStandby => is_standby,
        }
    }
}

impl Connect for Dialer {
    fn connect(&self, _: &Config) -> BoxFuture<'_, Result<(Client, JoinHandle<()>), Error>> {
        boxed(async {
            self.log_in().await.map(Opened::keep).map_err(|error| {
                let _recorded =
                    OUTCOME.try_with(|outcome| outcome.borrow_mut().error = Some(error));
                placeholder_error()
            })
        })
    }
}

/// A dummy driver error, as deadpool requires. The caller reports the real error from the task-local instead.
fn placeholder_error() -> Error {
    let result = "postgres://localhost?gcache=1".parse::<Config>();
    result.expect_err("the parameter is unknown")
}

/// The outcome of a login. It is passed to the caller in a task-local, because deadpool carries only driver errors.
#[derive(Default)]
pub struct LoginOutcome {
    pub error: Option<ConnectError>,
    /// Whether the login ended an outage.
    pub has_recovered: bool,
    /// When the login began; `None` if an idle connection was reused.
    pub started_at: Option<Instant>,
    /// When the server was accepted.
    pub(crate) accepted_at: Option<Instant>,
}

/// Updates the current task's login outcome.
fn update_outcome(change: impl FnOnce(&mut LoginOutcome)) {
    // The task-local is unset for logins outside the pool.
    let _recorded = OUTCOME.try_with(|outcome| change(&mut outcome.borrow_mut()));
}

tokio::task_local! {
    /// The outcome of the login that this task is waiting for.
    pub(crate) static OUTCOME: RefCell<LoginOutcome>;
}

impl Dialer {
    /// Whether any host accepts a TCP connection within `limit`. PostgreSQL does not log a connection that sends
    /// nothing.
    pub(crate) async fn probe(&self, limit: Duration) -> bool {
        let any_accepts = async {
            let endpoints = resolve_endpoints(&self.0.address.endpoints)
                .await
                .unwrap_or_default();
            let attempts: FuturesUnordered<_> = endpoints
                .into_iter()
                .map(|(_, endpoint)| accepts(endpoint))
                .collect();
            attempts.any(std::future::ready).await
        };
        timeout(limit, any_accepts).await == Ok(true)
    }
}

async fn accepts(endpoint: Endpoint) -> bool {
    match (endpoint.address, endpoint.host) {
        (Some(address), _) => TcpStream::connect((address, endpoint.port)).await.is_ok(),
        (None, host) => matches!(host, Host::Unix(_)),
    }
}
