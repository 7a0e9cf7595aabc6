//! Estimates the hit ratio at other cache sizes with miniature caches that store no values.
//!
//! Keys are sampled by hash, so every lookup of a sampled key is seen (SHARDS: Waldspurger, Park, Garthwaite and Ahmad,
//! FAST 2015). Each size has a miniature cache with a scaled budget and the real cache's charges, lifetimes and
//! eviction policy (miniature simulation: Waldspurger, Saemundsson, Ahmad and Park, USENIX ATC 2017).

use std::cell::Cell;
use std::sync::Arc;

use crate::cache::LookupResult;
use crate::cache::budget::charge;
use crate::cache::entries::{Cursor, Entries, HitRates, Insertion, SlotValue};
use crate::cache::entry::Entry;
use crate::cache::request::Request;
use crate::topology::view::Stamps;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Generation, Millis, Tenure};

/// Maximum keys in the largest miniature cache, at about 100 bytes each. The others together hold slightly more.
const MAX_KEYS: usize = 8_192;

/// Bytes of real cache per sampled key. Keeps the miniature caches below 4% of the budget.
const MEMORY_PER_KEY: u64 = 6_144;

/// At most one in this many keys is sampled. Must be a power of two.
const MIN_SAMPLE_INTERVAL: u64 = 32;

/// Entries larger than 1/N of the smallest miniature cache are excluded from all of them, because they would evict
/// everything else. They do not affect the difference between sizes.
const LARGE_ENTRY_DIVISOR: u64 = 8;

/// Lifetime of the placeholder for a load in progress.
const LOADING_MS: u32 = 2_000;

/// The result of a simulated lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Hit,
    /// A stale hit that begins a refresh.
    Refresh,
    /// A miss that loads.
    Load,
    /// A miss that joins a load, or a key that is not in the sample.
    None,
}

/// An entry without its value.
#[derive(Clone)]
struct Ghost {
    hash: KeyHash,
    /// 0 during the first load.
    bytes: u32,
    /// Whether the entry uses LRU eviction.
    is_lru: bool,
    generation: Generation,
    tenure: Tenure,
    filled_at: Millis,
    fresh_ms: Cell<u32>,
    stale_ms: u32,
    /// Total lifetime, including stale windows.
    lifetime_ms: u32,
}

impl SlotValue for Ghost {
    fn bytes(&self) -> usize {
        self.bytes as usize
    }
}

impl Ghost {
    fn from_entry(hash: KeyHash, entry: &Entry) -> Self {
        let parts = entry.parts();
        let saturate = |bytes| u32::try_from(bytes).unwrap_or(u32::MAX);
        Self {
            hash,
            bytes: saturate(charge(entry)),
            is_lru: entry.is_lru(),
            generation: parts.generation,
            tenure: parts.tenure,
            filled_at: parts.filled_at,
            fresh_ms: Cell::new(parts.fresh_ms),
            stale_ms: parts.stale_ms,
            lifetime_ms: saturate(entry.expires_at().since(parts.filled_at)),
        }
    }

    fn loading(request: &Request<'_>) -> Self {
        Self {
            hash: request.hash,
            bytes: 0,
            is_lru: false,
            generation: request.stamps.generation,
            tenure: request.stamps.tenure,
            filled_at: request.now,
            fresh_ms: Cell::new(LOADING_MS),
            stale_ms: 0,
            lifetime_ms: LOADING_MS,
        }
    }

    /// Returns the entry as if `request` had just reloaded it.
    fn reloaded(self, request: &Request<'_>) -> Self {
        Self {
            generation: request.stamps.generation,
            tenure: request.stamps.tenure,
            filled_at: request.now,
            ..self
        }
    }

    fn is_loading(&self) -> bool {
        self.bytes == 0
    }

    fn is_valid(&self, stamps: &Stamps) -> bool {
        self.generation == stamps.generation && stamps.accept_tenure(self.tenure)
    }

    fn expires_at(&self) -> Millis {
        self.filled_at.plus(self.lifetime_ms.into())
    }

    /// Returns the lookup result, or `None` if the entry is invalid or expired.
    fn outcome(&self, request: &Request<'_>) -> Option<Outcome> {
        let age = request.now.since(self.filled_at);
        let (fresh, stale) = (u64::from(self.fresh_ms.get()), u64::from(self.stale_ms));
        if !self.is_valid(&request.stamps) || age >= fresh + stale {
            return None;
        }
        Some(match age < fresh {
            true if self.is_loading() => Outcome::None,
            true => Outcome::Hit,
            false => Outcome::Refresh,
        })
    }
}

/// A scaled-down simulation of one cache size.
pub(super) struct MiniCache {
    /// The simulated size, in units of half the real budget.
    halves: u64,
    keys: Entries<Ghost>,
    bytes: u64,
}

