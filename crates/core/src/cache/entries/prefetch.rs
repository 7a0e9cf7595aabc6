//! The three prefetch stages of a lookup: index bucket, slot and entry.

use super::{Entries, IndexHint, SlotValue, tag};
use crate::cache::prefetch::prefetch;
use gcache_types::hash::KeyHash;

impl IndexHint {
    /// Prefetches the hash's index bucket.
    #[inline]
    pub(in crate::cache) fn prefetch_bucket(&self, hash: KeyHash) {
        self.prefetch(tag(hash));
    }
}

impl<V: SlotValue> Entries<V> {
    /// Updates `hint` from the current index.
    #[inline]
    pub(in crate::cache) fn update_hint(&self, hint: &IndexHint) {
        self.index.update_hint(hint);
    }

    /// Prefetches the hash's first candidate slot and returns its number.
    #[inline]
    pub(in crate::cache) fn prefetch_slot(&self, hash: KeyHash) -> Option<usize> {
        let slot = self.index.find(tag(hash), |_| true)?;
        prefetch(&self.slots[slot]);
        Some(slot)
    }

    /// Prefetches the entry in a slot.
    #[inline]
    pub(in crate::cache) fn prefetch_value(&self, slot: usize) {
        if let Some(slot) = self.slots.get(slot) {
            slot.value.prefetch();
        }
    }
}
