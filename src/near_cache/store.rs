//! The entries of a frontend's near cache, shared by its cores and evicted by size. Pure except for locks.
//!
//! An entry is usable only while the lease of the stream that filled it runs, so a reset touches no entry.

use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU16, AtomicU64, Ordering};

use parking_lot::RwLock;
use quick_cache::Weighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::hash::KeyHash;
use crate::ids::{GroupId, Millis};
use crate::overload::shares::NumberHasher;

/// The memory of an entry beyond its own fields, key and value: its index, links and allocations.
const OVERHEAD_BYTES: usize = 96;

/// The smallest shard of a store that has several. A value may fill half of a shard.
const SHARD_MIN_BYTES: u64 = 4 << 20;
const SHARDS_MAX: u64 = 64;

/// The budget for each remembered miss, and for each two evicted keys that the eviction policy remembers.
const BYTES_PER_MISS: u64 = 256;
const BYTES_PER_ESTIMATED_ENTRY: u64 = 1_024;

/// One of so many first misses is admitted anyway.
const RANDOM_ADMISSION_ODDS: usize = 16;

/// The number of hits from which an entry is hot. Counting stops there, so further hits write nothing.
const HOT_HITS: u8 = 4;

/// A normalized key.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    /// Its group.
    pub group: GroupId,
    /// Its bytes.
    pub key: &'a [u8],
    /// `KeyHash::of(group, key)`.
    pub hash: KeyHash,
}

/// The result of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found<T> {
    /// The key may be served locally.
    Hit(T),
    /// Read the key at its owner, and fill the near cache.
    Wanted,
    /// Read the key at its owner. It has not been missed recently, and would evict another.
    Unwanted,
}

/// When the lease of one stream ends for one group, by the frontend's clock.
#[derive(Debug)]
pub(super) struct Lease(AtomicU64);

impl Lease {
    pub(super) fn new(until: Millis) -> Arc<Self> {
        Arc::new(Self(AtomicU64::new(until.0)))
    }

    pub(super) fn set(&self, until: Millis) {
        self.0.store(until.0, Ordering::SeqCst);
    }

    fn until(&self) -> Millis {
        Millis(self.0.load(Ordering::SeqCst))
    }
}

pub(super) struct Entry<V> {
    pub(super) group: GroupId,
    pub(super) key: Box<[u8]>,
    pub(super) value: V,
    pub(super) bytes: usize,
    pub(super) filled_at: Millis,
    pub(super) fresh_until: Millis,
    pub(super) lease: Arc<Lease>,
    pub(super) hits: AtomicU8,
}

impl<V> Entry<V> {
    /// Call it under the shard's lock. Otherwise a recall and the next grant could both pass before the lease is checked.
    #[inline]
    fn serve<T>(&self, key: &Key<'_>, now: Millis, serve: impl FnOnce(&V, u64) -> T) -> Option<T> {
        let is_valid = now < self.fresh_until.min(self.lease.until());
        if !is_valid || self.group != key.group || *self.key != *key.key {
            return None;
        }
        let hits = self.hits.load(Ordering::Relaxed);
        if hits < HOT_HITS {
            self.hits.store(hits + 1, Ordering::Relaxed);
        }
        Some(serve(&self.value, now.since(self.filled_at)))
    }
}

#[derive(Clone)]
struct BySize;

impl<V> Weighter<KeyHash, Entry<V>> for BySize {
    fn weight(&self, _: &KeyHash, entry: &Entry<V>) -> u64 {
        (OVERHEAD_BYTES + size_of::<Entry<V>>() + entry.key.len() + entry.bytes) as u64
    }
}

type Shard<V> = Cache<KeyHash, Entry<V>, BySize, BuildHasherDefault<NumberHasher>>;

/// The near cache of one frontend. Only a [`Holder`](super::Holder) changes it.
pub struct Store<V> {
    shards: Box<[RwLock<Shard<V>>]>,
    shard_bytes: u64,
    /// Fingerprints of recently missed keys. A shard that is half full admits a key at its second miss, so that a scan
    /// costs few copies and little tracking at the nodes.
    misses: Box<[AtomicU16]>,
}

