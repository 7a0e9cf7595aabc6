//! Estimates the hit ratio at other cache sizes with miniature caches that store no values.
//!
//! Keys are sampled by hash, so every lookup of a sampled key is seen (SHARDS: Waldspurger, Park, Garthwaite and Ahmad,
//! FAST 2015). Each size has a miniature cache with a scaled budget and the real cache's charges, lifetimes and
//! eviction policy (miniature simulation: Waldspurger, Saemundsson, Ahmad and Park, USENIX ATC 2017).

use std::cell::Cell;
use std::sync::Arc;

use crate::cache::budget::charge;
use crate::cache::entries::{Cursor, Entrance, Entries, Held, Lessons};
use crate::cache::entry::Entry;
use crate::cache::found::Found;
use crate::cache::request::Request;
use crate::hash::KeyHash;
use crate::ids::{Generation, Millis, Tenure};
use crate::topology::view::Stamps;

/// Maximum keys in the largest miniature cache, at about 100 bytes each. The others together hold slightly more.
const KEYS_MAX: usize = 8_192;

/// Bytes of real cache per sampled key. Keeps the miniature caches below 4% of the budget.
const MEMORY_PER_KEY: u64 = 6_144;

/// At most one in this many keys is sampled. Must be a power of two.
const ONE_OF_MIN: u64 = 32;

/// Entries larger than 1/N of the smallest miniature cache are excluded from all of them, because they would evict
/// everything else. They do not affect the difference between sizes.
const LARGE_PART: u64 = 8;

/// Lifetime of the placeholder for a load in progress.
const LOADING_MS: u32 = 2_000;

/// The result of a simulated lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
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
    /// Whether it uses LRU eviction.
    is_listed: bool,
    generation: Generation,
    tenure: Tenure,
    filled_at: Millis,
    fresh_ms: Cell<u32>,
    stale_ms: u32,
    /// Total lifetime, including stale windows.
    kept_ms: u32,
}

impl Held for Ghost {
    fn bytes(&self) -> usize {
        self.bytes as usize
    }
}

impl Ghost {
    fn of(hash: KeyHash, entry: &Entry) -> Self {
        let parts = entry.parts();
        let short = |bytes| u32::try_from(bytes).unwrap_or(u32::MAX);
        Self {
            hash,
            bytes: short(charge(entry)),
            is_listed: entry.is_listed(),
            generation: parts.generation,
            tenure: parts.tenure,
            filled_at: parts.filled_at,
            fresh_ms: Cell::new(parts.fresh_ms),
            stale_ms: parts.stale_ms,
            kept_ms: short(entry.ends_at().since(parts.filled_at)),
        }
    }

    fn loading(request: &Request<'_>) -> Self {
        Self {
            hash: request.hash,
            bytes: 0,
            is_listed: false,
            generation: request.stamps.generation,
            tenure: request.stamps.tenure,
            filled_at: request.now,
            fresh_ms: Cell::new(LOADING_MS),
            stale_ms: 0,
            kept_ms: LOADING_MS,
        }
    }

    /// Returns the entry as if `request` had just reloaded it.
    fn anew(self, request: &Request<'_>) -> Self {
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

    fn ends_at(&self) -> Millis {
        self.filled_at.plus(self.kept_ms.into())
    }

    /// Returns the lookup result, or `None` if the entry is invalid or expired.
    fn verdict(&self, request: &Request<'_>) -> Option<Verdict> {
        let age = request.now.since(self.filled_at);
        let (fresh, stale) = (u64::from(self.fresh_ms.get()), u64::from(self.stale_ms));
        if !self.is_valid(&request.stamps) || age >= fresh + stale {
            return None;
        }
        Some(match age < fresh {
            true if self.is_loading() => Verdict::None,
            true => Verdict::Hit,
            false => Verdict::Refresh,
        })
    }
}

/// A scaled-down simulation of one cache size.
pub(super) struct Small {
    /// The simulated size, in units of half the real budget.
    halves: u64,
    keys: Entries<Ghost>,
    bytes: u64,
}

impl Small {
    /// The simulated sizes, in units of half the real budget.
    const HALVES: [u64; 5] = [1, 2, 3, 4, 8];
    pub(super) const ALL: usize = Self::HALVES.len();
    /// Index of the current size.
    pub(super) const PRESENT: usize = 1;
    /// Indexes of the other sizes, in the order of [`SIZES`](super::SIZES).
    pub(super) const OTHERS: [usize; Self::ALL - 1] = [0, 2, 3, 4];

