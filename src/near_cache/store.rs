//! The entries of a frontend's near cache, shared by its cores and evicted by size. Pure except for locks.
//!
//! An entry is usable only while the lease of the stream that filled it runs, so a reset touches no entry.

use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

use parking_lot::RwLock;
use quick_cache::Weighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};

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
    /// Fingerprints of recently missed keys. A full store admits a key at its second miss, so that a scan costs no
    /// copies and no tracking at the nodes.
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

    /// Looks up a key for a read that arrived no later than `now`. On a hit, `serve` gets the value and the milliseconds
    /// since it was requested from the node.
    #[inline]
    pub fn get<T>(&self, key: &Key<'_>, now: Millis, serve: impl FnOnce(&V, u64) -> T) -> Found<T> {
        // The lease is checked under the lock. Otherwise a recall and the next grant could both pass in between.
        let shard = self.shard(key.hash).read();
        match shard.get(&key.hash) {
            Some(entry)
                if now < entry.fresh_until.min(entry.lease.until())
                    && entry.group == key.group
                    && *entry.key == *key.key =>
            {
                Found::Hit(serve(&entry.value, now.since(entry.filled_at)))
            }
            Some(_) => Found::Wanted,
            None if shard.weight() < self.shard_bytes / 2 || self.note_miss(key.hash) => {
                Found::Wanted
            }
            None => Found::Unwanted,
        }
    }

    pub(super) fn insert(&self, hash: KeyHash, entry: Entry<V>) {
        self.shard(hash).write().insert(hash, entry);
    }

    pub(super) fn remove(&self, hash: KeyHash) {
        let removed = self.shard(hash).write().remove(&hash);
        if removed.is_some() {
            self.note_miss(hash);
        }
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

/// Maps the low 32 bits of `hash` to `0..len`.
fn scaled(hash: u64, len: usize) -> usize {
    ((u64::from(hash as u32) * len as u64) >> 32) as usize
}
