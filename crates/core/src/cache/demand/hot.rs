//! Tracks a group's hottest keys in bounded memory with Space-Saving (Metwally, Agrawal and El Abbadi, "Efficient
//! Computation of Frequent and Top-k Elements in Data Streams", ICDT 2005).

use std::collections::HashMap;
use std::hash::BuildHasherDefault;

use gcache_types::hash::KeyHash;
use gcache_types::overload::permits::NumberHasher;

/// Keys tracked per group. A key with more than 1/N of the lookups is always tracked.
const CAPACITY: usize = 128;

/// The tracked keys and their counters.
#[derive(Default)]
pub(super) struct HotKeys {
    indexes: HashMap<u64, usize, BuildHasherDefault<NumberHasher>>,
    /// Parallel to `keys`. Stored separately to speed up the search for the minimum.
    counts: Vec<u32>,
    keys: Vec<TrackedKey>,
}

struct TrackedKey {
    hash: KeyHash,
    /// The count inherited from the replaced key, which bounds the overestimate.
    inherited: u32,
    /// The buffer is reused when the key is replaced.
    key: Vec<u8>,
}

impl HotKeys {
    /// Counts a lookup.
    pub(super) fn record(&mut self, hash: KeyHash, key: &[u8]) {
        if let Some(index) = self.indexes.get(&hash.0) {
            self.counts[*index] = self.counts[*index].saturating_add(1);
            return;
        }
        let min_count = self.counts.iter().copied().min().unwrap_or_default();
        let is_full = self.keys.len() >= CAPACITY;
        let min_index = self.counts.iter().position(|count| *count == min_count);
        let Some(index) = min_index.filter(|_| is_full) else {
            self.indexes.insert(hash.0, self.keys.len());
            self.counts.push(1);
            return self.keys.push(TrackedKey {
                hash,
                inherited: 0,
                key: key.into(),
            });
        };
        let hot = &mut self.keys[index];
        self.indexes.remove(&hot.hash.0);
        self.indexes.insert(hash.0, index);
        self.counts[index] = min_count.saturating_add(1);
        (hot.hash, hot.inherited) = (hash, min_count);
        hot.key.clear();
        hot.key.extend_from_slice(key);
    }

    /// Halves all counts and removes keys that reach zero.
    pub(super) fn halve(&mut self) {
        let tracked = self.counts.drain(..).zip(self.keys.drain(..));
        let tracked = tracked.filter(|(count, _)| *count > 1);
        let (counts, mut keys): (Vec<u32>, Vec<TrackedKey>) =
            tracked.map(|(count, hot)| (count / 2, hot)).unzip();
        for (count, hot) in counts.iter().zip(&mut keys) {
            hot.inherited = hot.inherited.div_ceil(2).min(*count);
        }
        let indexes = keys.iter().enumerate();
        self.indexes = indexes.map(|(index, hot)| (hot.hash.0, index)).collect();
        (self.counts, self.keys) = (counts, keys);
    }

    /// Returns each key's guaranteed minimum count and its hash.
    pub(super) fn counts(&self) -> impl Iterator<Item = (u32, KeyHash)> {
        let tracked = self.counts.iter().zip(&self.keys);
        tracked.map(|(count, hot)| (count - hot.inherited, hot.hash))
    }

    /// Returns the key with this hash, if it is tracked.
    pub(super) fn key(&self, hash: KeyHash) -> Option<&[u8]> {
        let index = self.indexes.get(&hash.0)?;
        Some(&self.keys[*index].key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_types::ids::GroupId;

    #[test]
    fn the_hottest_keys_stay_among_any_number_of_others() {
        let mut hot = HotKeys::default();
        let mut record = |key: &str| {
            let hash = KeyHash::of(GroupId(1), key.as_bytes());
            hot.record(hash, key.as_bytes());
        };
        for round in 0..10_000 {
            record("first");
            if round % 2 == 0 {
                record("second");
            }
            record(&format!("rare-{round}"));
        }
        let mut found: Vec<_> = hot.counts().collect();
        found.sort_unstable_by(|a, b| b.cmp(a));
        let rank = |index: usize| (found[index].0, hot.key(found[index].1).unwrap());
        assert_eq!(rank(0), (10_000, &b"first"[..]));
        assert_eq!(rank(1), (5_000, &b"second"[..]));
        assert!(found[2].0 <= 1, "counts are never overestimated");
        assert_eq!(found.len(), CAPACITY);
        hot.halve();
        let first = KeyHash::of(GroupId(1), b"first");
        hot.record(first, b"first");
        assert_eq!(hot.counts().max(), Some((5_001, first)));
        for _ in 0..20 {
            hot.halve();
        }
        assert_eq!(hot.counts().count(), 0);
    }
}
