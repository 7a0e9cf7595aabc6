//! Names the statements that the proxy keeps prepared in a session. Pure.
//!
//! These are the full check, and a *slot* for each shape that is looked up most. A slot halves what a hit costs the
//! server: a *short check* replaces the full one, and a *twin* of a simple query is described without being analyzed
//! again.

use std::sync::Arc;

/// The name of the proxy's temporary statement, portal and savepoint. Those of its other statements start with it.
pub(crate) const NAME: &[u8] = b"_gcache_proxy";

/// With the limit of a twin's text, this bounds the backend's memory to a few MiB.
const MAX_SLOTS: usize = 64;
const MAX_TWIN_BYTES: usize = 4 << 10;

pub(crate) fn is_reserved(name: &[u8]) -> bool {
    name.starts_with(NAME)
}

/// A statement of the proxy's. The caller must prepare a new one, or else forget it.
pub(crate) struct Name {
    pub(crate) name: String,
    /// Whether the server does not have it yet.
    pub(crate) is_new: bool,
}

/// Identifies the contents of a slot. Only its clones match it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SlotKey(Arc<()>);

pub(crate) struct Slot {
    key: SlotKey,
    number: usize,
    has_short_check: bool,
    has_twin: bool,
}

impl Slot {
    pub(crate) fn short_check(&mut self) -> Name {
        Name {
            name: format!("_gcache_proxy_check_{}", self.number),
            is_new: !std::mem::replace(&mut self.has_short_check, true),
        }
    }

    /// `None` if the text is too long to stay prepared.
    pub(crate) fn twin(&mut self, sql: &str) -> Option<Name> {
        (sql.len() <= MAX_TWIN_BYTES).then(|| Name {
            name: format!("_gcache_proxy_read_{}", self.number),
            is_new: !std::mem::replace(&mut self.has_twin, true),
        })
    }
}

#[derive(Default)]
pub(crate) struct Reserved {
    /// The form of the full check: the ID of gcache's session, and whether it takes a WAL token.
    check: Option<(u64, bool)>,
    /// The most recently used is last.
    slots: Vec<Slot>,
}

impl Reserved {
    pub(crate) fn has_check(&self) -> bool {
        self.check.is_some()
    }

    /// The full check. Another form than the last one also replaces the slots.
    pub(crate) fn check(&mut self, session_id: u64, has_token: bool) -> Name {
        let form = Some((session_id, has_token));
        let is_new = std::mem::replace(&mut self.check, form) != form;
        if is_new {
            self.forget_slots();
        }
        let name = "_gcache_proxy_check".to_owned();
        Name { name, is_new }
    }

    /// The slot with this key, which takes the names of the least recently used one if it must.
    pub(crate) fn slot(&mut self, key: &SlotKey) -> &mut Slot {
        let slots = &mut self.slots;
        let found = slots.iter().rposition(|it| Arc::ptr_eq(&it.key.0, &key.0));
        let slot = found.map(|it| slots.remove(it)).unwrap_or_else(|| Slot {
            key: key.clone(),
            number: if slots.len() < MAX_SLOTS {
                slots.len()
            } else {
                slots.remove(0).number
            },
            has_short_check: false,
            has_twin: false,
        });
        slots.push_mut(slot)
    }

    pub(crate) fn forget_slots(&mut self) {
        self.slots.clear();
    }

    pub(crate) fn forget(&mut self) {
        *self = Self::default();
    }
}
