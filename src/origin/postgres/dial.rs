//! Logs in: finds the server that is wanted among those that the URL names, and makes its session ready.
//!
//! All addresses of all hosts are tried one after the other, each for its part of the time that there is: behind one
//! that does not answer there may be one that does.

use std::cell::RefCell;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use deadpool_postgres::Connect;
use futures_util::future::BoxFuture;
use metrics::Counter;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_postgres::config::Host;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{Client, Config, Error, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::circuit::Circuit;
use super::credentials::{Credential, Credentials};
use super::error::{Refusal, unavailable};
use super::moved::Addresses;
use super::places::{self, Places};
use super::session::{Session, Unfit};
use super::socket::Socket;
use super::url::{Address, Place, Wanted};
use crate::metrics::Registry;

/// Each address has at least this long, as long as there is time: a log-in with TLS takes several round trips.
const PART_MIN: Duration = Duration::from_millis(500);

/// Log-ins to one origin. Clones are the same.
#[derive(Clone)]
pub(super) struct Dialer(Arc<Shared>);

struct Shared {
    address: Address,
    tls: MakeRustlsConnect,
    /// Read here and not where the pool is asked: only here it is known that a connection is new.
    credentials: Option<Credentials>,
    session: Session,
    /// How long one log-in may take, whatever is tried for it.
    patience: Duration,
    circuit: Mutex<Circuit>,
    places: Places,
    /// The primary that was found last.
    primary: Mutex<Option<History>>,
    addresses: Mutex<Addresses>,
    /// Log-ins that succeeded, and those that failed.
    counted: OnceLock<[Counter; 2]>,
}

/// What the pool does not carry from a log-in to whoever asked for it: it knows errors of the driver only.
#[derive(Default)]
pub(super) struct Said {
    /// Why it failed.
    pub(super) refusal: Option<Refusal>,
    /// The server was away, and is back.
    pub(super) is_back: bool,
    /// When the log-in began; none if there was none.
    pub(super) began: Option<Instant>,
    /// Another server is the primary than before.
    pub(super) is_another: bool,
}

/// The database that a primary writes, and the history of it: each promotion begins another.
#[derive(Clone, Debug, PartialEq, Eq)]
struct History {
    database: String,
    timeline: u32,
}

/// Tells whoever waits for this log-in.
fn say(change: impl FnOnce(&mut Said)) {
    // Outside of a question to the pool nobody listens.
    let _told = SAID.try_with(|said| change(&mut said.borrow_mut()));
}

tokio::task_local! {
    /// What the log-in has said that this task waits for.
    pub(super) static SAID: RefCell<Said>;

    /// Set while initial connections are opened. The node cancels these logins for its own reasons, such as a new
    /// connection share, so a cancellation says nothing about the server.
    pub(super) static WARMING_UP: ();
}

/// A login in progress. Cancelling it counts as a timeout, except during warm-up.
struct Trial<'a> {
    shared: &'a Shared,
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
        let before = circuit.why().map(|why| &why.error.message);
        if before != Some(&why.error.message) {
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
    /// Log-ins at `address`, each within `patience`.
    pub(super) fn new(
        address: Address,
        tls: MakeRustlsConnect,
        credentials: Option<Credentials>,
        session: Session,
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
            primary: Mutex::default(),
            addresses: Mutex::default(),
            counted: OnceLock::new(),
        }))
    }

    /// Begins to count log-ins at `place`.
    pub(super) fn register(&self, registry: &Registry, place: &str) {
        let counted = ["ok", "failed"].map(|outcome| {
            let labels = [("server", place), ("outcome", outcome)];
            registry.counter("gcache_origin_opened_connections_total", &labels)
        });
        let _registered = self.0.counted.set(counted);
    }

    /// Why the last log-in failed, or what would let the next one fail.
    pub(super) fn trouble(&self) -> Option<String> {
        let failed = self
            .0
            .circuit
            .lock()
            .why()
            .map(|why| why.error.message.clone());
        failed.or_else(|| self.0.credentials.as_ref()?.trouble())
    }

    /// Whether the last log-in failed, and not since the server has no connection more for us.
    pub(super) fn is_refused(&self) -> bool {
        let circuit = self.0.circuit.lock();
        circuit.why().is_some_and(|why| !why.is_full)
    }

    /// Whether the hosts' names lead elsewhere than before. Asks the resolver.
    pub(super) async fn has_moved(&self) -> bool {
        let places = resolved(&self.0.address.places).await.unwrap_or_default();
        let addresses = places.iter().filter_map(|place| place.address).collect();
        self.0.addresses.lock().are(addresses, Instant::now())
    }

    /// Logs in, unless the last log-ins failed and it is too early for another.
    pub(super) async fn log_in(&self) -> Result<(Client, JoinHandle<()>), Refusal> {
        // One more than there may be is not even tried.
        let place = timeout(self.0.patience, self.0.places.take()).await;
        let place = Arc::new(place.map_err(|_| Refusal::of_share(self.0.places.most()))?);
        self.0.circuit.lock().enter(Instant::now())?;
        let mut trial = Trial {
            shared: &self.0,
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

    /// Returns who logs in now, if that may change. `refused`: who was refused just now.
    async fn credential(
        &self,
        refused: Option<&Credential>,
    ) -> Result<Option<Credential>, Refusal> {
        let Some(credentials) = &self.credentials else {
            return Ok(None);
        };
        let now = credentials.now(refused).await;
        Ok(Some(now.map_err(unavailable)?))
    }

    /// Logs in as whoever may now, and once more if that has changed meanwhile.
    async fn open(&self, place: &Arc<places::Place>) -> Result<(Client, JoinHandle<()>), Refusal> {
        let credential = self.credential(None).await?;
        say(|said| said.began = Some(Instant::now()));
        let opened = self.search(credential.as_ref(), place).await;
        if opened.as_ref().is_err_and(|refusal| refusal.is_denied) && credential.is_some() {
            // It may have been changed between the reading and the log-in, or a token is too old.
            let newer = self.credential(credential.as_ref()).await?;
            if newer != credential {
                return self.search(newer.as_ref(), place).await;
            }
        }
        opened
    }

    async fn search(
        &self,
        credential: Option<&Credential>,
        held: &Arc<places::Place>,
    ) -> Result<(Client, JoinHandle<()>), Refusal> {
        let until = Instant::now() + self.patience;
        let mut config = self.address.config.clone();
        if let Some(credential) = credential {
            config.password(&credential.password);
            if let Some(user) = &credential.user {
                config.user(user);
            }
        }
        let mut places = timeout_at(until, resolved(&self.address.places))
            .await
            .map_err(|_| silent(self.patience))??;
        if self.address.is_shuffled {
            fastrand::shuffle(&mut places);
        }
        let mut refused: Option<Refusal> = None;
        // A standby that is only second best.
        let mut spare = None;
        for (at, place) in places.iter().enumerate() {
            let left = u32::try_from(places.len() - at).unwrap_or(u32::MAX);
            let now = Instant::now();
            let left_time = until.saturating_duration_since(now);
            let part = (left_time / left).max(PART_MIN.min(left_time));
            let tried = timeout_at(now + part, self.try_one(&config, place, held)).await;
            match tried.unwrap_or_else(|_| Err(silent(part))) {
                Ok((opened, is_standby)) if self.is_wanted(is_standby) => return Ok(opened),
                Ok((opened, _)) if self.address.wanted == Wanted::PreferStandby => {
                    spare = Some(opened);
                }
                Ok((_, is_standby)) => refused = Some(unwanted(place, is_standby)),
                // The first reason is that of the host that the operator named first. What can be done about the others
                // is not forgotten.
                Err(refusal) => {
                    let first = refused.get_or_insert_with(|| refusal.clone());
                    first.is_denied |= refusal.is_denied;
                    first.is_full |= refusal.is_full;
                }
            }
        }
        spare.ok_or_else(|| {
            refused.unwrap_or_else(|| {
                unavailable("no PostgreSQL host name resolved to an address").into()
            })
        })
    }

    /// Logs in at one server.
    async fn try_one(
        &self,
        config: &Config,
        place: &Place,
        held: &Arc<places::Place>,
    ) -> Result<((Client, JoinHandle<()>), bool), Refusal> {
        let mark = fastrand::u64(..);
        let mut config = config.clone();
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
        let connected = config.connect_raw(socket, tls).await;
        let (client, connection) = connected.map_err(|error| Refusal::of(&error))?;
        // Ends when its client is dropped or the server closes it.
        let driver = Driver(Some(tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "connection to PostgreSQL lost");
            }
        })));
        let (begun, history) = tokio::join!(self.session.begin(&client, mark), history(&client));
        let is_standby = match begun {
            Ok(is_standby) => is_standby,
            Err(Unfit::Failed(error)) => return Err(Refusal::of(&error)),
            Err(Unfit::Shared) => return Err(Refusal::pooled()),
        };
        if let Some(history) = history.filter(|_| !is_standby) {
            let mut primary = self.primary.lock();
            if let Some(known) = &*primary
                && known.database == history.database
                && known.timeline > history.timeline
            {
                let message = "this server is a former primary: another server has been promoted";
                return Err(unavailable(message).into());
            }
            let before = primary.replace(history.clone());
            let is_another = before.is_some_and(|before| before != history);
            say(|said| said.is_another |= is_another);
        }
        Ok(((client, driver.keep()), is_standby))
    }

    fn is_wanted(&self, is_standby: bool) -> bool {
        match self.address.wanted {
            Wanted::Any => true,
            Wanted::Primary => !is_standby,
            Wanted::Standby | Wanted::PreferStandby => is_standby,
        }
    }
}

