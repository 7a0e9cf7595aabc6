//! Workload estimates: the hottest keys, and the hit ratio at other cache sizes.
//!
//! Both use sampling to keep hits cheap: `hot` samples a fraction of all lookups, and `mini_caches` simulates every
//! lookup of a fraction of the keys. The two samples share one lock.

mod hot;
mod mini_caches;

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasherDefault;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use self::hot::HotKeys;
use self::mini_caches::{MiniCache, MiniCaches, Outcome, is_sampled};
use super::entry::Entry;
use super::request::{Request, Role};
use super::{Cache, LookupResult};
use gcache_types::entry_key::EntryKind;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{GroupId, Millis};
use gcache_types::overload::permits::NumberHasher;

/// Mean number of lookups per sample.
const MEAN_STRIDE: u32 = 32;

/// If a stride (the lookups between two samples) takes this long, the shard counts every lookup of the next stride. At
/// low rates, 1-in-32 sampling is too noisy for a hit ratio, and the lock is uncontended. At most about 32,000
/// lookups/s per node are counted this way.
const SLOW_STRIDE_MS: u64 = 250;

/// Half-life of all counts, so that estimates reflect the last few minutes.
const HALF_LIFE_MS: u64 = 120_000;

/// Enough halvings to reduce any count to zero.
const HALVINGS_MAX: u64 = 40;

/// The cache sizes of [`Estimate::sizes`], as multiples of the current budget.
pub const SIZES: [f64; 4] = [0.5, 1.5, 2.0, 4.0];

/// The top-N key counts that [`Cache::hot_shares`] reports.
pub const HOTTEST: [usize; 3] = [1, 10, 100];

/// Estimates for one group's workload over the last few minutes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Estimate {
    /// Lookups per second.
    pub calls_per_second: f64,
    /// The ratios at the current cache size.
    pub present: SizeRatios,
    /// The ratios at each of [`SIZES`].
    pub sizes: [SizeRatios; SIZES.len()],
}

/// Estimated ratios at one cache size.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct SizeRatios {
    /// The fraction of lookups that do not wait for a load. Lookups of a statement's versions do not count.
    pub hit_ratio: f64,
    /// Origin loads per lookup.
    pub load_ratio: f64,
}

/// A frequently requested key.
#[derive(Clone, Debug, PartialEq)]
pub struct HotKey {
    /// The key's group.
    pub group: GroupId,
    /// The key.
    pub key: Box<[u8]>,
    /// Lookups per second. Rarely an overestimate.
    pub calls_per_second: f64,
}

/// Selects which of a shard's lookups are sampled. The interval is random, to avoid aliasing with cyclic access
/// patterns.
pub(super) struct Stride {
    remaining: u32,
    state: u32,
    /// The start time of the current stride; `None` for the first stride.
    started_at: Option<Millis>,
    /// Whether every lookup of this stride is counted. Decided before the stride, so the estimate is unbiased.
    is_exact: bool,
}

/// The sampling decision for one lookup.
#[derive(Clone, Copy)]
pub(super) struct Sampling {
    /// The lookup's weight in the hit ratio; 0 if it is not counted.
    weight: u32,
    /// Whether the lookup is in the hot key sample.
    is_key_sampled: bool,
}

impl Stride {
    /// Creates a sampler seeded with the shard number.
    pub(super) fn new(shard: usize) -> Self {
        let state = u32::try_from(shard).unwrap_or_default() + 1;
        let mut stride = Self {
            remaining: 0,
            state: state.wrapping_mul(0x9e37_79b9),
            started_at: None,
            is_exact: false,
        };
        stride.choose_interval();
        stride
    }

    fn choose_interval(&mut self) {
        // Marsaglia's xorshift; statistical quality is not important here.
        self.state ^= self.state << 13;
        self.state ^= self.state >> 17;
        self.state ^= self.state << 5;
        self.remaining = 1 + self.state % (2 * MEAN_STRIDE - 1);
    }