    fn new(halves: u64) -> Self {
        Self {
            halves,
            keys: Entries::new(halves as usize, Arc::new(Lessons::default())),
            bytes: 0,
        }
    }

    /// Returns the lookup result, or `None` if there is no usable entry.
    fn look(&mut self, request: &Request<'_>) -> Option<Verdict> {
        let hash = request.hash;
        self.keys
            .get(hash, |ghost| ghost.hash == hash)?
            .verdict(request)
    }

    fn peek(&self, hash: KeyHash) -> Option<&Ghost> {
        self.keys.peek(hash, |ghost| ghost.hash == hash)
    }

    fn put(&mut self, ghost: Ghost) {
        let (hash, ends_at) = (ghost.hash, ghost.ends_at());
        let is_other = |old: &Ghost| old.is_listed != ghost.is_listed;
        if self.peek(hash).is_some_and(is_other) {
            self.remove(hash);
        }
        self.bytes += u64::from(ghost.bytes);
        let entrance = match ghost.is_listed {
            true => Entrance::Listed,
            false => Entrance::Loaded,
        };
        let new = (ghost.clone(), ends_at);
        match self.keys.replace(hash, |ghost| ghost.hash == hash, new) {
            Some(old) => self.bytes -= u64::from(old.bytes),
            None => {
                if let Some(twin) = self.keys.take_twin(hash) {
                    self.bytes -= u64::from(twin.bytes);
                }
                self.keys.insert(hash, ghost, ends_at, entrance);
            }
        }
    }

