//! Exports entries for a transfer, frequently used ones first.

use super::{Cursor, Entries, Held, History};
use crate::ids::Partition;

/// The position of a two-pass export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::cache) struct Tour {
    cursor: Cursor,
    /// Whether the pass over frequently used entries is complete.
    is_second: bool,
}

impl<V: Held> Entries<V> {
    /// Passes entries of the partitions that satisfy `is_meant` to `look`, until it returns false. Visits at most
    /// `entries` entries in `slots` slots. Returns whether the export is complete.
    ///
    /// The table may change between calls. Every entry that exists throughout is visited at least once, unless it gains
    /// four or more accesses between the two passes.
    pub(in crate::cache) fn show(
        &self,
        tour: &mut Tour,
        (slots, entries): (usize, usize),
        is_meant: impl Fn(Partition) -> bool,
        mut look: impl FnMut(&V, History) -> bool,
    ) -> bool {
        let mut shown = 0;
        for _ in 0..slots {
            let next = tour.cursor.0.min(self.slots.len());
            let Some(next) = next.checked_sub(1) else {
                let is_over = tour.is_second;
                *tour = Tour {
                    is_second: true,
                    ..Tour::default()
                };
                if is_over {
                    return true;
                }
                continue;
            };
            let slot = &self.slots[next];
            // The first bits of a hash are its partition.
            let partition = Partition((slot.tag >> 20) as u16);
            let heat = slot.mark.heat();
            let is_due = match tour.is_second {
                true => !heat.is_higher(),
                false => heat.is_high(),
            };
            if is_due && is_meant(partition) {
                if shown == entries || !look(&slot.held, heat.history(self.now)) {
                    return false;
                }
                shown += 1;
            }
            tour.cursor.0 = next;
        }
        false
    }
}
