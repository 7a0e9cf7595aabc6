//! Opens connections: finds the host in the URL that matches `target_session_attrs`, and initializes the session.
//!
//! Addresses are tried in order, each with a part of the timeout, so that an unresponsive one does not block the rest.

pub(in crate::origin::postgres) mod dedicated;
pub(in crate::origin::postgres) mod history;
mod hosts;
pub(in crate::origin::postgres) mod login_error;
mod opened;
mod probe;
pub(in crate::origin::postgres) mod replication;
mod resolve;

use std::cell::RefCell;
use std::fmt::Display;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use deadpool_postgres::Connect;
use futures_util::future::BoxFuture;
use metrics::Counter;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{Client, Config, Error};
use tokio_postgres_rustls::MakeRustlsConnect;

use self::dedicated::Purpose;
pub(in crate::origin::postgres) use self::hosts::Role;
use self::opened::{Driver, Opened};
use self::resolve::{describe, resolved, unwanted};
use super::circuit::Circuit;
use super::credentials::{Credential, Credentials};
use super::dns_change::Addresses;
use super::permits::{self, Places};
use super::session::{Session, Unfit};
use super::socket::Socket;
use crate::metrics::Registry;
use crate::origin::postgres::error::{Refusal, unavailable};
use crate::origin::postgres::url::{Address, Place, Wanted};

/// The minimum timeout per address, if that much time remains. A TLS login takes several round trips.
const PART_MIN: Duration = Duration::from_millis(500);

/// Opens connections to the hosts of one URL. Clones share state.
#[derive(Clone)]
pub(in crate::origin::postgres) struct Dialer(Arc<Shared>);

struct Shared {
    address: Address,
    tls: MakeRustlsConnect,
    /// One per host of the URL, or none. The dialer reads them, because they are needed only for new connections.
    credentials: Vec<Credentials>,
    session: Session,
    /// The overall timeout of a login, across all addresses.
    patience: Duration,
    circuit: Mutex<Circuit>,
    places: Places,
    role: Role,
    purpose: Purpose,
    /// The index of the host that was last accepted as the primary, and when.
    accepted: Mutex<Option<(usize, Instant)>>,
    /// Set once the timelines of all hosts have been compared.
    first_check: OnceCell<()>,
    first_check_starts: AtomicU32,
    /// The timelines' `valid_since` at the last login.
    valid_since: Mutex<Instant>,
    addresses: Mutex<Addresses>,
    /// The counters of successful and failed logins.
    counted: OnceLock<[Counter; 2]>,
}

/// The outcome of a login. It is passed to the caller in a task-local, because deadpool carries only driver errors.
#[derive(Default)]
pub(in crate::origin::postgres) struct Said {
    pub(in crate::origin::postgres) refusal: Option<Refusal>,
    /// Whether the login ended an outage.
    pub(in crate::origin::postgres) is_back: bool,
    /// When the login began; `None` if an idle connection was reused.
    pub(in crate::origin::postgres) began: Option<Instant>,
    /// When the server was accepted as the primary.
    pub(in crate::origin::postgres) accepted: Option<Instant>,
}

/// Updates the current task's login outcome.
fn say(change: impl FnOnce(&mut Said)) {
    // The task-local is unset for logins outside the pool.
    let _told = SAID.try_with(|said| change(&mut said.borrow_mut()));
}

tokio::task_local! {
    /// The outcome of the login that this task is waiting for.
    pub(in crate::origin::postgres) static SAID: RefCell<Said>;

    /// Set while initial connections are opened. The node cancels these logins for its own reasons, such as a new
    /// connection share, so a cancellation does not indicate a server failure.
    pub(in crate::origin::postgres) static WARMING_UP: ();
}

/// A login in progress. Cancelling it counts as a timeout, except during warm-up.
struct Trial<'a> {
    shared: &'a Shared,
    began: Instant,
    is_over: bool,
    is_warm_up: bool,
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        if self.is_over {
            return;
        }
        if self.is_warm_up {
            self.shared.circuit.lock().cancelled();
        } else {
            self.failed(silent(self.shared.patience));
        }
    }
}

