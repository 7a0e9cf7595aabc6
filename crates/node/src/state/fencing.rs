//! Maintains WAL fences, so that loads use only read replicas that have replayed far enough.
//!
//! The rules are in [`gcache_core::ownership::replica_fences`]. This module queries the primary's WAL position whenever a
//! fence needs one. It is inactive if the origin has no replicas.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::state::LocalId;
use crate::state::lease::SharedLease;
use gcache_core::cache::{LoadPermit, Role};
use gcache_core::ownership::Authority;
use gcache_core::ownership::replica_fences::{FENCED_KEYS_MAX, Fences, LoadKey, ServerRequirement};
use gcache_core::topology::view::{Route, View};
use gcache_postgres::{Loading, Timelines};
use gcache_runtime::clock::Clock;
use gcache_runtime::metrics::Registry;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Partition, Tenure};

/// Minimum interval between WAL position queries. One query resolves all earlier fences.
const QUERY_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum backoff after failed queries.
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// Timeout for a WAL position query. It is long because the origin driver detects an unresponsive primary sooner, and
/// only the driver can distinguish that from queueing behind a slow load on a shared connection.
const POSITION_TIMEOUT: Duration = Duration::from_mins(1);

/// The state needed to determine this node's partitions.
pub(crate) struct Ownership {
    me: LocalId,
    view: watch::Receiver<Arc<View>>,
    node_lease: SharedLease,
    clock: Clock,
}

impl Ownership {
    pub(crate) fn new(
        me: LocalId,
        view: watch::Receiver<Arc<View>>,
        node_lease: SharedLease,
        clock: Clock,
    ) -> Self {
        Self {
            me,
            view,
            node_lease,
            clock,
        }
    }

    /// The partitions for which this node is the acting owner, with their tenures.
    fn partitions(&self) -> Vec<(Partition, Tenure)> {
        let (me, view) = (self.me.get(), Arc::clone(&self.view.borrow()));
        let (lease, now) = (self.node_lease.state(), self.clock.now());
        let is_active = |route: &Route| {
            view.is_owner(me, route.partition)
                && lease.duty(Role::Owner, route, now) == Authority::Acts
        };
        let owned = view.routes().filter(is_active);
        owned.map(|route| (route.partition, route.tenure)).collect()
    }
}

/// The fences of a node. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Fencing(Option<Arc<FencingState>>);

struct FencingState {
    fences: Mutex<EpochFences>,
    timelines: Option<Timelines>,
    /// Notified when a fence needs a WAL position.
    position_needed: Notify,
    /// Start of the current wait for a WAL position.
    pending_since: Mutex<Option<Instant>>,
}

/// Fences, with the WAL epoch of their positions.
struct EpochFences {
    wal_epoch: u64,
    fences: Fences,
}

impl FencingState {
    /// Locks the fences. After a promotion, a restore or a change of database, they are reset, which fences every key.
    fn lock(&self) -> MutexGuard<'_, EpochFences> {
        let mut current = self.fences.lock();
        let wal_epoch = self.timelines.as_ref().map_or(0, Timelines::wal_epoch);
        if std::mem::replace(&mut current.wal_epoch, wal_epoch) != wal_epoch {
            current.fences = Fences::new(FENCED_KEYS_MAX);
        }
        current
    }

    fn fences(&self) -> MappedMutexGuard<'_, Fences> {
        MutexGuard::map(self.lock(), |current| &mut current.fences)
    }
}

