//! One server: its connections, and the lanes on them.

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

/// The database gives up on a statement this much before the caller does, so that it is the database
/// that says so, on a connection that stays usable; at most a tenth of the caller's patience.
const STATEMENT_MARGIN: Duration = Duration::from_millis(100);

/// How often, and between which pauses, a statement looks whether another one was let in by a server that is full.
const TRIES_MAX: u32 = 10;
const TRY_EVERY: Duration = Duration::from_millis(50);

/// How long the server behind a pooler may take to report its timeline.
const POOLER_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// A server, and who holds which of its connections.
pub(in crate::origin::postgres) struct Server {
    /// As an operator may see it.
    pub(in crate::origin::postgres) name: String,
    pub(in crate::origin::postgres) connections: Connections,
    pub(in crate::origin::postgres) lanes: Lanes<Connection, GroupId>,
    /// How long a statement may take, the wait for others on its connection included.
    pub(super) patience: Duration,
    /// Whether the server is asked about itself.
    is_asked: bool,
    pub(super) is_pooled: bool,
    pub(super) locks: LockRetries,
    /// When a connection was last in use; none unless the server has refused us further ones.
    used_at_limit: Mutex<Option<Instant>>,
    /// The timelines' `valid_since` when superseded connections were last closed.
    valid_since: Mutex<Instant>,
    /// A connection for that, which waits behind no load. Where there may be only one, loads and questions share it.
    aside: tokio::sync::Mutex<Option<Connection>>,
    /// For how many connections of all nodes it was asked whether it lets them in, and what is wrong with that.
    pub(in crate::origin::postgres) crowd: Mutex<(u32, Option<String>)>,
    /// Connections that are open, those that loads use, and how many they may.
    gauges: OnceLock<[Gauge; 3]>,
}

/// Questions about the server itself: no group has this id.
const ITSELF: GroupId = GroupId(0);

/// The holder of [`Lane::LockQueue`]: no group has this id.
const LOCK_QUEUE: GroupId = GroupId(u32::MAX - 2);

/// Which connections a statement may use.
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

/// Who logs in, where that is not as the section has it.
pub(in crate::origin::postgres) struct Login {
    /// What the server shows for the connections, unless the URL says otherwise.
    pub(in crate::origin::postgres) name: String,
    pub(in crate::origin::postgres) user: Option<String>,
    pub(in crate::origin::postgres) password_file: Option<PathBuf>,
    /// The role of a replica; none for `origin.url`.
    pub(in crate::origin::postgres) role: Option<Role>,
}

impl Login {
    /// Connections that are called `name`.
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
    /// The server at `url`, within the bounds of `section`. Where the URL does not say which server is wanted, it is
    /// `wanted`.
    ///
    /// # Errors
    /// What is wrong with the URL or with the files that it and the log-in name.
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
                // It gives a session away as soon as a transaction is over, whatever comes next.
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

    /// Allows `most` connections from now on. What is beyond them is closed as soon as nothing needs it.
    pub(in crate::origin::postgres) fn allow(&self, most: usize) {
        self.connections.allow(most);
        self.lanes.allow(self.connections.for_loads().max(1));
        self.give_up_aside();
    }

    /// Gives the connection for questions up where there is none for them. Whoever asks just now does not keep it either.
    fn give_up_aside(&self) {
        if self.connections.most() <= 1
            && let Ok(mut aside) = self.aside.try_lock()
        {
            *aside = None;
        }
    }

    /// Begins to show its connections.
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

    /// Shows its connections as they are now.
    pub(in crate::origin::postgres) fn show(&self) {
        let Some([open, busy, max]) = self.gauges.get() else {
            return;
        };
        let (places, counts) = (&self.connections.places, self.lanes.counts());
        open.set(places.taken() as f64);
        busy.set((counts.open + counts.opening) as f64);
        max.set(self.lanes.allowed().min(places.most()) as f64);
    }

    /// Where it is: host and port.
    pub(in crate::origin::postgres) fn place(&self) -> &str {
        let place = self.name.trim_start_matches("postgres://");
        place.split('/').next().unwrap_or(place)
    }

    /// An idle connection, or a new one. What a new one shows of the server is taken in.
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

    /// Whether log-ins fail, and no statement runs on a connection from before.
    pub(in crate::origin::postgres) fn is_away(&self) -> bool {
        self.connections.is_refused() && self.lanes.counts().open == 0
    }

    /// Opens the first connections, all at once, and keeps them idle. Those that are opened stay open if the
    /// call is dropped, or if another one fails.
    ///
    /// # Errors
    /// That of one that was not opened.
    pub(in crate::origin::postgres) async fn prepare(&self) -> Result<(), LoadError> {
        // Each is held until all are there: an idle one would be given out twice.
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

    /// A seat for one statement in `lane`, on a connection that is open.
    ///
    /// # Errors
    /// Why there is no connection.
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
                // The server has no more for us: the statement waits for a seat on what is open.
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
                // Others that are being opened may be let in.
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

    /// Asks the server something about itself, on a connection of its own if there is one for that. If the caller leaves before the end, the
    /// connection is closed.
    ///
    /// # Errors
    /// Those of `ask`, or why there is no connection.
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
        // Nobody else is to find it with a question under way.
        connection.give_up();
        let answer = ask(&connection).await;
        // Kept after a question that the server refuses, too: another log-in would change nothing.
        let may_stay = self.connections.most() > 1;
        *aside = Some(connection).filter(|kept| may_stay && !kept.client().is_closed());
        answer
    }

    /// Whether questions about the server share connections with loads.
    pub(in crate::origin::postgres) fn shares_connection(&self) -> bool {
        !self.is_asked || self.connections.most() <= 1
    }

    /// How long to wait for a question that the server should answer within `limit`. Time spent behind this node's own
    /// statements is not silence, and those end within `origin.timeout`.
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

    /// Waits for a statement that nobody waits for any more, until the server has had its time for it.
    ///
    /// A server that has said nothing for longer than it may take for a statement is gone, or the way to it is. Then
    /// its other connections of that time are not to be used either: each would cost a batch of keys its time.
    pub(in crate::origin::postgres) async fn outlive(
        &self,
        connection: &Connection,
        running: impl Future,
    ) {
        let mut running = pin!(running);
        let until = Instant::now() + self.patience;
        loop {
            let since = connection.silent_since();
            // The server ends a statement by itself before this.
            let next = (since + self.patience).min(until);
            if timeout_at(next, &mut running).await.is_ok() || Instant::now() >= until {
                return;
            }
            if connection.silent_since() == since {
                return self.distrust(since);
            }
        }
    }

    /// Gives up all connections on which the server was not heard after `since`.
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

    /// Looks after idle connections, and gives all up if the server's name leads elsewhere by now: the old one may live
    /// on.
    ///
    /// # Errors
    /// Why a connection that should be there could not be opened.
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
            // Only another log-in shows whether the server is back, and there may be nobody who needs one.
            let said = self.connections.try_again().await;
            let said = said.map_err(|refusal| refusal.error)?;
            self.take_in(said.is_back);
        }
        match self.connections.tend() {
            true => self.prepare().await,
            false => Ok(()),
        }
    }

    /// Uses no connection any more that was begun before `than`: statements on them end, and no other follows.
    pub(in crate::origin::postgres) fn leave_older(&self, than: Instant) {
        self.connections.leave_older(than);
        self.lanes.condemn_all(Connection::give_up_if_over);
    }
}
