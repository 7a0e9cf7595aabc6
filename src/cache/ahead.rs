//! Has the processor fetch what look-ups will read while it is busy with others.
//!
//! A look-up reads a place of the index, a slot and an entry, one after the other. Among a hundred thousand entries none
//! of the three is in a cache of the processor, and waiting for them took a quarter of a node's time. For keys that came
//! together it waits for all at once (Chen, Ailamaki, Gibbons and Mowry: *Improving Hash Join Performance through
//! Prefetching*, ICDE 2004; Valkey does so since 8.0).

use branches::prefetch_read_data;

use super::Cache;
use crate::hash::KeyHash;

/// Keys whose entries are fetched before the next are: together they fit the nearest cache.
pub(crate) const PREFETCH_KEYS: usize = 32;

/// With fewer keys there is nobody else to be busy with.
const LEAST: usize = 4;

/// A slot number that no entry has.
const NO_SLOT: usize = usize::MAX;

/// A key that is about to be looked up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Probe {
    pub(crate) hash: KeyHash,
    /// Where the prefetch has found an entry. Only a hint: it can be another key's, and entries move.
    pub(super) slot: usize,
}

impl Probe {
    pub(crate) const fn new(hash: KeyHash) -> Self {
        Self {
            hash,
            slot: NO_SLOT,
        }
    }
}

/// Has the processor fetch the line that begins here or contains this. An address that is none does no harm.
#[inline]
pub(super) fn fetch<T>(at: *const T) {
    prefetch_read_data::<T, 0>(at);
}

impl Cache {
    /// Says that these keys are looked up next. Changes nothing but how long that takes.
    pub fn fetch_ahead(&self, keys: impl IntoIterator<Item = KeyHash>) {
        let mut keys = keys.into_iter();
        let mut probes = [Probe::new(KeyHash(0)); PREFETCH_KEYS];
        loop {
            let next = probes.iter_mut().zip(&mut keys);
            let count = next.map(|(probe, key)| *probe = Probe::new(key)).count();
            if count < LEAST {
                return;
            }
            self.prefetch(&mut probes[..count]);
        }
    }

    /// Prefetches the entries of up to [`PREFETCH_KEYS`] keys, and notes their slots in the probes.
    pub(crate) fn prefetch(&self, probes: &mut [Probe]) {
        if probes.len() < LEAST {
            return;
        }
        let hint = |probe: &Probe| &self.inner.index_hints[probe.hash.shard()];
        for probe in &*probes {
            hint(probe).fetch_bucket(probe.hash);
        }
        for probe in &mut *probes {
            let entries = &self.shard(probe.hash).entries;
            entries.update_hint(hint(probe));
            probe.slot = entries.fetch_slot(probe.hash).unwrap_or(NO_SLOT);
        }
        for probe in probes.iter().filter(|probe| probe.slot != NO_SLOT) {
            self.shard(probe.hash).entries.fetch_held(probe.slot);
        }
    }
}
