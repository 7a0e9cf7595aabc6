//! Ghost entries: access statistics of removed keys. Each takes four bytes, and there are two per resident entry.

use super::access_stats::{AccessStats, Tick};

/// Slots per set. A set fills half a cache line.
const WAYS: usize = 8;

/// Ghosts per entry.
const PER_ENTRY: usize = 2;

/// Fingerprint width. About 1 in 250 lookups is a false positive, which the key's own accesses soon correct.
const FINGERPRINT_BITS: u32 = 11;

/// Low bits of the last access time that are dropped to fit the fingerprint.
const TICK_BITS: u32 = 3;

/// A set-associative table of access statistics, keyed by tag.
#[derive(Default)]
pub(super) struct Ghosts {
    /// 0 marks an empty slot.
    sets: Vec<[u32; WAYS]>,
}

/// Packs the fingerprint and the statistics, without their [`TICK_BITS`].
fn pack(tag: u32, stats: AccessStats) -> u32 {
    let bits = stats.to_bits();
    let counts = bits & 0x7ff;
    (tag << (u32::BITS - FINGERPRINT_BITS)) | (bits >> (11 + TICK_BITS)) << 11 | counts
}

fn unpack(ghost: u32) -> AccessStats {
    let last = (ghost & ((1 << (u32::BITS - FINGERPRINT_BITS)) - 1)) >> 11;
    AccessStats::from_bits(last << (11 + TICK_BITS) | ghost & 0x7ff)
}

impl Ghosts {
    /// Sizes the table for `entries` resident entries. Resizing discards all ghosts.
    pub(super) fn fit(&mut self, entries: usize) {
        let sets = (PER_ENTRY * entries).div_ceil(WAYS);
        if sets > self.sets.len() + self.sets.len() / 8 || sets < self.sets.len() / 2 {
            self.sets = Vec::new();
            self.sets = vec![[0; WAYS]; sets];
        }
    }

    /// Adds a ghost, replacing the least recently used one in its set.
    pub(super) fn add(&mut self, tag: u32, stats: AccessStats, now: Tick) {
        let age = |ghost: u32| match ghost {
            0 => u32::MAX,
            ghost => unpack(ghost).age(now),
        };
        let set = self.set_index(tag);
        let set = self.sets.get_mut(set).into_iter().flatten();
        if let Some(oldest) = set.max_by_key(|ghost| age(**ghost)) {
            *oldest = pack(tag, stats);
        }
    }

    /// Removes the tag's ghost and returns its statistics.
    pub(super) fn take(&mut self, tag: u32) -> Option<AccessStats> {
        let fingerprint = tag << (u32::BITS - FINGERPRINT_BITS);
        let set = self.set_index(tag);
        let mut set = self.sets.get_mut(set)?.iter_mut();
        let is_match = |ghost: &&mut u32| {
            **ghost != 0 && (**ghost ^ fingerprint) >> (u32::BITS - FINGERPRINT_BITS) == 0
        };
        set.find(is_match)
            .map(|ghost| unpack(std::mem::take(ghost)))
    }

    /// Returns the ghosts of a random set, and the number of sets.
    pub(super) fn sample(&self, random: u32) -> (impl Iterator<Item = AccessStats> + '_, usize) {
        let set = ((u64::from(random) * self.sets.len() as u64) >> u32::BITS) as usize;
        let ghosts = self.sets.get(set).into_iter().flatten();
        (
            ghosts
                .filter(|ghost| **ghost != 0)
                .map(|ghost| unpack(*ghost)),
            self.sets.len(),
        )
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.sets.capacity() * size_of::<[u32; WAYS]>()
    }

    fn set_index(&self, tag: u32) -> usize {
        ((u64::from(tag.wrapping_mul(0xc2b2_ae35)) * self.sets.len() as u64) >> u32::BITS) as usize
    }
}
