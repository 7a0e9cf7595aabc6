//! A map for all workers that evicts its least recently used values at a limit of memory. Pure.

use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;

const SHARDS: usize = 16;

/// The memory of an entry, apart from its value.
const ENTRY_BYTES: usize = 128;

struct Shard<T> {
    /// With the size of each.
    values: LruCache<u128, (Arc<T>, usize)>,
    bytes: usize,
}

/// Its keys must be hashes.
pub(super) struct Bounded<T> {
    shards: [Mutex<Shard<T>>; SHARDS],
    shard_bytes: usize,
}

impl<T> Bounded<T> {
    pub(super) fn new(max_bytes: usize) -> Self {
        let shard = |_| {
            let values = LruCache::unbounded();
            Mutex::new(Shard { values, bytes: 0 })
        };
        Self {
            shards: std::array::from_fn(shard),
            shard_bytes: max_bytes / SHARDS,
        }
    }

    /// A larger value is not kept.
    pub(super) fn max_value_bytes(&self) -> usize {
        self.shard_bytes / 2
    }

    fn shard(&self, key: u128) -> &Mutex<Shard<T>> {
        &self.shards[key as usize % SHARDS]
    }

    pub(super) fn get(&self, key: u128) -> Option<Arc<T>> {
        Some(Arc::clone(&self.shard(key).lock().values.get(&key)?.0))
    }

    pub(super) fn insert(&self, key: u128, value: T, bytes: usize) -> Arc<T> {
        let (value, bytes) = (Arc::new(value), bytes + size_of::<T>() + ENTRY_BYTES);
        if bytes <= self.max_value_bytes() {
            let shard = &mut *self.shard(key).lock();
            let replaced = shard.values.put(key, (Arc::clone(&value), bytes));
            shard.bytes = shard.bytes + bytes - replaced.map_or(0, |it| it.1);
            while shard.bytes > self.shard_bytes
                && let Some((_, (_, evicted))) = shard.values.pop_lru()
            {
                shard.bytes -= evicted;
            }
        }
        value
    }

    pub(super) fn bytes(&self) -> usize {
        self.shards.iter().map(|it| it.lock().bytes).sum()
    }

    pub(super) fn values(&self) -> Vec<Arc<T>> {
        let of = |shard: &Mutex<Shard<T>>| {
            Vec::from_iter((shard.lock().values.iter()).map(|(_, it)| Arc::clone(&it.0)))
        };
        self.shards.iter().flat_map(of).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_in_use_outlasts_ten_times_the_limit() {
        let map = Bounded::new(1 << 20);
        map.insert(0, 'a', 1_000);
        for key in 1..10_000 {
            map.insert(key, 'b', 1_000);
            assert!(map.get(0).is_some() && map.bytes() <= 1 << 20);
        }
        assert!(map.get(1).is_none() && map.bytes() > 1 << 19);
        map.insert(1, 'c', map.max_value_bytes());
        assert!(map.get(1).is_none());
    }
}