    fn stored(&mut self, entry: &Ghost) {
        // The simulated load time can differ from the real one. Keep it while the simulated entry is fresh.
        let own = self.peek(entry.hash).filter(|own| {
            let is_same = (own.generation, own.tenure) == (entry.generation, entry.tenure);
            let age = entry.filled_at.since(own.filled_at);
            is_same && !own.is_loading() && age < own.fresh_ms.get().into()
        });
        let filled_at = own.map_or(entry.filled_at, |own| own.filled_at);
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

    fn keep(&mut self, is_kept: impl Fn(&Ghost) -> bool) {
        let (mut cursor, mut looks) = (Cursor::default(), usize::MAX);
        let is_gone = |ghost: &Ghost| !is_kept(ghost);
        while let Some(old) = self.keys.take_next(&mut cursor, &mut looks, is_gone) {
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
pub(super) struct Ghosts {
    memory_bytes: u64,
    keys_max: usize,
    one_of: u64,
    small: [Small; Small::ALL],
    next_swept: usize,
    /// Time of the last lookup.
    now: Millis,
}

/// Whether the hash is in a 1-in-`one_of` sample (a power of two). Uses bits that select neither the partition nor the
/// shard.
#[inline]
pub(super) fn is_in(hash: u64, one_of: u64) -> bool {
    (hash >> 16) & (one_of - 1) == 0
}

impl Ghosts {
    pub(super) fn new(memory_bytes: u64) -> Self {
        let by_memory = usize::try_from(memory_bytes / MEMORY_PER_KEY).unwrap_or(KEYS_MAX);
        Self {
            memory_bytes,
            keys_max: by_memory.min(KEYS_MAX),
            one_of: ONE_OF_MIN,
            small: Small::HALVES.map(Small::new),
            next_swept: 0,
            now: Millis(0),
        }
    }

    /// Applies a change of the real cache's budget.
    pub(super) fn resize(&mut self, memory_bytes: u64) {
        self.memory_bytes = memory_bytes;
        self.fit();
    }

    /// The number of keys that each sampled key represents.
    pub(super) fn one_of(&self) -> u64 {
        self.one_of
    }

    /// Simulates a lookup at every size. `found` is the real cache's result.
    pub(super) fn ask(&mut self, request: &Request<'_>, found: &Found) -> [Verdict; Small::ALL] {
        let hash = request.hash;
        if !is_in(hash.0, self.one_of) {
            return [Verdict::None; Small::ALL];
        }
        self.now = request.now;
        let found_here = self.small.each_mut().map(|small| small.look(request));
        let is_loaded = |verdict| matches!(verdict, None | Some(Verdict::Refresh));
        if !found_here.into_iter().any(is_loaded) {
            return found_here.map(|verdict| verdict.unwrap_or(Verdict::None));
        }
        let ghost = match self.known(hash, found) {
            Some(known) if self.is_large(&known) => return [Verdict::None; Small::ALL],
            Some(known) => known.anew(request),
            None => Ghost::loading(request),
        };
        for (small, verdict) in self.small.iter_mut().zip(found_here) {
            if is_loaded(verdict) {
                small.put(ghost.clone());
            }
        }
        self.fit();
        found_here.map(|verdict| verdict.unwrap_or(Verdict::Load))
    }

    /// Returns the key's size and lifetimes from the real cache or any miniature cache.
    fn known(&self, hash: KeyHash, found: &Found) -> Option<Ghost> {
        let entry = match found {
            Found::Fresh(entry) | Found::Stale { entry, .. } => Some(entry),
            Found::Lead { fallback, .. }
            | Found::Wait { fallback, .. }
            | Found::Refused { fallback, .. } => fallback.as_ref(),
        };
        entry.map(|entry| Ghost::of(hash, entry)).or_else(|| {
            let mut all = self.small.iter().filter_map(|small| small.peek(hash));
            all.find(|ghost| !ghost.is_loading()).cloned()
        })
    }

    fn limit(&self, small: &Small) -> u64 {
        self.memory_bytes / 2 * small.halves / self.one_of
    }

    fn is_large(&self, ghost: &Ghost) -> bool {
        u64::from(ghost.bytes) > self.limit(&self.small[0]) / LARGE_PART
    }

    pub(super) fn stored(&mut self, hash: KeyHash, entry: &Entry) {
        if !is_in(hash.0, self.one_of) {
            return;
        }
        let ghost = Ghost::of(hash, entry);
        let is_large = self.is_large(&ghost);
        for small in &mut self.small {
            match is_large {
                true => small.remove(hash),
                false => small.stored(&ghost),
            }
        }
        self.fit();
    }

    pub(super) fn used(&mut self, hash: KeyHash) {
        for small in &mut self.small {
            small.keys.get(hash, |ghost| ghost.hash == hash);
        }
    }

    pub(super) fn taken_back(&mut self, hash: KeyHash, expires_at: Option<Millis>) {
        for small in &mut self.small {
            match (expires_at, small.peek(hash)) {
                (Some(at), Some(ghost)) if ghost.stale_ms > 0 => {
                    let age = u32::try_from(at.since(ghost.filled_at)).unwrap_or(u32::MAX);
                    ghost.fresh_ms.set(ghost.fresh_ms.get().min(age));
                }
                _ => small.remove(hash),
            }
        }
    }

    /// Removes expired entries from one miniature cache per call, in round-robin order.
    pub(super) fn sweep(&mut self, now: Millis) {
        let small = &mut self.small[self.next_swept];
        small.keep(|ghost| ghost.ends_at() > now);
        self.next_swept = (self.next_swept + 1) % Small::ALL;
        // Raise the sampling rate again once the key count has dropped.
        let is_sparse = self
            .small
            .iter()
            .all(|small| small.keys.len() < self.keys_max / 4);
        if is_sparse && self.one_of > ONE_OF_MIN {
            self.one_of /= 2;
        }
    }

    pub(super) fn clear(&mut self) {
        for small in &mut self.small {
            small.keep(|_| false);
        }
        self.one_of = ONE_OF_MIN;
    }

    /// Evicts down to each budget, and halves the sampling rate while there are too many keys.
    fn fit(&mut self) {
        loop {
            let (memory_bytes, one_of) = (self.memory_bytes, self.one_of);
            for small in &mut self.small {
                small.shrink_to(memory_bytes / 2 * small.halves / one_of, self.now);
            }
            if self
                .small
                .iter()
                .all(|small| small.keys.len() <= self.keys_max)
            {
                return;
            }
            self.one_of *= 2;
            for small in &mut self.small {
                small.keep(|ghost| is_in(ghost.hash.0, 2 * one_of));
            }
        }
    }
}