impl MiniCache {
    /// The simulated sizes, in units of half the real budget.
    const HALVES: [u64; 5] = [1, 2, 3, 4, 8];
    pub(super) const COUNT: usize = Self::HALVES.len();
    /// Index of the current size.
    pub(super) const CURRENT: usize = 1;
    /// Indexes of the other sizes, in the order of [`SIZES`](super::SIZES).
    pub(super) const OTHERS: [usize; Self::COUNT - 1] = [0, 2, 3, 4];

    fn new(halves: u64) -> Self {
        Self {
            halves,
            keys: Entries::new(halves as usize, Arc::new(HitRates::default())),
            bytes: 0,
        }
    }

    /// Returns the lookup result, or `None` if there is no usable entry.
    fn lookup(&mut self, request: &Request<'_>) -> Option<Outcome> {
        let hash = request.hash;
        self.keys
            .get(hash, |ghost| ghost.hash == hash)?
            .outcome(request)
    }

    fn peek(&self, hash: KeyHash) -> Option<&Ghost> {
        self.keys.peek(hash, |ghost| ghost.hash == hash)
    }

    fn put(&mut self, ghost: Ghost) {
        let (hash, expires_at) = (ghost.hash, ghost.expires_at());
        let has_other_policy = |old: &Ghost| old.is_lru != ghost.is_lru;
        if self.peek(hash).is_some_and(has_other_policy) {
            self.remove(hash);
        }
        self.bytes += u64::from(ghost.bytes);
        let insertion = if ghost.is_lru {
            Insertion::Lru
        } else {
            Insertion::Loaded
        };
        let new = (ghost.clone(), expires_at);
        match self.keys.replace(hash, |ghost| ghost.hash == hash, new) {
            Some(old) => self.bytes -= u64::from(old.bytes),
            None => {
                if let Some(collision) = self.keys.take_collision(hash) {
                    self.bytes -= u64::from(collision.bytes);
                }
                self.keys.insert(hash, ghost, expires_at, insertion);
            }
        }
    }

    fn record_insert(&mut self, entry: &Ghost) {
        // The simulated load time can differ from the real one. Keep it while the simulated entry is fresh.
        let simulated = self.peek(entry.hash).filter(|simulated| {
            let is_same =
                (simulated.generation, simulated.tenure) == (entry.generation, entry.tenure);
            let age = entry.filled_at.since(simulated.filled_at);
            is_same && !simulated.is_loading() && age < simulated.fresh_ms.get().into()
        });
        let filled_at = simulated.map_or(entry.filled_at, |simulated| simulated.filled_at);
        self.put(Ghost {
            filled_at,
            ..entry.clone()
        });
    }

    fn remove(&mut self, hash: KeyHash) {
        if let Some(old) = self.keys.remove(hash, |ghost| ghost.hash == hash) {
            self.bytes -= u64::from(old.bytes);
        }
    }

    fn retain(&mut self, should_retain: impl Fn(&Ghost) -> bool) {
        let (mut cursor, mut scan_budget) = (Cursor::default(), usize::MAX);
        let should_remove = |ghost: &Ghost| !should_retain(ghost);
        while let Some(old) = self
            .keys
            .take_next(&mut cursor, &mut scan_budget, should_remove)
        {
            self.bytes -= u64::from(old.bytes);
        }
    }

    fn shrink_to(&mut self, bytes: u64, now: Millis) {
        while self.bytes > bytes
            && let Some(old) = self.keys.evict(now)
        {
            self.bytes -= u64::from(old.bytes);
        }
    }
}

/// One miniature cache per simulated size.
pub(super) struct MiniCaches {
    memory_bytes: u64,
    max_keys: usize,
    sample_interval: u64,
    mini: [MiniCache; MiniCache::COUNT],
    next_to_sweep: usize,
    /// Time of the last lookup.
    now: Millis,
}

/// Whether the hash is in a 1-in-`sample_interval` sample (a power of two). Uses bits that select neither the partition
/// nor the shard.
#[inline]
pub(super) fn is_sampled(hash: u64, sample_interval: u64) -> bool {
    (hash >> 16) & (sample_interval - 1) == 0
}

impl MiniCaches {
    pub(super) fn new(memory_bytes: u64) -> Self {
        let by_memory = usize::try_from(memory_bytes / MEMORY_PER_KEY).unwrap_or(MAX_KEYS);
        Self {
            memory_bytes,
            max_keys: by_memory.min(MAX_KEYS),
            sample_interval: MIN_SAMPLE_INTERVAL,
            mini: MiniCache::HALVES.map(MiniCache::new),
            next_to_sweep: 0,
            now: Millis(0),
        }
    }

    /// Applies a change of the real cache's budget.
    pub(super) fn resize(&mut self, memory_bytes: u64) {
        self.memory_bytes = memory_bytes;
        self.fit();
    }

    /// The number of keys that each sampled key represents.
    pub(super) fn sample_interval(&self) -> u64 {
        self.sample_interval
    }

