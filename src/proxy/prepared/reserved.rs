//! The statements that the proxy keeps prepared in a session for the shapes that it looks up most. Pure.
//!
//! They halve what a hit costs the server: a *short check* replaces the full one, and a *twin* of a simple query is
//! described without being analyzed again.

use std::sync::Arc;

use crate::proxy::check::queries::Objects;

/// With the limit of a twin's text, this bounds the backend's memory to a few MiB.
const MAX_SLOTS: usize = 64;
pub(crate) const MAX_TWIN_BYTES: usize = 4 << 10;

pub(crate) struct Slot {
    /// They belong to one shape.
    objects: Arc<Objects>,
    number: usize,
    pub(crate) has_short_check: bool,
    pub(crate) has_twin: bool,
}

impl Slot {
    pub(crate) fn check_name(&self) -> String {
        format!("_gcache_proxy_check_{}", self.number)
    }

    pub(crate) fn twin_name(&self) -> String {
        format!("_gcache_proxy_read_{}", self.number)
    }
}

/// The most recently used is last.
#[derive(Default)]
pub(crate) struct Slots(Vec<Slot>);

impl Slots {
    /// The slot of a shape, which takes the names of the least recently used one if it must.
    pub(crate) fn get(&mut self, objects: &Arc<Objects>) -> &mut Slot {
        let found = self
            .0
            .iter()
            .rposition(|it| Arc::ptr_eq(&it.objects, objects));
        let slot = found.map(|it| self.0.remove(it)).unwrap_or_else(|| Slot {
            objects: Arc::clone(objects),
            number: if self.0.len() < MAX_SLOTS {
                self.0.len()
            } else {
                self.0.remove(0).number
            },
            has_short_check: false,
            has_twin: false,
        });
        self.0.push_mut(slot)
    }
}
