//! What callers ask for: the hottest keys, and how many look-ups would be hits with more or less memory.
//!
//! Both are estimates from samples, so that a hit pays next to nothing: `hot` sees one look-up of so many, `ghosts` all
//! look-ups of one key of so many. The cache tells both what happens, and they have one lock.

mod ghosts;
mod hot;

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasherDefault;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use self::ghosts::{Ghosts, Small, Verdict, is_in};
use self::hot::HotKeys;
use super::Cache;
use super::entry::Entry;
use super::found::Found;
use super::request::{Request, Role};
use crate::hash::KeyHash;
use crate::ids::{GroupId, Millis};
use crate::overload::shares::NumberHasher;

/// One look-up of so many is counted, on average.
const COUNTED_ONE_OF: u32 = 32;

/// A shard whose last stride took this long counts every lookup of the next one. At low rates a sample of one in 32 is
/// too small for a hit ratio, and the lock is uncontended: about 32,000 lookups/s per node are counted this way at most.
const SLOW_STRIDE_MS: u64 = 250;

/// How often all counts are halved: what is older than a few minutes hardly counts.
const HALVED_EVERY_MS: u64 = 120_000;

/// After so many halvings nothing is left.
const HALVINGS_MAX: u64 = 40;

/// By how much memory, as a multiple of what there is, [`Estimate::sizes`] goes.
pub const SIZES: [f64; 4] = [0.5, 1.5, 2.0, 4.0];

/// Of how many of the hottest keys [`Cache::hot_shares`] tells the share.
pub const HOTTEST: [usize; 3] = [1, 10, 100];

/// What callers ask of one group, over the last minutes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Estimate {
    /// Look-ups a second.
    pub calls_per_second: f64,
    /// With the memory that there is.
    pub present: AtSize,
    /// With each of [`SIZES`].
    pub sizes: [AtSize; SIZES.len()],
}

/// What look-ups come to with some amount of memory.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct AtSize {
    /// The share of look-ups that wait for no load.
    pub hit_ratio: f64,
    /// Keys that the origin is asked for, for each look-up.
    pub load_ratio: f64,
}

/// A key that is asked for often.
#[derive(Clone, Debug, PartialEq)]
pub struct HotKey {
    /// Its group.
    pub group: GroupId,
    /// The key.
    pub key: Box<[u8]>,
    /// Look-ups a second: hardly ever more than there are.
    pub calls_per_second: f64,
}

/// Says which look-ups of a shard are counted. Their distances are uneven: callers that take turns would else always be
/// met at the same key.
pub(super) struct Stride {
    left: u32,
    state: u32,
    /// When the current stride began; none for the first.
    began: Option<Millis>,
    /// Whether every lookup of this stride is counted. Decided before the stride, so the estimate is unbiased.
    is_exact: bool,
}

/// How one lookup enters the estimates.
#[derive(Clone, Copy)]
pub(super) struct Sampling {
    /// How many lookups it represents in the hit ratio; 0 if it is not counted.
    weight: u32,
    /// Whether it is in the hot key sample.
    is_key_sampled: bool,
}

impl Stride {
    /// That of the shard with this number.
    pub(super) fn new(shard: usize) -> Self {
        let state = u32::try_from(shard).unwrap_or_default() + 1;
        let mut stride = Self {
            left: 0,
            state: state.wrapping_mul(0x9e37_79b9),
            began: None,
            is_exact: false,
        };
        stride.draw();
        stride
    }

    fn draw(&mut self) {
        // Marsaglia's xorshift: any spread will do.
        self.state ^= self.state << 13;
        self.state ^= self.state >> 17;
        self.state ^= self.state << 5;
        self.left = 1 + self.state % (2 * COUNTED_ONE_OF - 1);
    }

    /// Advances by one lookup and returns how it is counted.
    #[inline]
    pub(super) fn advance(&mut self, now: Millis) -> Sampling {
        self.left -= 1;
        if self.left > 0 {
            return Sampling {
                weight: self.is_exact.into(),
                is_key_sampled: false,
            };
        }
        let weight = if self.is_exact { 1 } else { COUNTED_ONE_OF };
        let began = self.began.replace(now);
        self.is_exact = began.is_some_and(|began| now.since(began) >= SLOW_STRIDE_MS);
        self.draw();
        Sampling {
            weight,
            is_key_sampled: true,
        }
    }
}

impl Cache {
    /// What callers ask of each group that they ask at all, and what they would get from more or less memory.
    #[must_use]
    pub fn estimates(&self, now: Millis) -> BTreeMap<GroupId, Estimate> {
        self.inner.demand.estimates(now)
    }

    /// The keys that are asked for most, of one group or of all: at most `max`, the hottest first.
    #[must_use]
    pub fn hottest(&self, now: Millis, group: Option<GroupId>, max: usize) -> Vec<HotKey> {
        self.inner.demand.hottest(now, group, max)
    }

