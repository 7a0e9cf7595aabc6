//! In-place replacement of entries for defragmentation. Access statistics and expiry times are preserved.

use std::ops::ControlFlow;

use super::{Cursor, Entries, Held};

impl<V: Held> Entries<V> {
    /// Advances until `renewed` breaks. Each value that it returns replaces the entry, which is appended to `old`.
    pub(in crate::cache) fn renew(
        &mut self,
        cursor: &mut Cursor,
        mut renewed: impl FnMut(&V) -> ControlFlow<(), Option<V>>,
        old: &mut Vec<V>,
    ) {
        cursor.0 = cursor.0.min(self.slots.len());
        while let Some(next) = cursor.0.checked_sub(1)
            && let ControlFlow::Continue(held) = renewed(&self.slots[next].held)
        {
            let slot = &mut self.slots[next];
            old.extend(held.map(|held| std::mem::replace(&mut slot.held, held)));
            cursor.0 = next;
        }
    }
}
