//! The node's lease streams: which keys each frontend may hold in its near cache, and their recalls.
//!
//! [`gcache_core::near_cache`] has the rules. Reads track keys. A key is recalled before its delete is acknowledged, and the
//! keys that a new view affects before it is reported as applied.

mod service;
mod stream;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use metrics::Counter;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::task::yield_now;

use self::service::Slot;
pub(super) use self::service::{LeaseService, PipelineLease};
pub(super) use self::stream::LeaseStream;
use super::control_state::ControlState;
use super::state::LocalId;
use super::state::change_tracker::ChangeTracker;
use super::state::lease::SharedLease;
use gcache_core::changes::KeyScope;
use gcache_core::near_cache::{Covered, MAX_TERM_MS, Recall, Revocation, Tracker, Validity};
use gcache_core::topology::model::follow::Consistency;
use gcache_core::topology::view::View;
use gcache_rpc::near_cache::{LeaseId, MAX_HOT_KEYS};
use gcache_runtime::clock::Clock;
use gcache_runtime::metrics::Registry;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, GroupId, Millis, Partition, as_millis};

/// Maximum keys recorded as hot. Keys deleted by clients are never consumed, so the set is cleared at this limit.
const MAX_REPORTED_KEYS: usize = 8 * MAX_HOT_KEYS;

/// Tracker lookups after which a batch recall yields: about a millisecond of work.
const LOOKUPS_PER_YIELD: usize = 4_096;

/// The value of `TrackersState::clean_epoch` while a reset is in progress.
const RESETTING: u64 = u64::MAX;

/// How long per-group limits are cached. Computing them can scan all partitions, and stale limits are only stricter.
const REUSE_MS: u64 = 25;

/// The limits of a node's lease streams.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    /// `hot.max_age`. Unless it is 0, it limits the leases and enables them for all groups that are not strict.
    pub(super) max_age: Duration,
    /// The memory for the tracked keys of all streams.
    pub(super) tracking_bytes: u64,
}

/// All lease streams of this node. Clones share them.
#[derive(Clone)]
pub(super) struct Trackers(Arc<TrackersState>);

struct TrackersState {
    max_age_ms: u64,
    max_keys: usize,
    clock: Clock,
    streams: RwLock<Streams>,
    /// The length of `Streams::all`.
    stream_count: AtomicUsize,
    /// The epoch of the view under which all keys in near caches were lent, or [`RESETTING`].
    clean_epoch: AtomicU64,
    /// The pipelines that have no lease stream yet.
    offers: Mutex<HashMap<LeaseId, Arc<Slot>>>,
    /// Recalled keys that a frontend has reported as hot.
    hot_keys: Mutex<HashSet<KeyHash>>,
    confirmed: Counter,
    timed_out: Counter,
    resets: Counter,
}

struct Streams {
    /// The epoch of the last reset, at which a new stream starts.
    epoch: Epoch,
    /// Open streams, and closed streams whose last lease may not have expired.
    all: Vec<Arc<LeaseStream>>,
}

/// The revocations that an invalidation must [wait for](Trackers::wait) before it is acknowledged.
#[derive(Default)]
#[must_use]
pub(super) struct Revocations(Vec<PendingRevocation>);

struct PendingRevocation {
    stream: Arc<LeaseStream>,
    revocation: Revocation,
    keys: u64,
}

impl PendingRevocation {
    /// Recalls keys from one stream. Calls `on_wait` with the index of each key that must wait.
    fn recall(
        stream: &Arc<LeaseStream>,
        hashes: &[KeyHash],
        now: Millis,
        mut on_wait: impl FnMut(usize),
    ) -> Option<Self> {
        let mut keys = 0;
        let revocation = stream.recall(hashes, now, |index| {
            keys += 1;
            on_wait(index);
        })?;
        Some(Self {
            stream: Arc::clone(stream),
            revocation,
            keys,
        })
    }
}

impl Revocations {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Trackers {
    /// Creates the empty state for a view with `epoch`.
    pub(super) fn new(settings: Settings, epoch: Epoch, clock: Clock, registry: &Registry) -> Self {
        let recalled =
            |outcome| registry.counter("gcache_node_recalled_keys_total", &[("outcome", outcome)]);
        let bytes = usize::try_from(settings.tracking_bytes).unwrap_or(usize::MAX);
        let shared = Arc::new(TrackersState {
            max_age_ms: as_millis(settings.max_age),
            max_keys: bytes / Tracker::BYTES_PER_KEY,
            clock,
            streams: RwLock::new(Streams {
                epoch,
                all: Vec::new(),
            }),
            stream_count: AtomicUsize::new(0),
            clean_epoch: AtomicU64::new(epoch.0),
            offers: Mutex::default(),
            hot_keys: Mutex::default(),
            confirmed: recalled("returned"),
            timed_out: recalled("over"),
            resets: registry.counter("gcache_node_near_cache_resets_total", &[]),
        });
        let stream_gauge = registry.gauge("gcache_node_lease_streams", &[]);
        let key_gauge = registry.gauge("gcache_node_tracked_keys", &[]);
        let weak = Arc::downgrade(&shared);
        registry.on_scrape(move || {
            let Some(trackers) = weak.upgrade().map(Self) else {
                return false;
            };
            stream_gauge.set(trackers.0.stream_count.load(Ordering::Relaxed) as f64);
            key_gauge.set(trackers.tracked_keys() as f64);
            true
        });
        Self(shared)
    }

