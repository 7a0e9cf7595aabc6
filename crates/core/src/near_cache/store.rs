//! The entries of a frontend's near cache, shared by its cores and evicted by size. Pure except for locks.
//!
//! An entry is usable only while the lease of the stream that filled it is valid, so a reset need not modify any entry.

use std::sync::atomic::{AtomicPtr, AtomicU16, AtomicUsize, Ordering};

use branches::prefetch_read_data;
use parking_lot::RwLock;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::entry::{Entry, Key};
use super::table::{Slot, Table, home};
use gcache_types::hash::KeyHash;
use gcache_types::ids::Millis;

/// Minimum shard size in a multi-shard store. A value may fill half of a shard.
const SHARD_MIN_BYTES: u64 = 4 << 20;
const SHARDS_MAX: u64 = 64;

/// The store tracks one recent miss per this many bytes of its budget.
const BYTES_PER_MISS: u64 = 256;

/// One in this many first misses is admitted at random.
const RANDOM_ADMISSION_ODDS: usize = 16;

/// Minimum hit count of a hot entry.
const HOT_HITS: u8 = 4;

/// With fewer slots in total, the entries stay in the CPU cache and prefetching only costs time.
const PREFETCH_MIN_SLOTS: usize = 4_096;

/// The number of slots that are prefetched before their entries are.
const PREFETCH_KEYS: usize = 32;

/// The result of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LookupResult<T> {
    /// The key may be served locally.
    Hit(T),
    /// A miss that is admitted: read the key from its owner, and fill the near cache.
    Wanted,
    /// A miss that is not admitted: read the key from its owner without caching it, because it has no recent miss and
    /// could evict another entry.
    Unwanted,
}

struct Shard<V> {
    table: RwLock<Table<V>>,
    /// The address of the table's slots after the last change, for prefetching without the lock. Never dereferenced.
    slots: AtomicPtr<Slot<V>>,
    slot_count: AtomicUsize,
}

impl<V> Shard<V> {
    fn new() -> Self {
        Self {
            table: RwLock::new(Table::new()),
            slots: AtomicPtr::default(),
            slot_count: AtomicUsize::new(0),
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut Table<V>) -> T) -> T {
        let mut table = self.table.write();
        let result = change(&mut table);
        let slots = table.slots();
        self.slots
            .store(slots.as_ptr().cast_mut(), Ordering::Relaxed);
        self.slot_count.store(slots.len(), Ordering::Relaxed);
        result
    }
}

/// Prefetches the entries of a batch of keys, so that their CPU cache misses overlap.
pub struct Prefetch<'a, V> {
    store: &'a Store<V>,
    /// The keys whose slots are being loaded.
    hashes: [KeyHash; PREFETCH_KEYS],
    len: usize,
}

impl<V> Prefetch<'_, V> {
    /// Adds a key. Its entry is prefetched no later than when `self` is dropped.
    #[inline]
    pub fn push(&mut self, hash: KeyHash) {
        if self.len == PREFETCH_KEYS {
            self.prefetch_entries();
        }
        let shard = self.store.shard(hash);
        let home = home(
            self.store.tag(hash),
            shard.slot_count.load(Ordering::Relaxed),
        );
        prefetch_read_data::<_, 0>(
            shard
                .slots
                .load(Ordering::Relaxed)
                .wrapping_add(home)
                .cast_const(),
        );
        self.hashes[self.len] = hash;
        self.len += 1;
    }

    fn prefetch_entries(&mut self) {
        for &hash in &self.hashes[..std::mem::take(&mut self.len)] {
            let table = self.store.shard(hash).table.read();
            if let Some(entry) = table.get(self.store.tag(hash)).and_then(Slot::entry) {
                entry.prefetch();
            }
        }
    }
}

impl<V> Drop for Prefetch<'_, V> {
    fn drop(&mut self) {
        self.prefetch_entries();
    }
}

/// The near cache of one frontend. Only a [`Holder`](super::Holder) changes it.
pub struct Store<V> {
    shards: Box<[Shard<V>]>,
    /// Odd multiplier that derives a key's tag from its hash.
    multiplier: u64,
    shard_bytes: u64,
    /// Fingerprints of recently missed keys. A shard that is half full admits a key at its second miss, so that a scan
    /// costs few copies and little tracking at the nodes.
    misses: Box<[AtomicU16]>,
}

impl<V> Store<V> {
    /// An empty store whose entries may occupy `max_bytes`.
    ///
    /// A random `seed` keeps clients from choosing keys that collide. Equal seeds give equal evictions.
    #[must_use]
    pub fn new(max_bytes: u64, seed: u64) -> Self {
        let count = (max_bytes / SHARD_MIN_BYTES).clamp(1, SHARDS_MAX);
        let shard_bytes = max_bytes / count;
        let misses = 0..(max_bytes / BYTES_PER_MISS).max(1);
        Self {
            shards: (0..count).map(|_| Shard::new()).collect(),
            multiplier: xxh3_64_with_seed(&[], seed) | 1,
            shard_bytes,
            misses: misses.map(|_| AtomicU16::new(0)).collect(),
        }
    }

