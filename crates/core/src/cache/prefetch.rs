//! Batched CPU prefetching for lookups.
//!
//! A lookup reads an index bucket, a slot and an entry in sequence. With 100,000 entries, all three miss the CPU cache,
//! and without prefetching the stalls take a quarter of a node's CPU time. Prefetching a batch of keys overlaps them
//! (Chen, Ailamaki, Gibbons and Mowry: *Improving Hash Join Performance through Prefetching*, ICDE 2004; also used by
//! Valkey 8.0).

use branches::prefetch_read_data;

use super::Cache;
use gcache_types::hash::KeyHash;

/// Keys per prefetch batch, chosen so that their entries fit in the L1 cache.
pub const PREFETCH_KEYS: usize = 32;

/// Smaller batches have too few cache misses to overlap.
const MIN_PREFETCH_KEYS: usize = 4;

/// Sentinel for an unknown slot.
const NO_SLOT: usize = usize::MAX;

/// A key that is about to be looked up.
#[derive(Clone, Copy, Debug)]
pub struct Probe {
    /// Selects the shard and the table position to prefetch.
    pub hash: KeyHash,
    /// The slot found by the prefetch. Only a hint: it can belong to another key, and entries move.
    pub(super) slot: usize,
}

impl Probe {
    /// Creates a probe whose slot is not known yet.
    pub const fn new(hash: KeyHash) -> Self {
        Self {
            hash,
            slot: NO_SLOT,
        }
    }
}

/// Prefetches the cache line that contains the address. An invalid address is harmless.
#[inline]
pub(super) fn prefetch<T>(address: *const T) {
    prefetch_read_data::<T, 0>(address);
}

impl Cache {
    /// Prefetches the entries of up to [`PREFETCH_KEYS`] keys, and records their slots in the probes.
    pub fn prefetch(&self, probes: &mut [Probe]) {
        if probes.len() < MIN_PREFETCH_KEYS {
            return;
        }
        let hint = |probe: &Probe| &self.inner.index_hints[probe.hash.shard()];
        for probe in &*probes {
            hint(probe).prefetch_bucket(probe.hash);
        }
        for probe in &mut *probes {
            let entries = &self.shard(probe.hash).entries;
            entries.update_hint(hint(probe));
            probe.slot = entries.prefetch_slot(probe.hash).unwrap_or(NO_SLOT);
        }
        for probe in probes.iter().filter(|probe| probe.slot != NO_SLOT) {
            self.shard(probe.hash).entries.prefetch_value(probe.slot);
        }
    }
}
