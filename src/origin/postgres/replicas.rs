//! The replicas of a database: which of them may be read, and how far they are.
//!
//! Each is looked at once a second. One that does not answer, is another database's, or lags for too long is not read
//! until it is well again; its statements under way are asked of the primary instead.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use metrics::Gauge;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::Row;

use super::connect::Connection;
use super::error::{OpenError, of_statement};
use super::lag::Ends;
use super::server::{Login, Server};
use super::url::Wanted;
use crate::cache::{LoadError, LoadErrorKind};
use crate::config;
use crate::metrics::Registry;
use crate::ownership::fences::{Need, Position};

/// How long a replica may take to say how far it is.
const PATIENCE: Duration = Duration::from_millis(500);

/// The longest and the shortest pause between two looks: the latter while keys wait for a replica to go on.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// How many statements in a row may fail on a replica before it is left out until the next look.
const FAILURES_MAX: u32 = 3;

/// The end of the primary's log. Not what is written or flushed: a commit need not wait for that.
///
/// Where nothing follows on a page yet, the end is told as the place after the page's header, of 24 bytes or at the start
/// of a file 40. No record ends there, and a replica never says that it is so far.
const END: &str = "SELECT l - CASE WHEN (l - 40) % f = 0 THEN 40 WHEN (l - 24) % b = 0 THEN 24 ELSE 0 END, \
     ('x' || t)::bit(32)::int4, (pg_catalog.pg_control_system()).system_identifier \
     FROM (SELECT pg_catalog.pg_wal_lsn_diff(l, '0/0')::int8 AS l, left(pg_catalog.pg_walfile_name(l), 8) AS t, \
       pg_catalog.current_setting('wal_block_size')::int8 AS b, \
       (SELECT setting::int8 FROM pg_catalog.pg_settings WHERE name = 'wal_segment_size') AS f \
       FROM pg_catalog.pg_current_wal_insert_lsn() AS l) AS e";

/// How far a replica has replayed, and which history. What streams knows of a promotion at once, what is on its disk
/// later; a role that may see neither gets the latter.
const REPLAYED: &str = "SELECT CASE WHEN pg_catalog.pg_is_in_recovery() \
       THEN pg_catalog.pg_wal_lsn_diff(pg_catalog.pg_last_wal_replay_lsn(), '0/0')::int8 END, \
     greatest((SELECT received_tli FROM pg_catalog.pg_stat_wal_receiver), \
       (pg_catalog.pg_control_recovery()).min_recovery_end_timeline, \
       (pg_catalog.pg_control_checkpoint()).timeline_id)::int4";

/// Which database it is, since when its server runs, and whether it is one of Aurora's, whose log is another.
const IDENTITY: &str = "SELECT (pg_catalog.pg_control_system()).system_identifier, \
     extract(epoch FROM pg_catalog.pg_postmaster_start_time())::text, \
     pg_catalog.to_regproc('aurora_version') IS NOT NULL";

/// Which server it is.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Identity {
    database: i64,
    started: String,
    is_aurora: bool,
}

/// A replica.
pub(super) struct Replica {
    pub(super) server: Server,
    seen: Mutex<Seen>,
    /// Whether it may be read. Statements under way are given up when it no longer may.
    is_in: watch::Sender<bool>,
    /// Whether it is read, and its lag.
    gauges: OnceLock<[Gauge; 2]>,
}

#[derive(Default)]
struct Seen {
    replayed: Position,
    /// Statements that failed since the last look.
    failures: u32,
    /// Why it is not read, if that was told.
    why: Option<String>,
}

/// All replicas of one origin.
pub(super) struct Replicas {
    all: Vec<Arc<Replica>>,
    max_lag: Duration,
    ends: Mutex<Ends>,
    /// A key was asked of the primary that a replica may answer once it has gone on.
    behind: Notify,
    /// The primary, as it was last seen.
    primary: Mutex<Option<(Identity, u32)>>,
}

impl Replicas {
    /// Those of `section`. None is read before it was looked at.
    ///
    /// # Errors
    /// What is wrong with a URL or a file.
    pub(super) fn open(section: &config::Origin, name: &str) -> Result<Self, OpenError> {
        let replica = |replica: &config::Replica| {
            let login = Login {
                user: replica.user.clone(),
                password_file: replica.password_file.clone(),
                ..Login::called(name)
            };
            let server = Server::open(&replica.url, section, &login, Wanted::Standby);
            let about =
                |OpenError(why)| OpenError(format!("origin.replicas: {}: {why}", replica.url));
            Ok(Arc::new(Replica {
                server: server.map_err(about)?,
                seen: Mutex::default(),
                is_in: watch::Sender::new(false),
                gauges: OnceLock::new(),
            }))
        };
        Ok(Self {
            all: section
                .replicas
                .iter()
                .map(replica)
                .collect::<Result<_, _>>()?,
            max_lag: section.max_replica_lag,
            ends: Mutex::default(),
            behind: Notify::new(),
            primary: Mutex::default(),
        })
    }