/// The server at `place` is not one of those that are wanted.
fn unwanted(place: &Place, is_standby: bool) -> Refusal {
    let host = match (&place.host, place.address) {
        (_, Some(address)) => address.to_string(),
        (Host::Tcp(name), None) => name.clone(),
        (Host::Unix(path), None) => path.display().to_string(),
    };
    let port = place.port;
    let message = if is_standby {
        format!(
            "{host} port {port} is a standby, which can return stale rows after an invalidation; point \
             origin.url at the primary, or add target_session_attrs=any to accept stale reads"
        )
    } else {
        format!("{host} port {port} is not a standby, but target_session_attrs requires one")
    };
    Refusal {
        is_unwanted: true,
        ..unavailable(message).into()
    }
}

/// Returns which history the server writes; none if it writes none, or does not say: then nothing follows from it.
async fn history(client: &Client) -> Option<History> {
    const TEXT: &str = "SELECT left(pg_walfile_name(pg_current_wal_insert_lsn()), 8), \
         (pg_control_system()).system_identifier WHERE NOT pg_is_in_recovery()";
    let said = client.simple_query(TEXT).await.ok()?;
    let row = said.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    })?;
    Some(History {
        timeline: u32::from_str_radix(row.get(0)?, 16).ok()?,
        database: row.get(1)?.to_owned(),
    })
}

