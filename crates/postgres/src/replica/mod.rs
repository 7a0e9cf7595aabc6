//! Monitors the health and replay position of read replicas, and selects one for each load.
//!
//! Each replica is polled once a second. One that is unresponsive, lacks the primary's data or lags too far is excluded
//! until it recovers, and its in-flight statements are retried on the primary.

mod fallback;
mod lag;
mod lineage;
mod marker;
mod outage;
pub(crate) mod pause;
pub(crate) mod reachability;
mod wal;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use metrics::Gauge;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use self::fallback::Eligibility;
use self::lag::FlushHistory;
use self::lineage::{Identity, Lineage, PrimaryWal, ReplicaWal};
use self::marker::MarkerState;
use self::reachability::Reachability;
use super::error::{OpenError, PgError};
use super::pool::connections::{Connection, Login};
use super::pool::server::Server;
use super::url::TargetRole;
use gcache_core::cache::LoadErrorKind;
use gcache_core::ownership::replica_fences::{Position, ServerRequirement};
use gcache_core::topology::model::databases::History;
use gcache_runtime::config;
use gcache_runtime::metrics::Registry;
use gcache_runtime::task::{boxed, join_all};

/// The timeout for a replica's WAL position query.
const SAMPLE_TIMEOUT: Duration = Duration::from_millis(500);

/// The timeout for the primary's query, and for a replica's if it may need a login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum and minimum poll intervals. The minimum applies while a replica is behind the fences of requested keys.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The number of connection failures after which a replica is excluded until the next poll.
const MAX_FAILURES: u32 = 3;

/// A read replica and its monitored state.
pub struct Replica {
    pub server: Server,
    status: Mutex<ReplicaStatus>,
    /// Whether the replica may be read. In-flight statements are abandoned when this becomes false.
    is_readable: watch::Sender<bool>,
    /// Whether the replica may serve unfenced reads while the primary is unreachable.
    is_fallback: watch::Sender<bool>,
    /// The gauges for readability and lag.
    gauges: OnceLock<[Gauge; 2]>,
}

#[derive(Default)]
struct ReplicaStatus {
    /// The last sample, and when it was taken.
    sample: Option<(ReplicaWal, Instant)>,
    lineage: Lineage,
    eligibility: Eligibility,
    /// When the replica was last eligible for unfenced reads.
    fallback_at: Option<Instant>,
    /// Connection failures since the last poll.
    failures: u32,
    /// The logged reason for excluding the replica.
    reason: Option<String>,
}

/// All replicas of one origin.
pub struct Replicas {
    all: Vec<Arc<Replica>>,
    max_lag: Duration,
    flushes: Mutex<FlushHistory>,
    /// Triggers an early poll when a key goes to the primary because the replicas are behind its fence.
    poll_requested: Notify,
    /// The last sample of the primary.
    primary: Mutex<Option<PrimaryWal>>,
    reachability: Mutex<Reachability>,
    marker: Mutex<MarkerState>,
}