    /// The share of all look-ups that the hottest keys have, for each number of keys in [`HOTTEST`].
    #[must_use]
    pub fn hot_shares(&self, now: Millis) -> [f64; HOTTEST.len()] {
        self.inner.demand.hot_shares(now)
    }
}

/// The samples of a cache.
pub(super) struct Demand {
    /// One key of so many is in the sample of `ghosts`: known without its lock.
    one_of: AtomicU64,
    sample: Mutex<Sample>,
}

struct Sample {
    ghosts: Ghosts,
    /// By id.
    groups: HashMap<u64, OfGroup, BuildHasherDefault<NumberHasher>>,
    /// When the counts were halved last; none before the first look-up.
    halved_at: Option<Millis>,
    /// The time that the counts stand for, until then.
    span_ms: u64,
}

#[derive(Default)]
struct OfGroup {
    calls: f64,
    counts: Counts,
    /// By the small caches, the present size among them.
    small: [Counts; Small::ALL],
    hot: HotKeys,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    hits: f64,
    loads: f64,
}

impl Demand {
    /// That of a cache of so much memory.
    pub(super) fn new(memory_bytes: u64) -> Self {
        let sample = Sample {
            ghosts: Ghosts::new(memory_bytes),
            groups: HashMap::default(),
            halved_at: None,
            span_ms: 0,
        };
        Self {
            one_of: AtomicU64::new(sample.ghosts.one_of()),
            sample: Mutex::new(sample),
        }
    }

    #[inline]
    fn has(&self, hash: KeyHash) -> bool {
        is_in(hash.0, self.one_of.load(Ordering::Relaxed))
    }

    fn change(&self, act: impl FnOnce(&mut Sample)) {
        let mut sample = self.sample.lock();
        act(&mut sample);
        self.one_of.store(sample.ghosts.one_of(), Ordering::Relaxed);
    }

    /// Notes a look-up and what came of it. Nearly always it is in no sample.
    #[inline]
    pub(super) fn asked(&self, request: &Request<'_>, found: &Found, sampling: Sampling) {
        if (sampling.weight > 0 || self.has(request.hash)) && request.role == Role::Owner {
            self.change(|sample| sample.asked(request, found, sampling));
        }
    }

    /// As [`asked`](Self::asked), for a lookup that has found `entry` fresh.
    #[inline(always)]
    pub(super) fn hit(&self, request: &Request<'_>, entry: &Entry, sampling: Sampling) {
        if sampling.weight > 0 || self.has(request.hash) {
            self.asked(request, &Found::Fresh(entry.clone()), sampling);
        }
    }

    /// Notes that an entry is stored.
    #[inline]
    pub(super) fn stored(&self, hash: KeyHash, entry: &Entry) {
        if self.has(hash) {
            self.change(|sample| sample.ghosts.stored(hash, entry));
        }
    }

    /// Notes that a key was used where its owner is.
    #[inline]
    pub(super) fn used(&self, hash: KeyHash) {
        if self.has(hash) {
            self.sample.lock().ghosts.used(hash);
        }
    }

    /// Notes that a key was taken back; if it was only made to expire, from `at` on.
    #[inline]
    pub(super) fn taken_back(&self, hash: KeyHash, at: Option<Millis>) {
        if self.has(hash) {
            self.sample.lock().ghosts.taken_back(hash, at);
        }
    }

    /// The cache has another budget from now on.
    pub(super) fn resize(&self, memory_bytes: u64) {
        self.change(|sample| sample.ghosts.resize(memory_bytes));
    }

    /// Drops some of what has ended from the samples.
    pub(super) fn sweep(&self, now: Millis) {
        self.change(|sample| sample.ghosts.sweep(now));
    }

    /// Forgets everything.
    pub(super) fn clear(&self) {
        self.change(|sample| {
            sample.ghosts.clear();
            sample.groups.clear();
            (sample.halved_at, sample.span_ms) = (None, 0);
        });
    }

    /// What callers ask of each group.
    pub(super) fn estimates(&self, now: Millis) -> BTreeMap<GroupId, Estimate> {
        let mut sample = self.sample.lock();
        let seconds = sample.age(now);
        let groups = sample.groups.iter();
        groups
            .map(|(id, group)| (id_of(*id), group.estimate(seconds)))
            .collect()
    }