impl Trial<'_> {
    fn failed(&mut self, why: Refusal) {
        self.is_over = true;
        self.shared.count(usize::from(!why.is_unwanted));
        let mut circuit = self.shared.circuit.lock();
        if !circuit.counts(self.began) {
            return;
        }
        let before = circuit.why().map(|why| &why.error.message);
        if before != Some(&why.error.message) && login_error::is_logged() {
            let server = self.shared.address.describe();
            tracing::warn!(%server, why = %why.error, "failed to open a database connection");
        }
        circuit.failed(Instant::now(), why, fastrand::f64());
    }

    fn succeeded(&mut self) -> bool {
        self.is_over = true;
        self.shared.count(0);
        self.shared.circuit.lock().succeeded()
    }
}

fn silent(patience: Duration) -> Refusal {
    let message = format!("PostgreSQL login timed out after {patience:?} (origin.connect_timeout)");
    unavailable(message).into()
}

impl Dialer {
    /// Creates a dialer for `address`.
    pub(in crate::origin::postgres) fn new(
        address: Address,
        tls: MakeRustlsConnect,
        credentials: Vec<Credentials>,
        session: Session,
        role: Role,
        (patience, places): (Duration, Places),
    ) -> Self {
        Self(Arc::new(Shared {
            address,
            tls,
            credentials,
            session,
            patience,
            circuit: Mutex::default(),
            places,
            valid_since: Mutex::new(role.timelines.valid_since()),
            role,
            purpose: Purpose::Pool,
            accepted: Mutex::default(),
            first_check: OnceCell::new(),
            first_check_starts: AtomicU32::new(0),
            addresses: Mutex::default(),
            counted: OnceLock::new(),
        }))
    }

    pub(in crate::origin::postgres) fn role(&self) -> &Role {
        &self.0.role
    }

    /// Registers the login counters, with `place` as the server label.
    pub(in crate::origin::postgres) fn register(&self, registry: &Registry, place: &str) {
        let counted = ["ok", "failed"].map(|outcome| {
            let labels = [("server", place), ("outcome", outcome)];
            registry.counter("gcache_origin_opened_connections_total", &labels)
        });
        let _registered = self.0.counted.set(counted);
    }

    /// The error of the last login or credential refresh, if it failed.
    pub(in crate::origin::postgres) fn trouble(&self) -> Option<String> {
        let failed = self
            .0
            .circuit
            .lock()
            .why()
            .map(|why| why.error.message.clone());
        failed.or_else(|| self.0.credentials.iter().find_map(Credentials::trouble))
    }

    /// Whether the last login failed for a reason other than a connection limit.
    pub(in crate::origin::postgres) fn is_refused(&self) -> bool {
        let circuit = self.0.circuit.lock();
        circuit.why().is_some_and(|why| !why.is_full)
    }

    /// [`Refusal::is_rejected`] of the last login, if it failed.
    pub(in crate::origin::postgres) fn is_rejected(&self) -> Option<bool> {
        self.0.circuit.lock().why().map(|why| why.is_rejected)
    }

    /// See [`Circuit::reset`].
    pub(in crate::origin::postgres) fn reset_circuit(&self) {
        self.0.circuit.lock().reset(Instant::now());
    }

    /// Resolves the host names, and returns whether they now point to a different server.
    pub(in crate::origin::postgres) async fn has_moved(&self) -> bool {
        let places = resolved(&self.0.address.places).await.unwrap_or_default();
        let addresses = places
            .iter()
            .filter_map(|(_, place)| place.address)
            .collect();
        self.0.addresses.lock().are(addresses, Instant::now())
    }

    /// Logs in, unless the circuit breaker is open.
    pub(in crate::origin::postgres) async fn log_in(&self) -> Result<Opened, Refusal> {
        self.0.await_timelines().await?;
        // Login attempts count against the connection limit.
        let place = timeout(self.0.patience, self.0.places.take()).await;
        let place = Arc::new(place.map_err(|_| Refusal::of_share(self.0.places.most()))?);
        self.0.circuit.lock().enter(Instant::now())?;
        let mut trial = Trial {
            shared: &self.0,
            began: Instant::now(),
            is_over: false,
            is_warm_up: WARMING_UP.try_with(|()| ()).is_ok(),
        };
        let opened = self.0.open(&place).await;
        match &opened {
            Ok(_) if trial.succeeded() => say(|said| said.is_back = true),
            Ok(_) => {}
            Err(why) => trial.failed(why.clone()),
        }
        opened
    }
}