/// The task that carries a connection. It ends if the connection is not kept.
struct Driver(Option<JoinHandle<()>>);

impl Driver {
    fn keep(mut self) -> JoinHandle<()> {
        self.0.take().expect("it is kept once")
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

/// Returns the places with their addresses: a name may have several, or other ones than before.
async fn resolved(places: &[Place]) -> Result<Vec<Place>, Refusal> {
    let mut found: Vec<Place> = Vec::with_capacity(places.len());
    let mut unknown = None;
    for place in places {
        let (Host::Tcp(name), None) = (&place.host, place.address) else {
            found.push(place.clone());
            continue;
        };
        match tokio::net::lookup_host((name.as_str(), place.port)).await {
            Ok(addresses) => {
                let mut addresses: Vec<IpAddr> = addresses.map(|address| address.ip()).collect();
                addresses.dedup();
                found.extend(addresses.into_iter().map(|address| Place {
                    address: Some(address),
                    ..place.clone()
                }));
            }
            Err(error) => {
                let message = format!("cannot connect to PostgreSQL: {name}: {error}");
                unknown = unknown.or(Some(unavailable(message)));
            }
        }
    }
    match (found.is_empty(), unknown) {
        (true, Some(unknown)) => Err(unknown.into()),
        _ => Ok(found),
    }
}

impl Connect for Dialer {
    fn connect(&self, _: &Config) -> BoxFuture<'_, Result<(Client, JoinHandle<()>), Error>> {
        Box::pin(async {
            self.log_in().await.map_err(|refusal| {
                let _outside = SAID.try_with(|said| said.borrow_mut().refusal = Some(refusal));
                placeholder()
            })
        })
    }
}

/// An error of the driver, which the pool wants for one of ours: nobody sees it.
fn placeholder() -> Error {
    let refused = "postgres://localhost?gcache=1".parse::<Config>();
    refused.expect_err("there is no such parameter")
}
