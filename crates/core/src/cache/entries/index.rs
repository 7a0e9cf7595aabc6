//! A two-choice hash index from tags to 4-byte slot numbers. Without removals, its load factor is at least 75%.
//!
//! Each tag is in one of two buckets of one cache line each, so a removal moves nothing and a lookup reads at most two
//! lines. hashbrown would take 6 to 12 bytes per entry, because it grows by doubling.

use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering::Relaxed};

use crate::cache::prefetch::prefetch;

/// Cells per bucket.
const WAYS: usize = 16;

/// Insertions use the first bucket up to this occupancy, so nearly 90% of entries are in their first bucket.
const FIRST_BUCKET_THRESHOLD: usize = 11;

/// Tag bits stored with the slot number. About 1 in 1,000 other tags matches them and costs a slot read.
const HINT_BITS: u32 = 10;

/// Maximum number of addressable slots.
pub(super) const SLOTS_MAX: usize = (1 << (u32::BITS - HINT_BITS)) - 1;

/// Slot numbers by tag. 0 marks an empty cell.
pub(super) struct Index {
    buckets: Vec<[u32; WAYS]>,
    /// Odd hash multipliers, randomized per index to prevent hash flooding.
    factors: [u32; 2],
}

impl Default for Index {
    fn default() -> Self {
        Self {
            buckets: Vec::new(),
            factors: [(); 2].map(|()| fastrand::u32(..) | 1),
        }
    }
}

/// The last known address of an [`Index`], used to prefetch a bucket without the shard lock. It is never dereferenced:
/// an outdated or torn hint only prefetches the wrong cache line.
#[derive(Default)]
pub(in crate::cache) struct IndexHint {
    buckets: AtomicPtr<[u32; WAYS]>,
    len: AtomicU32,
    factor: AtomicU32,
}

impl IndexHint {
    /// Prefetches the tag's first bucket.
    #[inline]
    pub(super) fn prefetch(&self, tag: u32) {
        let (factor, len) = (self.factor.load(Relaxed), self.len.load(Relaxed));
        let bucket = bucket_index(tag, factor, len.into());
        prefetch(self.buckets.load(Relaxed).wrapping_add(bucket));
    }
}

fn bucket_index(tag: u32, factor: u32, buckets: u64) -> usize {
    ((u64::from(tag.wrapping_mul(factor)) * buckets) >> u32::BITS) as usize
}

fn pack(tag: u32, slot: usize) -> u32 {
    (slot as u32 + 1) << HINT_BITS | tag & ((1 << HINT_BITS) - 1)
}

impl Index {
    fn candidate_buckets(&self, tag: u32) -> [usize; 2] {
        let buckets = self.buckets.len() as u64;
        self.factors
            .map(|factor| bucket_index(tag, factor, buckets))
    }

    /// Writes to `hint` only after a rebuild, because all cores read it.
    #[inline]
    pub(super) fn update_hint(&self, hint: &IndexHint) {
        let (buckets, len) = (self.buckets.as_ptr().cast_mut(), self.buckets.len() as u32);
        if hint.buckets.load(Relaxed) != buckets || hint.len.load(Relaxed) != len {
            hint.buckets.store(buckets, Relaxed);
            hint.len.store(len, Relaxed);
            hint.factor.store(self.factors[0], Relaxed);
        }
    }

    /// Returns the first candidate slot for `tag` that `has_tag` confirms.
    #[inline]
    pub(super) fn find(&self, tag: u32, has_tag: impl Fn(usize) -> bool) -> Option<usize> {
        if self.buckets.is_empty() {
            return None;
        }
        let hint = pack(tag, 0) & ((1 << HINT_BITS) - 1);
        let [first, second] = self.candidate_buckets(tag);
        let candidates = [Some(first), (second != first).then_some(second)];
        for bucket in candidates.into_iter().flatten() {
            let bucket = &self.buckets[bucket];
            // Written so that the compiler vectorizes all 16 comparisons.
            let matches_hint = |cell: u32| cell & ((1 << HINT_BITS) - 1) == hint;
            let bits = std::array::from_fn::<u32, WAYS, _>(|way| {
                if matches_hint(bucket[way]) {
                    1 << way
                } else {
                    0
                }
            });
            let mut matches = bits.into_iter().fold(0, |mask, bit| mask | bit);
            while matches != 0 {
                let cell = bucket[matches.trailing_zeros() as usize];
                if cell != 0 && has_tag((cell >> HINT_BITS) as usize - 1) {
                    return Some((cell >> HINT_BITS) as usize - 1);
                }
                matches &= matches - 1;
            }
        }
        None
    }

    /// Maps `tag` to `slot`. Returns false if the table must grow.
    pub(super) fn add(&mut self, tag: u32, slot: usize) -> bool {
        if self.buckets.is_empty() {
            return false;
        }
        let used = |bucket: &[u32; WAYS]| bucket.iter().filter(|cell| **cell != 0).count();
        let [first, second] = self.candidate_buckets(tag);
        let in_first = used(&self.buckets[first]);
        let is_first =
            in_first <= FIRST_BUCKET_THRESHOLD || in_first <= used(&self.buckets[second]);
        let bucket = &mut self.buckets[if is_first { first } else { second }];
        let free = bucket.iter_mut().find(|cell| **cell == 0);
        free.map(|free| *free = pack(tag, slot)).is_some()
    }

    /// Remaps `tag` from `slot` to `to`, or removes it if `to` is `None`.
    pub(super) fn remap(&mut self, tag: u32, slot: usize, to: Option<usize>) {
        let old = pack(tag, slot);
        let candidates = self.candidate_buckets(tag);
        let found = candidates.into_iter().find_map(|bucket| {
            let way = self.buckets[bucket].iter().position(|cell| *cell == old)?;
            Some((bucket, way))
        });
        let (bucket, way) = found.expect("each slot is in the index");
        self.buckets[bucket][way] = to.map_or(0, |to| pack(tag, to));
    }

    /// Rebuilds the table for these tags with 12.5% headroom.
    pub(super) fn rebuild(&mut self, tags: impl ExactSizeIterator<Item = u32> + Clone) {
        let mut buckets = (tags.len() + tags.len() / 8) * 8 / 7 / WAYS + 1;
        loop {
            // Free the old table first, to limit peak memory.
            self.buckets = Vec::new();
            self.buckets = vec![[0; WAYS]; buckets];
            if tags
                .clone()
                .enumerate()
                .all(|(slot, tag)| self.add(tag, slot))
            {
                return;
            }
            buckets += buckets / 8 + 1;
        }
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.buckets.capacity() * size_of::<[u32; WAYS]>()
    }
}