    /// Advances by one lookup and returns how it is counted.
    #[inline]
    pub(super) fn advance(&mut self, now: Millis) -> Sampling {
        self.remaining -= 1;
        if self.remaining > 0 {
            return Sampling {
                weight: self.is_exact.into(),
                is_key_sampled: false,
            };
        }
        let weight = if self.is_exact { 1 } else { MEAN_STRIDE };
        let started_at = self.started_at.replace(now);
        self.is_exact =
            started_at.is_some_and(|started_at| now.since(started_at) >= SLOW_STRIDE_MS);
        self.choose_interval();
        Sampling {
            weight,
            is_key_sampled: true,
        }
    }
}

impl Cache {
    /// Returns each active group's request rate and estimated ratios at other cache sizes.
    #[must_use]
    pub fn estimates(&self, now: Millis) -> BTreeMap<GroupId, Estimate> {
        self.inner.demand.estimates(now)
    }

    /// Returns up to `max` of the hottest keys of one group or all groups, hottest first.
    #[must_use]
    pub fn hottest(&self, now: Millis, group: Option<GroupId>, max: usize) -> Vec<HotKey> {
        self.inner.demand.hottest(now, group, max)
    }

    /// Returns the fraction of lookups that go to the top N keys, for each N in [`HOTTEST`].
    #[must_use]
    pub fn hot_shares(&self, now: Millis) -> [f64; HOTTEST.len()] {
        self.inner.demand.hot_shares(now)
    }
}

/// The workload samples of a cache.
pub(super) struct Demand {
    /// A copy of the key sampling interval, readable without the lock.
    sample_interval: AtomicU64,
    sample: Mutex<Sample>,
}

struct Sample {
    ghosts: MiniCaches,
    /// Keyed by group ID.
    groups: HashMap<u64, GroupSample, BuildHasherDefault<NumberHasher>>,
    /// When the counts were last halved; `None` before the first lookup.
    halved_at: Option<Millis>,
    /// The decayed duration that the counts covered at `halved_at`.
    span_ms: u64,
}

#[derive(Default)]
struct GroupSample {
    calls: f64,
    /// The calls other than those for a statement's versions, which are neither hits nor loads.
    reads: f64,
    counts: Counts,
    /// Counts per simulated size, including the current one.
    mini: [Counts; MiniCache::COUNT],
    hot: HotKeys,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    hits: f64,
    loads: f64,
}

impl Demand {
    pub(super) fn new(memory_bytes: u64) -> Self {
        let sample = Sample {
            ghosts: MiniCaches::new(memory_bytes),
            groups: HashMap::default(),
            halved_at: None,
            span_ms: 0,
        };
        Self {
            sample_interval: AtomicU64::new(sample.ghosts.sample_interval()),
            sample: Mutex::new(sample),
        }
    }

    #[inline]
    fn is_key_in_sample(&self, hash: KeyHash) -> bool {
        is_sampled(hash.0, self.sample_interval.load(Ordering::Relaxed))
    }

    fn update(&self, apply: impl FnOnce(&mut Sample)) {
        let mut sample = self.sample.lock();
        apply(&mut sample);
        self.sample_interval
            .store(sample.ghosts.sample_interval(), Ordering::Relaxed);
    }

    /// Records a lookup and its result if it is sampled, which is rare.
    #[inline]
    pub(super) fn record_lookup(
        &self,
        request: &Request<'_>,
        kind: EntryKind,
        found: &LookupResult,
        sampling: Sampling,
    ) {
        if (sampling.weight > 0 || self.is_key_in_sample(request.hash))
            && request.role == Role::Owner
        {
            self.update(|sample| sample.record_lookup(request, kind, found, sampling));
        }
    }

    /// As [`record_lookup`](Self::record_lookup), for a fresh hit on `entry`.
    #[inline(always)]
    pub(super) fn record_hit(
        &self,
        request: &Request<'_>,
        kind: EntryKind,
        entry: &Entry,
        sampling: Sampling,
    ) {
        if sampling.weight > 0 || self.is_key_in_sample(request.hash) {
            self.record_lookup(request, kind, &LookupResult::Fresh(entry.clone()), sampling);
        }
    }

