//! What a look-up reads, fetched in three steps before it: `cache/ahead` takes them for many keys at once.

use super::{Entries, Held, IndexHint, tag};
use crate::cache::ahead::fetch;
use crate::hash::KeyHash;

impl IndexHint {
    /// Has the processor fetch the hash's bucket of the index.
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

    /// Has the processor fetch the slot that the index names, and returns its number.
    #[inline]
    pub(in crate::cache) fn fetch_slot(&self, hash: KeyHash) -> Option<usize> {
        let slot = self.index.find(tag(hash), |_| true)?;
        fetch(&self.slots[slot]);
        Some(slot)
    }

    /// Has it fetch what is held in a slot.
    #[inline]
    pub(in crate::cache) fn fetch_held(&self, slot: usize) {
        if let Some(slot) = self.slots.get(slot) {
            slot.held.fetch();
        }
    }
}