impl Replicas {
    /// Creates the replicas in `section`. Each is excluded until its first successful poll.
    ///
    /// # Errors
    /// A URL or a file is invalid.
    pub fn open(
        section: &config::OriginConfig,
        name: &str,
        primary: &Server,
    ) -> Result<Self, OpenError> {
        let replica = |replica: &config::Replica| {
            let login = Login {
                user: replica.user.clone(),
                password_file: replica.password_file.clone(),
                role: Some(primary.connections.role().replica()),
                ..Login::named(name)
            };
            let server = Server::open(&replica.url, section, &login, TargetRole::Standby);
            let with_context = |OpenError(reason)| {
                OpenError(format!("origin.replicas: {}: {reason}", replica.url))
            };
            Ok(Arc::new(Replica {
                server: server.map_err(with_context)?,
                status: Mutex::default(),
                is_readable: watch::Sender::new(false),
                is_fallback: watch::Sender::new(false),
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
            flushes: Mutex::default(),
            poll_requested: Notify::new(),
            primary: Mutex::default(),
            reachability: Mutex::default(),
            marker: Mutex::default(),
        })
    }

    pub fn servers(&self) -> impl Iterator<Item = &Server> {
        self.all.iter().map(|replica| &replica.server)
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Registers the replicas' metrics.
    pub fn register(&self, registry: &Registry) {
        for replica in &self.all {
            replica.server.register(registry);
            let labels = [("server", replica.server.endpoint())];
            let names = [
                "gcache_origin_readable_replicas",
                "gcache_origin_replica_lag_seconds",
            ];
            let _registered = replica
                .gauges
                .set(names.map(|name| registry.gauge(name, &labels)));
        }
    }

    /// Returns each replica's name, with the reason if it is excluded.
    pub fn states(&self) -> Vec<(String, Result<(), String>)> {
        let state = |replica: &Arc<Replica>| {
            let reason = replica.status.lock().reason.clone();
            let is_readable = *replica.is_readable.borrow();
            let reason = reason
                .or((!is_readable).then(|| "the replica has not been checked yet".to_owned()));
            (replica.server.name.clone(), reason.map_or(Ok(()), Err))
        };
        self.all.iter().map(state).collect()
    }

    /// Chooses a replica that satisfies at least one of `needs`: the less loaded of two random candidates ("The Power
    /// of Two Choices in Randomized Load Balancing", Mitzenmacher, 2001).
    pub fn choose(&self, needs: &[ServerRequirement]) -> Option<Arc<Replica>> {
        let is_candidate = |replica: &&Arc<Replica>| {
            let replayed = replica.replayed();
            *replica.is_readable.borrow() && needs.iter().any(|need| need.is_met(replayed))
        };
        let mut candidates: Vec<&Arc<Replica>> = self.all.iter().filter(is_candidate).collect();
        fastrand::shuffle(&mut candidates);
        let chosen = candidates.into_iter().take(2);
        let chosen = chosen.min_by_key(|replica| replica.server.lanes.counts().in_flight);
        chosen.cloned()
    }

    /// Sets the connection limit of each replica.
    pub fn set_limit(&self, limit: usize) {
        for replica in &self.all {
            replica.server.set_limit(limit);
        }
    }

    /// Waits until every replica's connections are within the limit. Cancel-safe.
    pub(crate) async fn wait_within_limit(&self) {
        for replica in &self.all {
            replica.server.connections.permits.wait_within_limit().await;
        }
    }

    /// Performs pool maintenance for each replica.
    pub async fn maintain(&self) {
        for replica in &self.all {
            // The next poll reports an unavailable replica.
            let _maintained = replica.server.maintain().await;
        }
    }

    /// Triggers an early poll if a replica could satisfy any of `needs` by replaying more WAL.
    pub(crate) fn request_poll_for(&self, mut needs: impl Iterator<Item = ServerRequirement>) {
        if needs.any(|need| need != ServerRequirement::Primary) {
            self.request_poll();
        }
    }

    /// Shortens the delay before the next poll.
    pub(crate) fn request_poll(&self) {
        self.poll_requested.notify_one();
    }

    /// Polls the primary and all replicas, each with a timeout, and then waits until the next poll is due.
    pub async fn watch(&self, primary: &Server) {
        self.poll(primary).await;
        sleep(MIN_POLL_INTERVAL).await;
        let _notified = timeout(POLL_INTERVAL, self.poll_requested.notified()).await;
    }

    /// Samples the replicas and then the primary: only a later position of the primary shows that a replica is ahead.
    async fn poll(&self, primary: &Server) {
        let identities = join_all(self.all.iter().map(|replica| replica.poll())).await;
        let responding = || {
            let responding = self
                .all
                .iter()
                .enumerate()
                .filter(|(index, _)| identities[*index].is_some());
            responding.map(|(index, replica)| {
                (
                    replica,
                    misconfiguration(replica, identities[..index].contains(&identities[index])),
                )
            })
        };
        let update_fallbacks = || {
            for (replica, reason) in responding() {
                let mut status = replica.status.lock();
                let is_fallback = reason.is_none() && self.may_fall_back(replica, &mut status);
                replica.set_fallback(&mut status, is_fallback);
            }
        };
        if self.reachability().is_silent() {
            // Loads may be waiting for a replica that has recovered, and the next sample will probably time out.
            update_fallbacks();
        }
        // An unreachable primary is no reason to exclude its replicas.
        let _sampled = self.position(primary).await;
        update_fallbacks();
        for (replica, reason) in responding() {
            let mut status = replica.status.lock();
            let reason = reason
                .map(str::to_owned)
                .or_else(|| self.exclusion_reason(replica, &status));
            replica.set_exclusion(&mut status, reason);
        }
        let usable: Vec<&Replica> = responding()
            .filter_map(|(replica, reason)| reason.is_none().then_some(&**replica))
            .collect();
        boxed(self.confirm_timelines(primary, usable)).await;
    }

    /// Returns the primary's system identifier and insert position. First excludes each replica that could reach the
    /// position without having the primary's data.
    ///
    /// # Errors
    /// The primary does not respond, or is a former primary.
    pub async fn position(&self, primary: &Server) -> Result<(i64, Position), PgError> {
        let sampled_at = Instant::now();
        let previous = self.primary.lock().clone();
        let sample_of = |replica: &Arc<Replica>| replica.status.lock().sample.clone();
        let earlier: Vec<_> = self.all.iter().map(sample_of).collect();
        let wal = self.sample_primary(primary).await?;
        if let Some(previous) = previous
            .as_ref()
            .filter(|previous| !wal.continues(previous))
        {
            primary.timelines().discard_positions();
            *self.flushes.lock() = FlushHistory::default();
            *self.marker.lock() = MarkerState::default();
            if wal.has_lost_wal(previous) {
                tracing::warn!(
                    server = %primary.name,
                    "the primary's WAL is shorter than before; if it was restored, run gcache cluster accept-restore to reset all groups"
                );
            }
        }
        self.flushes.lock().record(sampled_at, wal.flush_position());
        *self.primary.lock() = Some(wal.clone());
        for (replica, earlier) in self.all.iter().zip(earlier) {
            let mut status = replica.status.lock();
            if let Some((earlier, _)) = earlier {
                status.lineage.compare(&earlier, &wal, previous.as_ref());
            }
            let is_fallback = *replica.is_fallback.borrow();
            if is_fallback && !self.may_fall_back(replica, &mut status) {
                replica.set_fallback(&mut status, false);
            }
            let is_readable = *replica.is_readable.borrow();
            if is_readable && let Some(reason) = self.exclusion_reason(replica, &status) {
                replica.set_exclusion(&mut status, Some(reason));
            }
        }
        Ok((wal.identity.system_id, wal.inserted))
    }

    /// Why a replica must not be read, based on its last sample. Updates its lag metric.
    fn exclusion_reason(&self, replica: &Replica, status: &ReplicaStatus) -> Option<String> {
        let (wal, sampled_at) = status.sample.as_ref()?;
        let lag = self.flushes.lock().lag(wal.replayed.lsn, *sampled_at);
        if let Some([_, gauge]) = replica.gauges.get() {
            gauge.set(lag.as_secs_f64());
        }
        let highest = replica.server.timelines().highest(wal.identity.system_id);
        let primary = self.primary.lock();
        let exclusion_reason = status
            .lineage
            .exclusion_reason(wal, primary.as_ref(), highest);
        exclusion_reason.or_else(|| {
            let limit = self.max_lag;
            (lag > limit)
                .then(|| format!("replication lag exceeds {limit:?} (origin.max_replica_lag)"))
        })
    }
}

fn history(identity: &Identity, position: Position) -> History {
    History {
        system_id: identity.system_id,
        timeline: position.timeline,
    }
}

/// Why a replica's URL must not be used. `is_duplicate` is set if an earlier URL leads to the same server.
fn misconfiguration(replica: &Replica, is_duplicate: bool) -> Option<&'static str> {
    if is_reader_endpoint(replica.server.endpoint()) {
        return Some(READER_ENDPOINT);
    }
    is_duplicate.then_some("another replica URL points to the same server")
}

/// The reason for excluding a load-balanced address.
const READER_ENDPOINT: &str = "the address is a reader endpoint, so each connection may reach a different replica: \
    list each replica by its own address";

/// Whether the host name has the form of an AWS cluster's reader endpoint.
fn is_reader_endpoint(endpoint: &str) -> bool {
    endpoint.contains(".cluster-ro-")
}

impl Replica {
    /// Takes a sample and returns the server's identity. Excludes the replica if that fails.
    async fn poll(&self) -> Option<Identity> {
        match self.sample().await {
            Ok(wal) => {
                let (server, identity) = (&self.server, wal.identity.clone());
                let history = history(&identity, wal.replayed);
                server
                    .timelines()
                    .observe_replica(history, server.endpoint());
                self.status.lock().sample = Some((wal, Instant::now()));
                Some(identity)
            }
            Err(error) => {
                let mut status = self.status.lock();
                self.set_fallback(&mut status, false);
                self.set_exclusion(&mut status, Some(error.message));
                None
            }
        }
    }

    async fn sample(&self) -> Result<ReplicaWal, PgError> {
        let started_at = Instant::now();
        let has_connection = *self.is_readable.borrow() && !self.server.shares_connection();
        let limit = if has_connection {
            SAMPLE_TIMEOUT
        } else {
            self.server.response_timeout(LOGIN_TIMEOUT)
        };
        let sample = async |connection: &Connection| wal::replica(connection).await;
        let result = timeout(limit, self.server.query_monitor(sample)).await;
        if let Ok(Err(_)) = result {
            // The replica may have been promoted. The next login reads its timeline.
            self.server.retire_older(Instant::now());
        }
        result.unwrap_or_else(|_| {
            if has_connection {
                self.server.discard_unresponsive(started_at);
            }
            let message = format!("the replica did not respond within {limit:?}");
            Err(PgError::new(LoadErrorKind::Timeout, message))
        })
    }

    /// Excludes the replica for `reason`, or enables it if that is `None`.
    fn set_exclusion(&self, status: &mut ReplicaStatus, reason: Option<String>) {
        let server = &self.server.name;
        status.failures = 0;
        match &reason {
            None if !*self.is_readable.borrow() => tracing::info!(%server, "read replica in use"),
            Some(reason) if status.reason.as_ref() != Some(reason) => {
                tracing::warn!(%server, why = %reason, "read replica not in use");
            }
            _ => {}
        }
        self.set_readable(reason.is_none());
        status.reason = reason;
    }

    fn set_readable(&self, is_readable: bool) {
        if let Some([gauge, _]) = self.gauges.get() {
            gauge.set(f64::from(u8::from(is_readable)));
        }
        self.is_readable
            .send_if_modified(|current| std::mem::replace(current, is_readable) != is_readable);
    }

    /// Records a lost or refused connection. Repeated failures exclude the replica until the next poll.
    pub fn failed(&self) {
        let mut status = self.status.lock();
        status.failures += 1;
        if status.failures >= MAX_FAILURES {
            self.set_readable(false);
        }
    }

    /// Waits until the replica is excluded.
    pub async fn excluded(&self) {
        let mut is_readable = self.is_readable.subscribe();
        // Cannot fail: the sender lives as long as `self`.
        let _excluded = is_readable.wait_for(|is_readable| !*is_readable).await;
    }

    /// The replay position at the last poll.
    pub fn replayed(&self) -> Position {
        let status = self.status.lock();
        let sample = status.sample.as_ref();
        sample.map_or_else(Position::default, |(wal, _)| wal.replayed)
    }
}

/// Queries a replica's replay position. Later reads on `connection` are at least that recent.
pub(crate) async fn replayed(connection: &Connection) -> Result<Position, PgError> {
    Ok(wal::replica(connection).await?.replayed)
}