impl<V> Store<V> {
    /// An empty store whose entries may occupy `max_bytes`.
    #[must_use]
    pub fn new(max_bytes: u64) -> Self {
        let count = (max_bytes / SHARD_MIN_BYTES).clamp(1, SHARDS_MAX);
        let shard_bytes = max_bytes / count;
        let shard = |_| {
            let entries = (shard_bytes / BYTES_PER_ESTIMATED_ENTRY).max(1) as usize;
            let (hasher, lifecycle) = (BuildHasherDefault::new(), DefaultLifecycle::default());
            RwLock::new(Shard::with(entries, shard_bytes, BySize, hasher, lifecycle))
        };
        let misses = 0..(max_bytes / BYTES_PER_MISS).max(1);
        Self {
            shards: (0..count).map(shard).collect(),
            shard_bytes,
            misses: misses.map(|_| AtomicU16::new(0)).collect(),
        }
    }

    /// The size of the largest value that is worth storing.
    #[must_use]
    pub fn max_value_bytes(&self) -> usize {
        usize::try_from(self.shard_bytes / 2).unwrap_or(usize::MAX)
    }

    /// The memory of all entries, including those that can no longer be served.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.read().weight()).sum()
    }

    /// Looks up a key. On a hit, `serve` gets the value and the milliseconds since it was requested from the node.
    ///
    /// `now` must be read after the request arrived, and after every invalidation that precedes it on its connection
    /// was acknowledged. An earlier time could fall within a lease whose end that invalidation waited for.
    #[inline]
    pub fn get<T>(&self, key: &Key<'_>, now: Millis, serve: impl FnOnce(&V, u64) -> T) -> Found<T> {
        let shard = self.shard(key.hash).read();
        match shard.get(&key.hash) {
            Some(entry) => entry
                .serve(key, now, serve)
                .map_or(Found::Wanted, Found::Hit),
            None if shard.weight() < self.shard_bytes / 2 || self.note_miss(key.hash) => {
                Found::Wanted
            }
            None if is_randomly_admitted(key.hash, now) => Found::Wanted,
            None => Found::Unwanted,
        }
    }

    /// Like [`get`](Self::get), but a miss does not count towards the key's admission.
    #[inline]
    pub fn peek<T>(
        &self,
        key: &Key<'_>,
        now: Millis,
        serve: impl FnOnce(&V, u64) -> T,
    ) -> Option<T> {
        let shard = self.shard(key.hash).read();
        shard.get(&key.hash)?.serve(key, now, serve)
    }

    pub(super) fn insert(&self, hash: KeyHash, entry: Entry<V>) {
        self.shard(hash).write().insert(hash, entry);
    }

    /// Removes an entry, whose key is admitted again at its next miss. Returns whether it was hot.
    pub(super) fn remove(&self, hash: KeyHash) -> bool {
        let Some((_, entry)) = self.shard(hash).write().remove(&hash) else {
            return false;
        };
        self.note_miss(hash);
        entry.hits.into_inner() >= HOT_HITS
    }

    fn shard(&self, hash: KeyHash) -> &RwLock<Shard<V>> {
        &self.shards[scaled(hash.0 >> 8, self.shards.len())]
    }

    /// Remembers a missed key, and returns whether it was remembered already.
    fn note_miss(&self, hash: KeyHash) -> bool {
        let fingerprint = (hash.0 >> 48) as u16 | 1;
        let cell = &self.misses[scaled(hash.0, self.misses.len())];
        cell.swap(fingerprint, Ordering::Relaxed) == fingerprint
    }
}

/// Keys that share a cell of `Store::misses` and are read in turn erase each other's fingerprints, so that none would ever
/// reach its second miss. Each key gets a new chance every millisecond.
fn is_randomly_admitted(hash: KeyHash, now: Millis) -> bool {
    let random = xxh3_64_with_seed(&hash.0.to_le_bytes(), now.0);
    scaled(random, RANDOM_ADMISSION_ODDS) == 0
}

/// Maps the low 32 bits of `hash` to `0..len`.
fn scaled(hash: u64, len: usize) -> usize {
    ((u64::from(hash as u32) * len as u64) >> 32) as usize
}
