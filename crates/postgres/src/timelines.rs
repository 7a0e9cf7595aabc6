//! The timeline state that a process's database connections share with its control plane.
//!
//! The rules are in [`gcache_core::ownership::timelines`]. This module logs their decisions, and invalidates connections and
//! WAL positions accordingly. `identity` does the same for the database's identity, and `shutdown` for a server that stops.
//! `meter` is here because every connection has this handle.

mod identity;
mod meter;
mod shutdown;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use metrics::Counter;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::identity::IdentityWatch;
pub(crate) use self::identity::ObservedIdentity;
pub(crate) use self::meter::Meter;
pub(crate) use self::shutdown::CHECK_INTERVAL as SHUTDOWN_CHECK_INTERVAL;
use self::shutdown::ShutdownWatch;
use gcache_core::ownership::timelines::{Change, FormerPrimary, Tracker};
use gcache_core::topology::model::databases::{Databases, History};
use gcache_core::topology::state::State;
use gcache_runtime::clock::unix_ms;
use gcache_runtime::metrics::Registry;

/// The timelines of one origin. Clones share them.
#[derive(Clone, Debug)]
pub struct Timelines(Arc<TimelinesState>);

#[derive(Debug)]
struct TimelinesState {
    inner: Mutex<Inner>,
    wal_epoch: AtomicU64,
    /// Signals that there may be a new observation to report to the cluster.
    observed: watch::Sender<()>,
    /// Whether logins to the primary wait for the replicated state.
    is_held: watch::Sender<bool>,
    /// Starts pool maintenance early.
    maintenance: Notify,
    primary_shutdown: watch::Sender<()>,
    probes: OnceLock<Counter>,
    meter: Meter,
}

#[derive(Debug)]
struct Inner {
    tracker: Tracker,
    identity: IdentityWatch,
    shutdown: ShutdownWatch,
    valid_since: Instant,
    /// When this process or the cluster last saw the system identifier change.
    replaced_at_unix_ms: u64,
    /// When the cluster last saw the system identifier change; `None` until the replicated state is known.
    cluster_replaced_at_unix_ms: Option<u64>,
}

impl Timelines {
    pub(super) fn new() -> Self {
        let inner = Inner {
            tracker: Tracker::default(),
            identity: IdentityWatch::new(),
            shutdown: ShutdownWatch::default(),
            valid_since: Instant::now(),
            replaced_at_unix_ms: 0,
            cluster_replaced_at_unix_ms: None,
        };
        Self(Arc::new(TimelinesState {
            inner: Mutex::new(inner),
            wal_epoch: AtomicU64::new(0),
            observed: watch::Sender::new(()),
            is_held: watch::Sender::new(false),
            maintenance: Notify::new(),
            primary_shutdown: watch::Sender::new(()),
            probes: OnceLock::new(),
            meter: Meter::new(),
        }))
    }

    /// Counts a statement that watches the database. All its connections, pooled or not, share this handle.
    pub(crate) fn count_probe(&self) {
        if let Some(probes) = self.0.probes.get() {
            probes.increment(1);
        }
    }

    /// The meter of all the origin's connections.
    pub fn meter(&self) -> &Meter {
        &self.0.meter
    }

    /// Makes logins to the primary wait until [`release`](Self::release).
    pub fn hold(&self) {
        self.0.is_held.send_replace(true);
    }

    /// Ends a [`hold`](Self::hold). Returns whether logins were held.
    pub fn release(&self) -> bool {
        self.0.is_held.send_if_modified(std::mem::take)
    }

    /// Returns whether logins may proceed: no [`hold`](Self::hold) is in effect.
    pub fn is_released(&self) -> bool {
        !*self.0.is_held.borrow()
    }

    /// Waits until logins are not held. Cancel-safe.
    pub async fn released(&self) {
        let mut is_held = self.0.is_held.subscribe();
        // The sender lives as long as `self`.
        let _released = is_held.wait_for(|is_held| !*is_held).await;
    }

    /// Waits until pool maintenance has something urgent to do. Cancel-safe.
    pub async fn maintenance_needed(&self) {
        self.0.maintenance.notified().await;
    }

    /// Merges the replicated state.
    pub fn learn(&self, state: &State) {
        let mut inner = self.0.inner.lock();
        let databases = state.databases();
        inner.replaced_at_unix_ms = inner.replaced_at_unix_ms.max(databases.changed_at_unix_ms);
        let logged = inner
            .cluster_replaced_at_unix_ms
            .get_or_insert(databases.changed_at_unix_ms);
        if *logged < databases.changed_at_unix_ms {
            *logged = databases.changed_at_unix_ms;
            let system_id = databases.known.last().map(|history| history.system_id);
            // While logins are held, the node is replaying changes from before it started.
            if self.is_released() {
                tracing::warn!(
                    system_id,
                    "new database system identifier, all groups were reset"
                );
            }
        }
        self.learn_identity(&mut inner, state);
        self.learn_shutdowns(&mut inner, state.identity().shutdowns);
        let change = inner.tracker.learn(state.cluster(), databases);
        self.apply(&mut inner, change);
    }

    /// The history that this process has observed and `replicated` lacks, if any.
    pub fn unreported(&self, replicated: &Databases) -> Option<History> {
        self.0.inner.lock().tracker.unreported(replicated)
    }

    /// Whether the system identifier of the database in use has been read.
    pub(super) fn is_identified(&self) -> bool {
        self.0.inner.lock().tracker.is_identified()
    }