    /// Simulates a lookup at every size. `found` is the real cache's result.
    pub(super) fn simulate_lookup(
        &mut self,
        request: &Request<'_>,
        found: &LookupResult,
    ) -> [Outcome; MiniCache::COUNT] {
        let hash = request.hash;
        if !is_sampled(hash.0, self.sample_interval) {
            return [Outcome::None; MiniCache::COUNT];
        }
        self.now = request.now;
        let outcomes = self.mini.each_mut().map(|mini| mini.lookup(request));
        let needs_load = |outcome| matches!(outcome, None | Some(Outcome::Refresh));
        if !outcomes.into_iter().any(needs_load) {
            return outcomes.map(|outcome| outcome.unwrap_or(Outcome::None));
        }
        let ghost = match self.known_entry(hash, found) {
            Some(known_entry) if self.is_large(&known_entry) => {
                return [Outcome::None; MiniCache::COUNT];
            }
            Some(known_entry) => known_entry.reloaded(request),
            None => Ghost::loading(request),
        };
        for (mini, outcome) in self.mini.iter_mut().zip(outcomes) {
            if needs_load(outcome) {
                mini.put(ghost.clone());
            }
        }
        self.fit();
        outcomes.map(|outcome| outcome.unwrap_or(Outcome::Load))
    }

    /// Returns the key's size and lifetimes from the real cache or any miniature cache.
    fn known_entry(&self, hash: KeyHash, found: &LookupResult) -> Option<Ghost> {
        let entry = match found {
            LookupResult::Fresh(entry) | LookupResult::Stale { entry, .. } => Some(entry),
            LookupResult::Lead { fallback, .. }
            | LookupResult::Wait { fallback, .. }
            | LookupResult::Refused { fallback, .. } => fallback.as_ref(),
        };
        entry
            .map(|entry| Ghost::from_entry(hash, entry))
            .or_else(|| {
                let mut ghosts = self.mini.iter().filter_map(|mini| mini.peek(hash));
                ghosts.find(|ghost| !ghost.is_loading()).cloned()
            })
    }

    fn limit(&self, mini: &MiniCache) -> u64 {
        self.memory_bytes / 2 * mini.halves / self.sample_interval
    }

    fn is_large(&self, ghost: &Ghost) -> bool {
        u64::from(ghost.bytes) > self.limit(&self.mini[0]) / LARGE_ENTRY_DIVISOR
    }

    pub(super) fn record_insert(&mut self, hash: KeyHash, entry: &Entry) {
        if !is_sampled(hash.0, self.sample_interval) {
            return;
        }
        let ghost = Ghost::from_entry(hash, entry);
        let is_large = self.is_large(&ghost);
        for mini in &mut self.mini {
            if is_large {
                mini.remove(hash)
            } else {
                mini.record_insert(&ghost)
            }
        }
        self.fit();
    }

    pub(super) fn record_access(&mut self, hash: KeyHash) {
        for mini in &mut self.mini {
            mini.keys.get(hash, |ghost| ghost.hash == hash);
        }
    }

    pub(super) fn record_invalidation(&mut self, hash: KeyHash, expires_at: Option<Millis>) {
        for mini in &mut self.mini {
            match (expires_at, mini.peek(hash)) {
                (Some(at), Some(ghost)) if ghost.stale_ms > 0 => {
                    let age = u32::try_from(at.since(ghost.filled_at)).unwrap_or(u32::MAX);
                    ghost.fresh_ms.set(ghost.fresh_ms.get().min(age));
                }
                _ => mini.remove(hash),
            }
        }
    }

    /// Removes expired entries from one miniature cache per call, in round-robin order.
    pub(super) fn sweep(&mut self, now: Millis) {
        let mini = &mut self.mini[self.next_to_sweep];
        mini.retain(|ghost| ghost.expires_at() > now);
        self.next_to_sweep = (self.next_to_sweep + 1) % MiniCache::COUNT;
        // Raise the sampling rate again once the key count has dropped.
        let is_sparse = self
            .mini
            .iter()
            .all(|mini| mini.keys.len() < self.max_keys / 4);
        if is_sparse && self.sample_interval > MIN_SAMPLE_INTERVAL {
            self.sample_interval /= 2;
        }
    }

    pub(super) fn clear(&mut self) {
        for mini in &mut self.mini {
            mini.retain(|_| false);
        }
        self.sample_interval = MIN_SAMPLE_INTERVAL;
    }

    /// Evicts down to each budget, and halves the sampling rate while there are too many keys.
    fn fit(&mut self) {
        loop {
            let (memory_bytes, sample_interval) = (self.memory_bytes, self.sample_interval);
            for mini in &mut self.mini {
                mini.shrink_to(memory_bytes / 2 * mini.halves / sample_interval, self.now);
            }
            if self
                .mini
                .iter()
                .all(|mini| mini.keys.len() <= self.max_keys)
            {
                return;
            }
            self.sample_interval *= 2;
            for mini in &mut self.mini {
                mini.retain(|ghost| is_sampled(ghost.hash.0, 2 * sample_interval));
            }
        }
    }
}