    /// The hottest keys, of one group or of all, at most `max`, the hottest first. A key that was counted only once may be
    /// any.
    pub(super) fn hottest(&self, now: Millis, only: Option<GroupId>, max: usize) -> Vec<HotKey> {
        let mut sample = self.sample.lock();
        let seconds = sample.age(now);
        let groups = sample.groups.iter();
        let groups = groups.filter(|(id, _)| only.is_none_or(|only| only == id_of(**id)));
        let counts = groups.flat_map(|(id, group)| group.hot.counts().map(move |hot| (hot, *id)));
        let mut counts: Vec<_> = counts.filter(|((count, _), _)| *count > 1).collect();
        // Look-ups wait for this lock: sorting is for when it is free.
        drop(sample);
        counts.sort_unstable_by(|a, b| b.cmp(a));
        counts.truncate(max);
        let sample = self.sample.lock();
        let named = counts.into_iter().filter_map(|((count, hash), id)| {
            let key = sample.groups.get(&id)?.hot.key(hash)?;
            Some(HotKey {
                group: id_of(id),
                key: key.into(),
                calls_per_second: f64::from(count) * f64::from(COUNTED_ONE_OF) / seconds,
            })
        });
        named.collect()
    }

    /// The share of all look-ups that the hottest keys have: one, ten and so on, by [`HOTTEST`].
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
            share(f64::from(sum) * f64::from(COUNTED_ONE_OF), calls)
        })
    }
}

/// The group with this number.
fn id_of(number: u64) -> GroupId {
    GroupId(u32::try_from(number).expect("it was made of an id"))
}

/// `part` of `all`, between 0 and 1; 0 of nothing.
fn share(part: f64, all: f64) -> f64 {
    if all > 0.0 {
        (part / all).clamp(0.0, 1.0)
    } else {
        0.0
    }
}

impl Sample {
    fn asked(&mut self, request: &Request<'_>, found: &Found, sampling: Sampling) {
        let _seconds = self.age(request.now);
        let group = self.groups.entry(request.group.0.into()).or_default();
        if sampling.weight > 0 {
            let (is_hit, loads) = match found {
                Found::Fresh(_) => (true, false),
                Found::Stale { refresh, .. } => (true, refresh.is_some()),
                Found::Lead { .. } => (false, true),
                Found::Wait { .. } | Found::Refused { .. } => (false, false),
            };
            group.calls += f64::from(sampling.weight);
            group.counts.note(is_hit, loads, sampling.weight.into());
        }
        if sampling.is_key_sampled {
            group.hot.note(request.hash, request.key);
        }
        let weight = self.ghosts.one_of() as f64;
        for (counts, verdict) in group.small.iter_mut().zip(self.ghosts.ask(request, found)) {
            let is_hit = matches!(verdict, Verdict::Hit | Verdict::Refresh);
            let loads = matches!(verdict, Verdict::Load | Verdict::Refresh);
            counts.note(is_hit, loads, weight);
        }
    }

    /// Halves the counts as often as it is time to. Returns the seconds that they stand for.
    fn age(&mut self, now: Millis) -> f64 {
        let halved_at = self.halved_at.get_or_insert(now);
        if now.since(*halved_at) >= HALVED_EVERY_MS {
            let halvings = (now.since(*halved_at) / HALVED_EVERY_MS).min(HALVINGS_MAX);
            *halved_at = now;
            for _ in 0..halvings {
                self.span_ms = (self.span_ms + HALVED_EVERY_MS) / 2;
            }
            self.groups.retain(|_, group| {
                (0..halvings).for_each(|_| group.halve());
                group.calls >= 1.0
            });
        }
        let span_ms = self.span_ms + now.since(self.halved_at.unwrap_or(now));
        // Right after the start a moment must not pass for a storm.
        span_ms.max(1_000) as f64 / 1_000.0
    }
}

impl Counts {
    fn note(&mut self, is_hit: bool, loads: bool, weight: f64) {
        self.hits += if is_hit { weight } else { 0.0 };
        self.loads += if loads { weight } else { 0.0 };
    }

    fn halve(&mut self) {
        self.hits /= 2.0;
        self.loads /= 2.0;
    }
}

impl OfGroup {
    fn halve(&mut self) {
        self.calls /= 2.0;
        self.counts.halve();
        self.small.iter_mut().for_each(Counts::halve);
        self.hot.halve();
    }

    /// What is known of the real cache, and the difference that the small ones make: what a sample has too much or too
    /// little of, the present size has as well (the adjustment of SHARDS).
    fn estimate(&self, seconds: f64) -> Estimate {
        let outcome = |small: &Counts| {
            let present = &self.small[Small::PRESENT];
            AtSize {
                hit_ratio: share(self.counts.hits + small.hits - present.hits, self.calls),
                load_ratio: share(self.counts.loads + small.loads - present.loads, self.calls),
            }
        };
        Estimate {
            calls_per_second: self.calls / seconds,
            present: outcome(&self.small[Small::PRESENT]),
            sizes: Small::OTHERS.map(|place| outcome(&self.small[place])),
        }
    }
}
