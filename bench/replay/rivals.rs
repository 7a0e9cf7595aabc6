//! The baseline caches, each with its defaults and one thread. All use the same hasher, so that replays are
//! reproducible. Only moka reads the clock, which can change its last digit.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher};

use foyer_memory::{Cache as FoyerCache, CacheBuilder, S3FifoConfig};
use lru::LruCache;

use crate::replay::{Contender, Request, Trace};

/// A hasher with fixed keys, unlike the standard library's default.
type Hasher = BuildHasherDefault<DefaultHasher>;

/// A placeholder for a value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held {
    weight: u32,
    ends_ms: u64,
}

impl Held {
    fn new(request: &Request, weight: u32, now_ms: u64) -> Self {
        let ends_ms = now_ms + u64::from(request.ttl_ms);
        Self { weight, ends_ms }
    }
}

/// moka's synchronous cache: TinyLFU.
///
/// moka expires entries by its own clock, which cannot follow trace time, so this adapter expires them explicitly.
pub(crate) struct Moka {
    cache: moka::sync::Cache<u32, Held, Hasher>,
    ends: BTreeMap<u64, Vec<u32>>,
    latest: HashMap<u32, u64, Hasher>,
    is_mortal: bool,
}

impl Contender for Moka {
    const DROPS_ENDED: bool = true;

    fn new(trace: &Trace) -> Self {
        let last_ms = trace.requests.len() as u64 * trace.interval_us / 1_000;
        let is_mortal = trace
            .requests
            .iter()
            .take(1_000)
            .any(|one| u64::from(one.ttl_ms) < last_ms);
        Self {
            cache: moka::sync::Cache::builder()
                .max_capacity(trace.room)
                .weigher(|_, held: &Held| held.weight)
                .build_with_hasher(Hasher::default()),
            ends: BTreeMap::new(),
            latest: HashMap::default(),
            is_mortal,
        }
    }

    fn ask(&mut self, request: &Request, weight: u32, now_ms: u64) -> bool {
        let held = self.cache.get(&request.key);
        if held.is_some_and(|held| now_ms < held.ends_ms) {
            return true;
        }
        let held = Held::new(request, weight, now_ms);
        if self.is_mortal {
            self.ends.entry(held.ends_ms).or_default().push(request.key);
            self.latest.insert(request.key, held.ends_ms);
        }
        self.cache.insert(request.key, held);
        false
    }

    fn delete(&mut self, key: u32) {
        self.cache.invalidate(&key);
    }

    fn sweep(&mut self, now_ms: u64) {
        let later = self.ends.split_off(&(now_ms + 1));
        for (ends_ms, keys) in std::mem::replace(&mut self.ends, later) {
            for key in keys {
                if self.latest.get(&key) == Some(&ends_ms) {
                    self.latest.remove(&key);
                    self.cache.invalidate(&key);
                }
            }
        }
    }
}

#[derive(Clone)]
struct Weigher;

impl quick_cache::Weighter<u32, Held> for Weigher {
    fn weight(&self, _: &u32, held: &Held) -> u64 {
        held.weight.into()
    }
}

/// quick_cache's synchronous cache: a variant of CLOCK-Pro and S3-FIFO. It has no TTLs.
pub(crate) struct QuickCache(quick_cache::sync::Cache<u32, Held, Weigher, Hasher>);

impl Contender for QuickCache {
    fn new(trace: &Trace) -> Self {
        Self(quick_cache::sync::Cache::with(
            trace.room_in_entries(),
            trace.room,
            Weigher,
            Hasher::default(),
            quick_cache::sync::DefaultLifecycle::default(),
        ))
    }

    fn ask(&mut self, request: &Request, weight: u32, now_ms: u64) -> bool {
        let held = self.0.get(&request.key);
        let is_hit = held.is_some_and(|held| now_ms < held.ends_ms);
        if !is_hit {
            let held = Held::new(request, weight, now_ms);
            self.0.insert(request.key, held);
        }
        is_hit
    }

    fn delete(&mut self, key: u32) {
        self.0.remove(&key);
    }
}

/// foyer's in-memory cache with its default policy, LRU with two pools. It has no TTLs.
pub(crate) struct Foyer(FoyerCache<u32, Held, Hasher>);

impl Foyer {
    fn builder(trace: &Trace) -> CacheBuilder<u32, Held, Hasher> {
        CacheBuilder::new(trace.room as usize)
            .with_weighter(|_, held: &Held| held.weight as usize)
            .with_hash_builder(Hasher::default())
    }
}

impl Contender for Foyer {
    fn new(trace: &Trace) -> Self {
        Self(Self::builder(trace).build())
    }

    fn ask(&mut self, request: &Request, weight: u32, now_ms: u64) -> bool {
        let held = self.0.get(&request.key);
        let is_hit = held.is_some_and(|held| now_ms < held.value().ends_ms);
        if !is_hit {
            let held = Held::new(request, weight, now_ms);
            self.0.insert(request.key, held);
        }
        is_hit
    }

    fn delete(&mut self, key: u32) {
        self.0.remove(&key);
    }
}

/// foyer with S3-FIFO.
pub(crate) struct FoyerS3Fifo(Foyer);

impl Contender for FoyerS3Fifo {
    fn new(trace: &Trace) -> Self {
        let builder = Foyer::builder(trace).with_eviction_config(S3FifoConfig::default());
        Self(Foyer(builder.build()))
    }

    fn ask(&mut self, request: &Request, weight: u32, now_ms: u64) -> bool {
        self.0.ask(request, weight, now_ms)
    }

    fn delete(&mut self, key: u32) {
        self.0.delete(key);
    }
}

/// The `lru` crate, which evicts the least recently used entry.
pub(crate) struct Lru {
    cache: LruCache<u32, Held, Hasher>,
    free: u64,
}

impl Contender for Lru {
    fn new(trace: &Trace) -> Self {
        Self {
            cache: LruCache::unbounded_with_hasher(Hasher::default()),
            free: trace.room,
        }
    }

    fn ask(&mut self, request: &Request, weight: u32, now_ms: u64) -> bool {
        let held = self.cache.get(&request.key);
        if held.is_some_and(|held| now_ms < held.ends_ms) {
            return true;
        }
        self.delete(request.key);
        while self.free < u64::from(weight)
            && let Some((_, oldest)) = self.cache.pop_lru()
        {
            self.free += u64::from(oldest.weight);
        }
        if self.free >= u64::from(weight) {
            self.free -= u64::from(weight);
            let held = Held::new(request, weight, now_ms);
            self.cache.put(request.key, held);
        }
        false
    }

    fn delete(&mut self, key: u32) {
        if let Some(held) = self.cache.pop(&key) {
            self.free += u64::from(held.weight);
        }
    }
}