    /// The maximum size of a value that is stored.
    #[must_use]
    pub fn max_value_bytes(&self) -> usize {
        usize::try_from(self.shard_bytes / 2).unwrap_or(usize::MAX)
    }

    /// The memory of all entries, including those that can no longer be served.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.shards
            .iter()
            .map(|shard| shard.table.read().bytes())
            .sum()
    }

    /// Looks up a key. On a hit, `serve` gets the entry and the milliseconds since it was requested from the node.
    ///
    /// `now` must be read after the request arrived, and after every invalidation that precedes it on its connection
    /// was acknowledged. An earlier time could fall within a lease whose expiry that invalidation waited for.
    #[inline]
    pub fn get<T>(
        &self,
        key: &Key<'_>,
        now: Millis,
        serve: impl FnOnce(&Entry<V>, u64) -> T,
    ) -> LookupResult<T> {
        let table = self.shard(key.hash).table.read();
        match table.get(self.tag(key.hash)) {
            Some(slot) => {
                serve_valid(slot, key, now, serve).map_or(LookupResult::Wanted, LookupResult::Hit)
            }
            None if table.bytes() < self.shard_bytes / 2 || self.record_miss(key.hash) => {
                LookupResult::Wanted
            }
            None if is_randomly_admitted(key.hash, now) => LookupResult::Wanted,
            None => LookupResult::Unwanted,
        }
    }

    /// Like [`get`](Self::get), but a miss does not count towards the key's admission.
    #[inline]
    pub fn peek<T>(
        &self,
        key: &Key<'_>,
        now: Millis,
        serve: impl FnOnce(&Entry<V>, u64) -> T,
    ) -> Option<T> {
        let table = self.shard(key.hash).table.read();
        serve_valid(table.get(self.tag(key.hash))?, key, now, serve)
    }

    /// Starts prefetching, unless the store is too small to benefit.
    #[must_use]
    pub fn prefetch(&self) -> Option<Prefetch<'_, V>> {
        let slots = self.shards[0].slot_count.load(Ordering::Relaxed) * self.shards.len();
        (slots >= PREFETCH_MIN_SLOTS).then(|| Prefetch {
            store: self,
            hashes: [KeyHash(0); PREFETCH_KEYS],
            len: 0,
        })
    }

    pub(super) fn insert(&self, hash: KeyHash, entry: Entry<V>) {
        let insert = |table: &mut Table<V>| table.insert(self.tag(hash), entry, self.shard_bytes);
        self.shard(hash).change(insert);
    }

    /// Removes an entry, whose key is admitted again at its next miss. Returns whether it was hot.
    pub(super) fn remove(&self, hash: KeyHash) -> bool {
        let Some(hits) = self
            .shard(hash)
            .change(|table| table.remove(self.tag(hash)))
        else {
            return false;
        };
        self.record_miss(hash);
        hits >= HOT_HITS
    }

    #[inline]
    fn shard(&self, hash: KeyHash) -> &Shard<V> {
        &self.shards[scaled(hash.0 >> 8, self.shards.len())]
    }

    #[inline]
    fn tag(&self, hash: KeyHash) -> u32 {
        (hash.0.wrapping_mul(self.multiplier) >> 32) as u32
    }

    /// Records a missed key, and returns whether it was already recorded.
    fn record_miss(&self, hash: KeyHash) -> bool {
        let fingerprint = (hash.0 >> 48) as u16 | 1;
        let cell = &self.misses[scaled(hash.0, self.misses.len())];
        cell.swap(fingerprint, Ordering::Relaxed) == fingerprint
    }
}

#[inline]
fn serve_valid<V, T>(
    slot: &Slot<V>,
    key: &Key<'_>,
    now: Millis,
    serve: impl FnOnce(&Entry<V>, u64) -> T,
) -> Option<T> {
    let entry = slot.entry()?;
    let elapsed_ms = entry.elapsed_if_valid(key, now)?;
    slot.count_hit();
    Some(serve(entry, elapsed_ms))
}

/// Keys that share a cell of `Store::misses` and are read alternately overwrite each other's fingerprints, so none
/// would ever reach its second miss. Random admission gives each key a new chance every millisecond.
fn is_randomly_admitted(hash: KeyHash, now: Millis) -> bool {
    let random = xxh3_64_with_seed(&hash.0.to_le_bytes(), now.0);
    scaled(random, RANDOM_ADMISSION_ODDS) == 0
}

/// Maps the low 32 bits of `hash` to `0..len`.
fn scaled(hash: u64, len: usize) -> usize {
    ((u64::from(hash as u32) * len as u64) >> 32) as usize
}