    /// The servers of all of them.
    pub(super) fn servers(&self) -> impl Iterator<Item = &Server> {
        self.all.iter().map(|replica| &replica.server)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Begins to show them.
    pub(super) fn register(&self, registry: &Registry) {
        for replica in &self.all {
            replica.server.register(registry);
            let labels = [("server", replica.server.place())];
            let names = [
                "gcache_origin_readable_replicas",
                "gcache_origin_replica_lag_seconds",
            ];
            let _shown = replica
                .gauges
                .set(names.map(|name| registry.gauge(name, &labels)));
        }
    }

    /// Returns each with the reason why it is not read, if it is not.
    pub(super) fn states(&self) -> Vec<(String, Result<(), String>)> {
        let state = |replica: &Arc<Replica>| {
            let why = replica.seen.lock().why.clone();
            let is_in = *replica.is_in.borrow();
            let why = why.or((!is_in).then(|| "the replica has not been checked yet".to_owned()));
            (replica.server.name.clone(), why.map_or(Ok(()), Err))
        };
        self.all.iter().map(state).collect()
    }

    /// Chooses a replica that was seen to meet at least one of `needs`: of two at random the one with fewer statements
    /// in flight ("The Power of Two Choices in Randomized Load Balancing", Mitzenmacher, 2001).
    pub(super) fn choose(&self, needs: &[Need]) -> Option<Arc<Replica>> {
        let is_meant = |replica: &&Arc<Replica>| {
            let replayed = replica.seen.lock().replayed;
            *replica.is_in.borrow() && needs.iter().any(|need| need.is_met(replayed))
        };
        let mut able: Vec<&Arc<Replica>> = self.all.iter().filter(is_meant).collect();
        fastrand::shuffle(&mut able);
        let chosen = able.into_iter().take(2);
        let chosen = chosen.min_by_key(|replica| replica.server.lanes.counts().in_flight);
        chosen.cloned()
    }

    /// Allows `most` connections to each from now on.
    pub(super) fn allow(&self, most: usize) {
        for replica in &self.all {
            replica.server.allow(most);
        }
    }

    /// Waits until there are no more connections to any than there may be. Cancel-safe.
    pub(super) async fn are_kept(&self) {
        for replica in &self.all {
            replica.server.connections.places.are_kept().await;
        }
    }

    /// Looks after idle connections to replicas.
    pub(super) async fn tend(&self) {
        for replica in &self.all {
            // Whether one is there the next look says.
            let _tended = replica.server.tend().await;
        }
    }

    /// Notes that keys wait for a replica to go on, if they wait for that and not for the primary's word.
    pub(super) fn wait_for(&self, mut needs: impl Iterator<Item = Need>) {
        if needs.any(|need| need != Need::Primary) {
            self.behind.notify_one();
        }
    }

    /// Looks at the primary and at all replicas, each for a moment at most, and waits until it is time for the next look.
    pub(super) async fn watch(&self, primary: &Server) {
        self.look(primary).await;
        sleep(LOOK_AGAIN).await;
        let _asked_or_not = timeout(LOOK_EVERY, self.behind.notified()).await;
    }

    async fn look(&self, primary: &Server) {
        let at = Instant::now();
        let looked =
            primary.ask_aside(async |aside| Ok((end(aside).await?, identity(aside).await?)));
        // A primary that is away says nothing of its replicas.
        if let Ok(Ok(((_, end), identity))) = timeout(PATIENCE * 4, looked).await {
            self.ends.lock().seen(at, end);
            *self.primary.lock() = Some((identity, end.timeline));
        }
        let found = join_all(self.all.iter().map(|replica| replica.look())).await;
        let primary = self.primary.lock().clone();
        for (at, replica) in self.all.iter().enumerate() {
            let found = match &found[at] {
                Ok((replayed, identity)) => {
                    let gauges = replica.gauges.get();
                    let others = found[..at].iter().flatten();
                    let is_twin = others.into_iter().any(|(_, other)| other == identity);
                    let lag = self.ends.lock().lag(replayed.lsn, Instant::now());
                    if let Some([_, shown]) = gauges {
                        shown.set(lag.as_secs_f64());
                    }
                    let why = match primary.as_ref() {
                        _ if leads_anywhere(replica.server.place()) => Some(ANYWHERE.to_owned()),
                        _ if identity.is_aurora => Some(AURORA.to_owned()),
                        None => {
                            Some("the primary (origin.url) has not been reached yet".to_owned())
                        }
                        Some((primary, _)) if primary.database != identity.database => Some(
                            "the replica and origin.url are in different database clusters"
                                .to_owned(),
                        ),
                        Some((_, timeline)) if *timeline != replayed.timeline => Some(
                            "timeline mismatch: the replica has not followed a promotion"
                                .to_owned(),
                        ),
                        _ if is_twin => {
                            Some("another replica URL points to the same server".to_owned())
                        }
                        _ if lag > self.max_lag => Some(format!(
                            "replication lag exceeds {:?} (origin.max_replica_lag)",
                            self.max_lag
                        )),
                        _ => None,
                    };
                    why.map_or(Ok(*replayed), Err)
                }
                Err(error) => Err(error.message.clone()),
            };
            replica.note(found);
        }
    }
}

/// Why a replica of Aurora's is not read.
const AURORA: &str = "Aurora replicas are not supported because their WAL position does not show what they \
    have replayed: leave origin.replicas empty";

/// Why an address of several replicas is not read.
const ANYWHERE: &str = "the address is a reader endpoint, so each connection may reach a different replica: \
    list each replica by its own address";

/// Whether this is a reader endpoint, as AWS names those of its clusters.
fn leads_anywhere(place: &str) -> bool {
    place.contains(".cluster-ro-")
}

impl Replica {
    /// Asks how far it is, and which server it is.
    async fn look(&self) -> Result<(Position, Identity), LoadError> {
        let began = Instant::now();
        let is_in = *self.is_in.borrow();
        // A log-in takes longer.
        let is_alone = self.server.connections.places.most() <= 1;
        let patience = match is_in && !is_alone {
            true => PATIENCE,
            // It waits for a load that has the only connection.
            false => PATIENCE * 4,
        };
        let look = async |aside: &Connection| Ok((replayed(aside).await?, identity(aside).await?));
        let looked = timeout(patience, self.server.ask_aside(look)).await;
        if let Ok(Err(_)) = looked {
            // It may be the primary by now, to which there are others.
            self.server.leave_older(Instant::now());
        }
        looked.unwrap_or_else(|_| {
            if is_in && !is_alone {
                self.server.distrust(began);
            }
            let message = format!("the replica did not respond within {patience:?}");
            Err(LoadError::new(LoadErrorKind::Timeout, message))
        })
    }