    /// Records that an entry was stored.
    #[inline]
    pub(super) fn record_insert(&self, hash: KeyHash, entry: &Entry) {
        if self.is_key_in_sample(hash) {
            self.update(|sample| sample.ghosts.record_insert(hash, entry));
        }
    }

    /// Records an access reported by the key's owner.
    #[inline]
    pub(super) fn record_access(&self, hash: KeyHash) {
        if self.is_key_in_sample(hash) {
            self.sample.lock().ghosts.record_access(hash);
        }
    }

    /// Records an invalidation. `at` is the time of an expire, or `None` for a delete.
    #[inline]
    pub(super) fn record_invalidation(&self, hash: KeyHash, at: Option<Millis>) {
        if self.is_key_in_sample(hash) {
            self.sample.lock().ghosts.record_invalidation(hash, at);
        }
    }

    /// Applies a change of the cache's budget.
    pub(super) fn resize(&self, memory_bytes: u64) {
        self.update(|sample| sample.ghosts.resize(memory_bytes));
    }

    /// Removes some expired entries from the samples.
    pub(super) fn sweep(&self, now: Millis) {
        self.update(|sample| sample.ghosts.sweep(now));
    }

    /// Discards all samples.
    pub(super) fn clear(&self) {
        self.update(|sample| {
            sample.ghosts.clear();
            sample.groups.clear();
            (sample.halved_at, sample.span_ms) = (None, 0);
        });
    }

    /// See [`Cache::estimates`].
    pub(super) fn estimates(&self, now: Millis) -> BTreeMap<GroupId, Estimate> {
        let mut sample = self.sample.lock();
        let seconds = sample.age(now);
        let groups = sample.groups.iter();
        groups
            .map(|(id, group)| (group_id(*id), group.estimate(seconds)))
            .collect()
    }

    /// See [`Cache::hottest`]. Keys sampled only once are omitted as noise.
    pub(super) fn hottest(
        &self,
        now: Millis,
        group_filter: Option<GroupId>,
        max: usize,
    ) -> Vec<HotKey> {
        let mut sample = self.sample.lock();
        let seconds = sample.age(now);
        let groups = sample.groups.iter();
        let groups =
            groups.filter(|(id, _)| group_filter.is_none_or(|selected| selected == group_id(**id)));
        let counts = groups.flat_map(|(id, group)| group.hot.counts().map(move |hot| (hot, *id)));
        let mut counts: Vec<_> = counts.filter(|((count, _), _)| *count > 1).collect();
        // Lookups take this lock, so sort outside it.
        drop(sample);
        counts.sort_unstable_by(|a, b| b.cmp(a));
        counts.truncate(max);
        let sample = self.sample.lock();
        let hot_keys = counts.into_iter().filter_map(|((count, hash), id)| {
            let key = sample.groups.get(&id)?.hot.key(hash)?;
            Some(HotKey {
                group: group_id(id),
                key: key.into(),
                calls_per_second: f64::from(count) * f64::from(MEAN_STRIDE) / seconds,
            })
        });
        hot_keys.collect()
    }

    /// See [`Cache::hot_shares`].
    pub(super) fn hot_shares(&self, now: Millis) -> [f64; HOTTEST.len()] {
        let mut sample = self.sample.lock();
        sample.age(now);
        let calls: f64 = sample.groups.values().map(|group| group.calls).sum();
        let groups = sample.groups.values();
        let mut counts: Vec<u32> = groups
            .flat_map(|group| group.hot.counts().map(|(count, _)| count))
            .collect();
        drop(sample);
        counts.sort_unstable_by(|a, b| b.cmp(a));
        HOTTEST.map(|top| {
            let sum: u32 = counts.iter().take(top).sum();
            share(f64::from(sum) * f64::from(MEAN_STRIDE), calls)
        })
    }
}

