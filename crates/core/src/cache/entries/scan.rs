//! Scans entries in slot order without recording accesses.

use super::{Cursor, Entries, SlotValue};

impl<V: SlotValue> Entries<V> {
    /// Returns up to `max` entries and advances the cursor past them.
    ///
    /// A scan returns every entry that exists throughout. Concurrent removals can cause duplicates.
    pub(in crate::cache) fn scan(
        &self,
        cursor: &mut Cursor,
        max: usize,
    ) -> impl Iterator<Item = &V> {
        let end = cursor.0.min(self.slots.len());
        cursor.0 = end.saturating_sub(max);
        self.slots[cursor.0..end].iter().map(|slot| &slot.value)
    }

    /// Returns up to `max` consecutive entries from a random slot, wrapping around.
    pub(in crate::cache) fn window(&self, random: usize, max: usize) -> impl Iterator<Item = &V> {
        let (before, after) = self.slots.split_at(random % self.slots.len().max(1));
        after.iter().chain(before).take(max).map(|slot| &slot.value)
    }
}