    /// The epoch of the view under which keys are lent.
    pub(super) fn epoch(&self) -> Epoch {
        self.0.streams.read().epoch
    }

    /// The number of keys that count against the budget.
    pub(super) fn tracked_keys(&self) -> usize {
        let streams = self.0.streams.read();
        streams.all.iter().map(|stream| stream.tracked_keys()).sum()
    }

    /// Whether `view` enables the near cache for `group`.
    pub(super) fn is_enabled_for(&self, view: &View, group: GroupId) -> bool {
        if self.0.max_age_ms == 0 {
            return view
                .cache_group(group)
                .is_some_and(|group| group.definition.near_cache);
        }
        view.following(group)
            .is_none_or(|following| following.follow.consistency != Consistency::Strict)
    }

    /// Whether a frontend may hold a value of `group` that was removed from the cache before this call.
    ///
    /// Another view may have enabled the near cache, so `view` is conclusive only if its epoch is `clean_epoch`.
    pub(super) fn may_be_held(&self, view: &View, group: GroupId) -> bool {
        self.0.stream_count.load(Ordering::SeqCst) > 0
            && (self.0.clean_epoch.load(Ordering::SeqCst) != view.epoch().0
                || self.is_enabled_for(view, group))
    }

    /// Each stream's share of the budget.
    pub(super) fn max_keys_per_stream(&self) -> usize {
        self.0.max_keys / self.0.stream_count.load(Ordering::Relaxed).max(1)
    }

    /// Adds a stream. Pass it to [`remove`](Self::remove) when it has ended.
    pub(super) fn open(&self) -> Arc<LeaseStream> {
        let mut streams = self.0.streams.write();
        let stream = Arc::new(LeaseStream::new(
            streams.epoch,
            self.0.clock,
            self.0.resets.clone(),
        ));
        streams.all.push(Arc::clone(&stream));
        self.0
            .stream_count
            .store(streams.all.len(), Ordering::SeqCst);
        stream
    }

    /// Closes a stream, and removes it once its frontend can no longer serve its keys. If cancelled, the stream is
    /// never removed.
    pub(super) async fn remove(&self, stream: &Arc<LeaseStream>) {
        if let Some(revocation) = stream.close() {
            stream.wait(revocation).await;
        }
        let mut streams = self.0.streams.write();
        streams.all.retain(|other| !Arc::ptr_eq(other, stream));
        self.0
            .stream_count
            .store(streams.all.len(), Ordering::SeqCst);
    }

    /// Recalls some keys of each stream that exceeds its share of the budget. Returns whether any stream still exceeds
    /// it.
    pub(super) fn shrink(&self) -> bool {
        let streams = self.0.streams.read();
        let max_keys = self.max_keys_per_stream();
        streams
            .all
            .iter()
            .filter(|stream| stream.shrink(max_keys))
            .count()
            > 0
    }

    /// Recalls a key whose value has been dropped. Allocates nothing if there is nothing to wait for.
    pub(super) fn recall(&self, hash: KeyHash) -> Revocations {
        let streams = self.0.streams.read();
        let now = self.0.clock.now();
        let recall = |stream| PendingRevocation::recall(stream, &[hash], now, |_| ());
        Revocations(streams.all.iter().filter_map(recall).collect())
    }

    /// Recalls keys whose values have been dropped, and yields between streams if there are many. Calls `on_wait` with
    /// the index of each key that must wait, once for each stream and under its lock. If it is cancelled, some
    /// frontends keep the keys, so their invalidation must be repeated.
    pub(super) async fn recall_batch(
        &self,
        hashes: &[KeyHash],
        mut on_wait: impl FnMut(usize),
    ) -> Revocations {
        // A stream that opens later cannot receive a value that is already removed.
        let streams = self.0.streams.read().all.clone();
        let (mut pending, mut lookups) = (Vec::new(), 0);
        for stream in &streams {
            if lookups >= LOOKUPS_PER_YIELD {
                lookups = 0;
                yield_now().await;
            }
            let now = self.0.clock.now();
            pending.extend(PendingRevocation::recall(stream, hashes, now, &mut on_wait));
            lookups += hashes.len();
        }
        Revocations(pending)
    }

    /// Announces a position on `stream`, and on the streams of its frontend's other workers, whose entries it reads too.
    pub(super) fn announce(&self, stream: &LeaseStream, group: GroupId, covered: Covered) {
        if stream.announce(group, covered) {
            let streams = self.0.streams.read();
            for other in streams.all.iter().filter(|it| it.has_same_frontend(stream)) {
                other.announce(group, covered);
            }
        }
    }