    /// Notifies the receiver when there may be something to report to the cluster.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.0.observed.subscribe()
    }

    /// Exports when this process or the cluster last saw the system identifier change.
    pub(super) fn register(&self, registry: &Registry) {
        self.0
            .probes
            .get_or_init(|| registry.counter("gcache_origin_probes_total", &[]));
        let gauge = registry.gauge("gcache_origin_identifier_change_time_seconds", &[]);
        let shared = Arc::downgrade(&self.0);
        registry.on_scrape(move || {
            let Some(shared) = shared.upgrade() else {
                return false;
            };
            gauge.set((shared.inner.lock().replaced_at_unix_ms / 1000) as f64);
            true
        });
    }

    /// WAL positions are comparable only while this number stays the same.
    pub fn wal_epoch(&self) -> u64 {
        self.0.wal_epoch.load(Ordering::SeqCst)
    }

    /// Invalidates all WAL positions that were read from the primary.
    pub(super) fn discard_positions(&self) {
        self.0.wal_epoch.fetch_add(1, Ordering::SeqCst);
    }

    /// Connections to the primary that were accepted before this time must not be used.
    pub(super) fn valid_since(&self) -> Instant {
        self.0.inner.lock().valid_since
    }

    /// The highest timeline of `system_id`; 0 if none is known.
    pub(super) fn highest(&self, system_id: i64) -> u32 {
        self.0.inner.lock().tracker.highest(system_id)
    }

    /// Records the timeline of a writable server in `origin.url`.
    pub(super) fn observe_primary(&self, history: History, server: &str) {
        let mut inner = self.0.inner.lock();
        let change = inner.tracker.observe_primary(history, server);
        self.apply(&mut inner, change);
    }

    /// Records the timeline of any other server.
    pub(super) fn observe_replica(&self, history: History, server: &str) {
        let mut inner = self.0.inner.lock();
        let change = inner.tracker.observe_replica(history, server);
        self.apply(&mut inner, change);
    }

    /// Accepts a primary for loads, and returns the time to compare with [`valid_since`](Self::valid_since).
    ///
    /// # Errors
    /// A message for the operator if `server` is a former primary.
    pub(super) fn use_primary(&self, history: History, server: &str) -> Result<Instant, String> {
        let mut inner = self.0.inner.lock();
        let change = inner.tracker.observe_primary(history, server);
        self.apply(&mut inner, change);
        let result = inner.tracker.use_primary(history);
        let change = result.map_err(|former| former_primary_error(server, &former))?;
        self.apply(&mut inner, change);
        Ok(Instant::now())
    }

    /// Accepts a standby for loads, where `target_session_attrs` allows standbys.
    pub(super) fn use_standby(&self, system_id: i64) -> Instant {
        let mut inner = self.0.inner.lock();
        let change = inner.tracker.use_database(system_id);
        self.apply(&mut inner, change);
        Instant::now()
    }

    fn apply(&self, inner: &mut Inner, change: Option<Change>) {
        self.0.observed.send_replace(());
        let Some(change) = change else {
            return;
        };
        inner.valid_since = Instant::now();
        self.discard_positions();
        match change {
            Change::Superseded(former) => tracing::warn!(
                timeline = former.timeline,
                highest = former.highest,
                seen_on = former.seen_on.as_deref(),
                "database primary changed, closing connections to the previous primary"
            ),
            Change::Replaced { before, after } => {
                inner.replaced_at_unix_ms = unix_ms();
                let groups =
                    "the cluster resets all groups unless it has used this database before";
                tracing::warn!(before, after, groups, "database system identifier changed");
            }
            Change::ReplacedElsewhere(system_id) => tracing::warn!(
                system_id,
                "another node reported a new database system identifier, reconnecting to the primary"
            ),
            Change::RestoreAccepted => {
                tracing::info!("database restore accepted, reconnecting to the primary");
            }
        }
    }
}

fn former_primary_error(server: &str, former: &FormerPrimary) -> String {
    let (timeline, highest) = (former.timeline, former.highest);
    let evidence = match &former.seen_on {
        Some(seen_on) => format!("{seen_on} was seen on timeline {highest}"),
        None => format!("the cluster has seen timeline {highest}"),
    };
    format!(
        "{server} is a former primary: it is on timeline {timeline}, but {evidence}; point origin.url at the \
         current primary or, if this server was restored deliberately or the promoted one is a test copy, \
         run gcache cluster accept-restore"
    )
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn logins_wait_only_while_held() {
        let timelines = Timelines::new();
        assert!(timelines.released().now_or_never().is_some());
        timelines.hold();
        assert!(timelines.released().now_or_never().is_none());
        assert!(timelines.release() && !timelines.release());
        assert!(timelines.released().now_or_never().is_some());
    }

    #[test]
    fn the_refusal_of_a_former_primary_names_the_evidence_and_the_remedy() {
        let timelines = Timelines::new();
        let on = |timeline| History {
            system_id: 7,
            timeline,
        };
        timelines.use_primary(on(1), "db-1").unwrap();
        timelines.observe_replica(on(2), "db-2");
        assert_eq!(timelines.wal_epoch(), 1);
        let message = timelines.use_primary(on(1), "db-1").unwrap_err();
        for phrase in ["db-2 was seen on timeline 2", "accept-restore"] {
            assert!(message.contains(phrase), "{message}");
        }
    }
}
