//! Scans entries in slot order without recording accesses: for sampling, defragmentation and transfers.

use std::ops::ControlFlow;

use super::{Cursor, Entries, History, SlotValue};
use gcache_types::ids::Partition;

/// The position of a two-pass export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::cache) struct ExportCursor {
    cursor: Cursor,
    /// Whether the pass over frequently used entries is complete.
    is_second_pass: bool,
}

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

    /// Advances until `replacement` breaks. Each value that it returns replaces the visited entry, and the replaced
    /// entry is appended to `old`. Access statistics and expiry times are preserved.
    pub(in crate::cache) fn replace_each(
        &mut self,
        cursor: &mut Cursor,
        mut replacement: impl FnMut(&V) -> ControlFlow<(), Option<V>>,
        old: &mut Vec<V>,
    ) {
        cursor.0 = cursor.0.min(self.slots.len());
        while let Some(next) = cursor.0.checked_sub(1)
            && let ControlFlow::Continue(value) = replacement(&self.slots[next].value)
        {
            let slot = &mut self.slots[next];
            old.extend(value.map(|value| std::mem::replace(&mut slot.value, value)));
            cursor.0 = next;
        }
    }

    /// Passes entries of the partitions that satisfy `is_selected` to `visit`, until it returns false. Scans at most
    /// `max_slots` slots and visits at most `max_entries` entries. Returns whether the export is complete.
    ///
    /// Frequently used entries come first. The table may change between calls. Every entry that exists throughout is
    /// visited at least once, unless it gains four or more accesses between the two passes.
    pub(in crate::cache) fn export_batch(
        &self,
        export: &mut ExportCursor,
        (max_slots, max_entries): (usize, usize),
        is_selected: impl Fn(Partition) -> bool,
        mut visit: impl FnMut(&V, History) -> bool,
    ) -> bool {
        let mut visited = 0;
        for _ in 0..max_slots {
            let next = export.cursor.0.min(self.slots.len());
            let Some(next) = next.checked_sub(1) else {
                let is_finished = export.is_second_pass;
                *export = ExportCursor {
                    is_second_pass: true,
                    ..ExportCursor::default()
                };
                if is_finished {
                    return true;
                }
                continue;
            };
            let slot = &self.slots[next];
            // The first bits of a hash are its partition.
            let partition = Partition((slot.tag >> 20) as u16);
            let stats = slot.policy.stats();
            let is_due = if export.is_second_pass {
                !stats.is_very_frequent()
            } else {
                stats.is_frequent()
            };
            if is_due && is_selected(partition) {
                if visited == max_entries || !visit(&slot.value, stats.history(self.now)) {
                    return false;
                }
                visited += 1;
            }
            export.cursor.0 = next;
        }
        false
    }
}