    /// Issues a view's recall, and lends under that view from now on. Resolves when no frontend can serve a recalled
    /// value. Calls must not overlap.
    pub(super) async fn apply_view(&self, epoch: Epoch, recall: &Recall) {
        self.0.clean_epoch.store(RESETTING, Ordering::SeqCst);
        let streams = {
            let mut streams = self.0.streams.write();
            streams.epoch = epoch;
            streams.all.clone()
        };
        let pending = streams.into_iter().filter_map(|stream| {
            let revocation = stream.apply_view(epoch, recall)?;
            Some(PendingRevocation {
                stream,
                revocation,
                keys: 1,
            })
        });
        let revocations = Revocations(pending.collect());
        self.wait(revocations).await;
        self.0.clean_epoch.store(epoch.0, Ordering::SeqCst);
    }

    /// Waits until each frontend has confirmed or its lease has ended, which takes one term at most. Cancel-safe.
    pub(super) async fn wait(&self, revocations: Revocations) {
        for pending in revocations.0 {
            let is_confirmed = pending.stream.wait(pending.revocation).await;
            let counter = if is_confirmed {
                &self.0.confirmed
            } else {
                &self.0.timed_out
            };
            counter.increment(pending.keys);
        }
    }

    /// The number of streams whose frontend may serve this key now.
    pub(super) fn count(&self, hash: KeyHash) -> usize {
        let streams = self.0.streams.read();
        streams
            .all
            .iter()
            .filter(|stream| stream.may_serve(hash))
            .count()
    }

    /// Records recalled keys that a frontend reports as hot. Call this before applying their confirmation.
    pub(super) fn report_hot(&self, hashes: impl Iterator<Item = KeyHash>) {
        let mut hot_keys = self.0.hot_keys.lock();
        if hot_keys.len() + MAX_HOT_KEYS > MAX_REPORTED_KEYS {
            hot_keys.clear();
        }
        hot_keys.extend(hashes.take(MAX_HOT_KEYS));
    }

    /// Whether the key has been reported as hot since the last call.
    pub(super) fn take_hot(&self, hash: KeyHash) -> bool {
        self.0.hot_keys.lock().remove(&hash)
    }
}

/// The source of [`Validity`] for all streams of a node. Computes the limits on a lease from the node's view, its own
/// lease and the coverage of followed groups.
pub(crate) struct ValiditySource {
    trackers: Trackers,
    me: LocalId,
    views: watch::Receiver<Arc<View>>,
    node_lease: SharedLease,
    changes: ChangeTracker,
    last: Mutex<GroupLimits>,
}

#[derive(Default)]
struct GroupLimits {
    epoch: Epoch,
    reusable_until: Millis,
    groups: Vec<(GroupId, Millis)>,
}

impl ValiditySource {
    pub(crate) fn new(
        trackers: Trackers,
        control_state: &ControlState,
        changes: ChangeTracker,
    ) -> Self {
        Self {
            trackers,
            me: control_state.me.clone(),
            views: control_state.view.clone(),
            node_lease: control_state.node_lease.clone(),
            changes,
            last: Mutex::default(),
        }
    }

    /// Returns the current limits. Call this before locking the stream.
    pub(crate) fn current(&self) -> Validity {
        let view = Arc::clone(&self.views.borrow());
        let max_age_ms = self.trackers.0.max_age_ms;
        Validity {
            epoch: view.epoch(),
            lease: self.node_lease.state(),
            max_term_ms: if max_age_ms == 0 {
                MAX_TERM_MS
            } else {
                max_age_ms
            },
            groups: self.group_limits(&view),
        }
    }

    fn group_limits(&self, view: &View) -> Vec<(GroupId, Millis)> {
        let now = self.trackers.0.clock.now();
        let mut last = self.last.lock();
        if last.epoch != view.epoch() || now >= last.reusable_until {
            let lent = view
                .cache_groups()
                .filter(|group| self.trackers.is_enabled_for(view, group.id));
            let groups = lent.filter_map(|group| Some((group.id, self.limit(view, group.id)?)));
            *last = GroupLimits {
                epoch: view.epoch(),
                reusable_until: now.plus(REUSE_MS),
                groups: groups.collect(),
            };
        }
        last.groups.clone()
    }

    /// The time until which all local keys of a followed group are within `max_staleness`. `None` for other groups.
    fn limit(&self, view: &View, group: GroupId) -> Option<Millis> {
        let scope = KeyScope::of(view, group, Partition(0))?;
        let me = self.me.get();
        let partitions = view.routes().map(|route| route.partition);
        let owned = partitions.filter(|partition| view.is_owner(me, *partition));
        let until = self.changes.coverage().all_current_until(&scope, owned);
        Some(until.unwrap_or(Millis(0)))
    }
}