impl Shared {
    fn count(&self, outcome: usize) {
        if let Some(counted) = self.counted.get() {
            counted[outcome].increment(1);
        }
    }

    /// Waits until the node knows the cluster's timelines. If they have changed, a refused server is retried at once.
    async fn await_timelines(&self) -> Result<(), Refusal> {
        if !self.role.is_primary {
            return Ok(());
        }
        let timelines = &self.role.timelines;
        if timeout(self.patience, timelines.released()).await.is_err() {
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
        let (host, accepted) = (*self.accepted.lock())?;
        (accepted >= self.role.timelines.valid_since()).then_some(host)
    }

    /// The addresses to try, each with the index of its host.
    async fn candidates(&self) -> Result<Vec<(usize, Place)>, Refusal> {
        let places = timeout(self.patience, resolved(&self.address.places)).await;
        let mut places = places.map_err(|_| silent(self.patience))??;
        if self.address.is_shuffled {
            fastrand::shuffle(&mut places);
        } else if self.address.wanted == Wanted::Primary {
            // After a failover, logins do not wait for the failed host.
            let in_use = self.host_in_use();
            places.sort_by_key(|(host, _)| Some(*host) != in_use);
        }
        Ok(places)
    }

    /// Tries the addresses in turn until one has the wanted server.
    async fn open(&self, held: &Arc<permits::Place>) -> Result<Opened, Refusal> {
        let began = Instant::now();
        say(|said| said.began = Some(began));
        let places = self.candidates().await?;
        let mut time_left = self.patience.saturating_sub(began.elapsed());
        let (mut refused, mut former): (Option<Refusal>, Option<Refusal>) = (None, None);
        // A primary to fall back on under `prefer-standby`.
        let mut spare = None;
        let mut is_rejected = false;
        for (at, (host, place)) in places.iter().enumerate() {
            let left = u32::try_from(places.len() - at).unwrap_or(u32::MAX);
            let part = (time_left / left).max(PART_MIN.min(time_left));
            let started = Instant::now();
            let tried = self.log_in_at(*host, place, held, part).await;
            time_left = time_left.saturating_sub(started.elapsed().min(part));
            match tried {
                Ok(opened) if self.is_wanted(opened.is_standby) => {
                    match self.accept(*host, place, &opened).await {
                        Ok(()) => return Ok(opened),
                        Err(refusal) => former = former.or(Some(refusal)),
                    }
                }
                Ok(opened) if self.address.wanted == Wanted::PreferStandby => {
                    if self.accept(*host, place, &opened).await.is_ok() {
                        spare = Some(opened);
                    }
                }
                Ok(opened) => refused = Some(unwanted(place, opened.is_standby)),
                // Report the first host's error, but keep the flags of the others, which determine recovery.
                Err(refusal) => {
                    let first = refused.get_or_insert_with(|| refusal.clone());
                    first.is_denied |= refusal.is_denied;
                    first.is_full |= refusal.is_full;
                    is_rejected |= refusal.is_rejected;
                }
            }
        }
        if let Some(spare) = spare {
            return Ok(spare);
        }
        // A current primary that is only full must not be reported as a refused one.
        let former = former.filter(|_| !refused.as_ref().is_some_and(|other| other.is_full));
        let unresolved = || unavailable("no PostgreSQL host name resolved to an address").into();
        Err(Refusal {
            is_rejected,
            ..former.or(refused).unwrap_or_else(unresolved)
        })
    }

    /// Accepts a server of `origin.url` for loads, unless it is a former primary.
    async fn accept(&self, host: usize, place: &Place, opened: &Opened) -> Result<(), Refusal> {
        if !self.role.is_primary {
            return self.accept_secondary_url(opened.history);
        }
        let timelines = &self.role.timelines;
        let accepted = match opened.history {
            None => Instant::now(),
            Some(history) if opened.is_standby => timelines.use_standby(history.system_id),
            Some(history) => {
                self.check_hosts_once(host).await;
                let used = timelines.use_primary(history, &describe(place));
                used.map_err(unavailable)?
            }
        };
        *self.accepted.lock() = Some((host, accepted));
        say(|said| said.accepted = Some(accepted));
        Ok(())
    }

    /// Returns the current credential for a host, if it can change. `refused` is one that the host has just refused.
    async fn credential(
        &self,
        host: usize,
        refused: Option<&Credential>,
    ) -> Result<Option<Credential>, Refusal> {
        let Some(credentials) = self.credentials.get(host) else {
            return Ok(None);
        };
        let now = credentials.now(refused).await;
        Ok(Some(now.map_err(Refusal::misconfigured)?))
    }

    /// Logs in at one address within `limit`, and once more if the credential has changed. Records the server's timeline.
    async fn log_in_at(
        &self,
        host: usize,
        place: &Place,
        held: &Arc<permits::Place>,
        limit: Duration,
    ) -> Result<Opened, Refusal> {
        let credential = self.credential(host, None).await?;
        let mut tried = timeout(limit, self.try_one(credential.as_ref(), place, held)).await;
        if credential.is_some() && matches!(&tried, Ok(Err(refusal)) if refusal.is_denied) {
            // The password may have been rotated since it was read, or the token may have expired.
            let newer = self.credential(host, credential.as_ref()).await?;
            if newer != credential {
                tried = timeout(limit, self.try_one(newer.as_ref(), place, held)).await;
            }
        }
        let opened = tried.map_err(|_| silent(limit))??;
        if let Some(history) = opened.history {
            let (timelines, server) = (&self.role.timelines, describe(place));
            if !opened.is_standby && self.role.may_be_primary(&self.address.places[host]) {
                timelines.observe_primary(history, &server);
            } else {
                timelines.observe_replica(history, &server);
            }
        }
        Ok(opened)
    }

    /// Logs in at one server.
    async fn try_one(
        &self,
        credential: Option<&Credential>,
        place: &Place,
        held: &Arc<permits::Place>,
    ) -> Result<Opened, Refusal> {
        let mark = fastrand::u64(..);
        let mut config = self.address.config.clone();
        if let Some(credential) = credential {
            config.password(&credential.password);
            if let Some(user) = &credential.user {
                config.user(user);
            }
        }
        let given = config.get_options().unwrap_or_default();
        let options = self.session.options(given, mark);
        if !options.is_empty() {
            config.options(options);
        }
        let socket = Socket::connect(place, &config, Arc::clone(held)).await;
        let cannot =
            |why: &dyn Display| unavailable(format!("cannot connect to PostgreSQL: {why}"));
        let socket = socket.map_err(|error| cannot(&error))?;
        let tls = MakeTlsConnect::<Socket>::make_tls_connect(&mut self.tls.clone(), place.name());
        let tls = tls.map_err(|error| cannot(&error))?;
        let (client, driver, handover) = if self.purpose == Purpose::Replication {
            Box::pin(replication::connect(config, socket, tls)).await?
        } else {
            let connected = Box::pin(config.connect_raw(socket, tls)).await;
            let (client, connection) = connected.map_err(|error| login_error::refusal(&error))?;
            (client, Driver::spawn(connection), None)
        };
        let (begun, mut history) = tokio::join!(
            self.session.begin(&client, mark),
            history::of_primary(&client)
        );
        let is_standby = match begun {
            Ok(is_standby) => is_standby,
            Err(Unfit::Failed(error)) => return Err(Refusal::of(&error)),
            Err(Unfit::Shared) => return Err(Refusal::pooled()),
        };
        // The replica monitor reads the timelines of replicas.
        if is_standby && self.role.is_primary {
            history = history::of_standby(&client).await;
        }
        Ok(Opened {
            client,
            driver,
            is_standby,
            history,
            handover,
        })
    }

    fn is_wanted(&self, is_standby: bool) -> bool {
        match self.address.wanted {
            Wanted::Any => true,
            Wanted::Primary => !is_standby,
            Wanted::Standby | Wanted::PreferStandby => is_standby,
        }
    }
}

impl Connect for Dialer {
    fn connect(&self, _: &Config) -> BoxFuture<'_, Result<(Client, JoinHandle<()>), Error>> {
        Box::pin(async {
            self.log_in().await.map(Opened::keep).map_err(|refusal| {
                let _outside = SAID.try_with(|said| said.borrow_mut().refusal = Some(refusal));
                placeholder()
            })
        })
    }
}

/// A dummy driver error, as deadpool requires. The caller reports the real error from the task-local instead.
fn placeholder() -> Error {
    let refused = "postgres://localhost?gcache=1".parse::<Config>();
    refused.expect_err("there is no such parameter")
}