    /// Notes what a look has found: how far it is, or why it may not be read.
    fn note(&self, found: Result<Position, String>) {
        let (mut seen, server) = (self.seen.lock(), &self.server.name);
        seen.failures = 0;
        let is_in = found.is_ok();
        match found {
            Ok(replayed) => {
                seen.replayed = replayed;
                if seen.why.take().is_some() || !*self.is_in.borrow() {
                    tracing::info!(%server, "read replica in use");
                }
            }
            Err(why) => {
                if seen.why.as_ref() != Some(&why) {
                    tracing::warn!(%server, %why, "read replica not in use");
                }
                seen.why = Some(why);
            }
        }
        drop(seen);
        self.set_in(is_in);
    }

    fn set_in(&self, is_in: bool) {
        if let Some([shown, _]) = self.gauges.get() {
            shown.set(f64::from(u8::from(is_in)));
        }
        self.is_in
            .send_if_modified(|known| std::mem::replace(known, is_in) != is_in);
    }

    /// Notes that a connection was lost or refused here. After a few it is left out until it was looked at.
    pub(super) fn failed(&self) {
        let mut seen = self.seen.lock();
        seen.failures += 1;
        if seen.failures >= FAILURES_MAX {
            self.set_in(false);
        }
    }

    /// Waits until it may not be read any more.
    pub(super) async fn is_out(&self) {
        let mut is_in = self.is_in.subscribe();
        // The sender is ours, so that it is there.
        let _out = is_in.wait_for(|is_in| !*is_in).await;
    }

    /// Returns how far it was when it was last looked at.
    pub(super) fn replayed(&self) -> Position {
        self.seen.lock().replayed
    }
}

/// Returns how far the log of the primary goes, and which database it is of.
pub(super) async fn end(connection: &Connection) -> Result<(i64, Position), LoadError> {
    let rows = connection.rows(END, &[]).await;
    let rows = rows.map_err(|error| of_statement(&error))?;
    let end = position(rows.first()).ok_or_else(unknown)?;
    Ok((rows[0].get(2), end))
}

/// Returns how far a replica has replayed, as its connection shows it: what is read on it later has all of that.
///
/// A connection and not a server: one that started again may have less.
pub(super) async fn replayed(connection: &Connection) -> Result<Position, LoadError> {
    let rows = connection.rows(REPLAYED, &[]).await;
    let rows = rows.map_err(|error| of_statement(&error))?;
    let replayed = position(rows.first()).ok_or_else(unknown)?;
    connection.shows(replayed);
    Ok(replayed)
}

async fn identity(connection: &Connection) -> Result<Identity, LoadError> {
    let rows = connection.rows(IDENTITY, &[]).await;
    let rows = rows.map_err(|error| of_statement(&error))?;
    let row = rows.first().ok_or_else(unknown)?;
    Ok(Identity {
        database: row.get(0),
        started: row.get(1),
        is_aurora: row.get(2),
    })
}

fn position(row: Option<&Row>) -> Option<Position> {
    let lsn: i64 = row?.get::<_, Option<i64>>(0)?;
    let timeline: i32 = row?.get::<_, Option<i32>>(1)?;
    Some(Position {
        timeline: u32::try_from(timeline).ok()?,
        lsn: u64::try_from(lsn).ok()?,
    })
}

fn unknown() -> LoadError {
    let message = "PostgreSQL did not report a WAL position (LSN): check that origin.url points to the \
        primary and origin.replicas to standbys";
    LoadError::new(LoadErrorKind::Unavailable, message)
}
