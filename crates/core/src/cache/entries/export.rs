//! Exports entries for a transfer, frequently used ones first.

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
    /// Passes entries of the partitions that satisfy `is_selected` to `visit`, until it returns false. Scans at most
    /// `max_slots` slots and visits at most `max_entries` entries. Returns whether the export is complete.
    ///
    /// The table may change between calls. Every entry that exists throughout is visited at least once, unless it gains
    /// four or more accesses between the two passes.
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
