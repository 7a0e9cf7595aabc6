//! In-place replacement of entries for defragmentation. Access statistics and expiry times are preserved.

use std::ops::ControlFlow;

use super::{Cursor, Entries, SlotValue};

impl<V: SlotValue> Entries<V> {
    /// Advances until `replacement` breaks. Each value that it returns replaces the visited entry, and the replaced
    /// entry is appended to `old`.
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
}