fn group_id(number: u64) -> GroupId {
    GroupId(u32::try_from(number).expect("the number was converted from a group ID"))
}

/// Returns `part / total`, clamped to 0..=1, or 0 if `total` is 0.
fn share(part: f64, total: f64) -> f64 {
    if total > 0.0 {
        (part / total).clamp(0.0, 1.0)
    } else {
        0.0
    }
}

impl Sample {
    fn record_lookup(
        &mut self,
        request: &Request<'_>,
        kind: EntryKind,
        found: &LookupResult,
        sampling: Sampling,
    ) {
        let _seconds = self.age(request.now);
        let group = self.groups.entry(request.group.0.into()).or_default();
        let is_read = kind != EntryKind::Version;
        group.calls += f64::from(sampling.weight);
        if sampling.weight > 0 && is_read {
            let (is_hit, loads) = match found {
                LookupResult::Fresh(_) => (true, false),
                LookupResult::Stale { refresh, .. } => (true, refresh.is_some()),
                LookupResult::Lead { .. } => (false, true),
                LookupResult::Wait { .. } | LookupResult::Refused { .. } => (false, false),
            };
            group.reads += f64::from(sampling.weight);
            group.counts.record(is_hit, loads, sampling.weight.into());
        }
        if sampling.is_key_sampled {
            group.hot.record(request.hash, request.key);
        }
        let weight = self.ghosts.sample_interval() as f64;
        for (counts, outcome) in group
            .mini
            .iter_mut()
            .zip(self.ghosts.simulate_lookup(request, found))
        {
            let is_hit = matches!(outcome, Outcome::Hit | Outcome::Refresh);
            let loads = matches!(outcome, Outcome::Load | Outcome::Refresh);
            counts.record(is_read && is_hit, is_read && loads, weight);
        }
    }

    /// Applies any pending halvings. Returns the duration that the counts cover, in seconds.
    fn age(&mut self, now: Millis) -> f64 {
        let halved_at = self.halved_at.get_or_insert(now);
        if now.since(*halved_at) >= HALF_LIFE_MS {
            let halvings = (now.since(*halved_at) / HALF_LIFE_MS).min(HALVINGS_MAX);
            *halved_at = now;
            for _ in 0..halvings {
                self.span_ms = (self.span_ms + HALF_LIFE_MS) / 2;
            }
            self.groups.retain(|_, group| {
                (0..halvings).for_each(|_| group.halve());
                group.calls >= 1.0
            });
        }
        let span_ms = self.span_ms + now.since(self.halved_at.unwrap_or(now));
        // Use at least one second, so that rates are not inflated right after startup.
        span_ms.max(1_000) as f64 / 1_000.0
    }
}

impl Counts {
    fn record(&mut self, is_hit: bool, loads: bool, weight: f64) {
        self.hits += if is_hit { weight } else { 0.0 };
        self.loads += if loads { weight } else { 0.0 };
    }

    fn halve(&mut self) {
        self.hits /= 2.0;
        self.loads /= 2.0;
    }
}

impl GroupSample {
    fn halve(&mut self) {
        self.calls /= 2.0;
        self.reads /= 2.0;
        self.counts.halve();
        self.mini.iter_mut().for_each(Counts::halve);
        self.hot.halve();
    }

    /// Adds the simulated difference between sizes to the real cache's counts. Sampling bias affects all simulated
    /// sizes, so it cancels out (the SHARDS adjustment).
    fn estimate(&self, seconds: f64) -> Estimate {
        let at_size = |mini: &Counts| {
            let current = &self.mini[MiniCache::CURRENT];
            SizeRatios {
                hit_ratio: share(self.counts.hits + mini.hits - current.hits, self.reads),
                load_ratio: share(self.counts.loads + mini.loads - current.loads, self.calls),
            }
        };
        Estimate {
            calls_per_second: self.calls / seconds,
            present: at_size(&self.mini[MiniCache::CURRENT]),
            sizes: MiniCache::OTHERS.map(|index| at_size(&self.mini[index])),
        }
    }
}