impl Fencing {
    /// Starts the fencing tasks if `origin` has replicas.
    pub(crate) fn start(
        origin: &Arc<dyn Loading>,
        ownership: Ownership,
        registry: &Registry,
        shutdown: &Shutdown,
    ) -> Self {
        if !origin.has_replicas() {
            return Self::default();
        }
        let shared = Arc::new(FencingState {
            fences: Mutex::new(EpochFences {
                wal_epoch: 0,
                fences: Fences::new(FENCED_KEYS_MAX),
            }),
            timelines: origin.timelines(),
            position_needed: Notify::new(),
            pending_since: Mutex::default(),
        });
        let fenced_keys = registry.gauge("gcache_origin_fenced_keys", &[]);
        let wait_seconds = registry.gauge("gcache_origin_fence_wait_seconds", &[]);
        let weak = Arc::downgrade(&shared);
        registry.on_scrape(move || {
            let Some(shared) = weak.upgrade() else {
                return false;
            };
            fenced_keys.set(shared.fences().keys() as f64);
            let since = *shared.pending_since.lock();
            wait_seconds.set(since.map_or(0.0, |since| since.elapsed().as_secs_f64()));
            true
        });
        let context = (Arc::clone(&shared), ownership);
        let polling = poll_position(context, Arc::clone(origin), shutdown.clone());
        shutdown.spawn_critical("primary WAL position poller", polling);
        let watching = monitor_replicas(Arc::clone(origin), shutdown.clone());
        shutdown.spawn_critical("read replica monitor", watching);
        Self(Some(shared))
    }

    /// Fences a key. Must be called before its invalidation is acknowledged.
    pub(crate) fn fence_key(&self, hash: KeyHash) {
        if let Some(shared) = &self.0 {
            shared.fences().key(hash);
            shared.position_needed.notify_one();
        }
    }

    /// Returns the replay requirement of each load that starts now; `None` without replicas.
    pub(crate) fn needs<'a>(
        &self,
        leads: impl Iterator<Item = &'a LoadPermit>,
    ) -> Option<Vec<ServerRequirement>> {
        let shared = self.0.as_ref()?;
        let mut fences = shared.fences();
        let need = |permit: &LoadPermit| {
            // A standby or last resort has not seen the owner's deletes.
            if permit.role() != Role::Owner {
                return ServerRequirement::Primary;
            }
            let token = permit.token();
            fences.need(&LoadKey {
                hash: permit.hash(),
                tenure: token.tenure,
                group: permit.group(),
                generation: token.generation,
            })
        };
        let needs = leads.map(need).collect();
        let needs_position = fences.has_question();
        drop(fences);
        if needs_position {
            shared.position_needed.notify_one();
        }
        Some(needs)
    }
}

/// Queries the primary's WAL position whenever a fence needs one.
async fn poll_position(
    (shared, ownership): (Arc<FencingState>, Ownership),
    origin: Arc<dyn Loading>,
    shutdown: Shutdown,
) {
    let polling = async {
        let mut pause = QUERY_INTERVAL;
        loop {
            if !shared.fences().has_question() {
                shared.position_needed.notified().await;
                continue;
            }
            let started_at = Instant::now();
            shared.pending_since.lock().get_or_insert(started_at);
            let partitions = ownership.partitions();
            let (number, wal_epoch) = {
                let mut current = shared.lock();
                for (partition, tenure) in partitions {
                    current.fences.acts(partition, tenure);
                }
                (current.fences.ask(), current.wal_epoch)
            };
            let response = timeout(POSITION_TIMEOUT, origin.position()).await;
            {
                let mut current = shared.lock();
                if let Ok(Ok((_, position))) = response {
                    if current.wal_epoch == wal_epoch {
                        current.fences.answered(number, position);
                    } else {
                        // The query number refers to fences that were discarded.
                        current.fences.unanswered();
                    }
                    *shared.pending_since.lock() = None;
                    pause = QUERY_INTERVAL;
                } else {
                    // Until a query succeeds, fenced keys are loaded only from the primary.
                    current.fences.unanswered();
                    pause = (pause * 2).min(MAX_BACKOFF);
                }
            }
            sleep_until(started_at + pause).await;
        }
    };
    tokio::select! {
        () = polling => {}
        () = shutdown.begun() => {}
    }
}

async fn monitor_replicas(origin: Arc<dyn Loading>, shutdown: Shutdown) {
    let watching = async {
        loop {
            origin.watch_replicas().await;
        }
    };
    tokio::select! {
        () = watching => {}
        () = shutdown.begun() => {}
    }
}
