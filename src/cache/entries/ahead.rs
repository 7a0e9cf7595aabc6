//! The three prefetch stages of a lookup: index bucket, slot and entry.

use super::{Entries, Held, IndexHint, tag};
use crate::cache::ahead::fetch;
use crate::hash::KeyHash;

impl IndexHint {
    /// Prefetches the hash's index bucket.
    #[inline]
    pub(in crate::cache) fn fetch_bucket(&self, hash: KeyHash) {
        self.fetch(tag(hash));
    }
}

impl<V: Held> Entries<V> {
    /// Makes `hint` describe the index as it is now.
    #[inline]
    pub(in crate::cache) fn update_hint(&self, hint: &IndexHint) {
        self.index.update_hint(hint);
    }

    /// Prefetches the hash's first candidate slot and returns its number.
    #[inline]
    pub(in crate::cache) fn fetch_slot(&self, hash: KeyHash) -> Option<usize> {
        let slot = self.index.find(tag(hash), |_| true)?;
        fetch(&self.slots[slot]);
        Some(slot)
    }

    /// Prefetches the entry in a slot.
    #[inline]
    pub(in crate::cache) fn fetch_held(&self, slot: usize) {
        if let Some(slot) = self.slots.get(slot) {
            slot.held.fetch();
        }
    }
}
