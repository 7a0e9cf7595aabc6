//! Metric handles per cache group, created on first use.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::overload::shares::NumberHasher;
use crate::topology::model::group::Group;

/// The handles `T` of each group. Clones share them. Groups come from the topology, which limits label cardinality.
///
/// A group that is recreated under the same name has a new ID, and replaces the old entry.
pub struct ByGroup<T> {
    known: Arc<RwLock<Known<T>>>,
}

/// Keyed by group ID.
type Known<T> = HashMap<u64, OfGroup<T>, BuildHasherDefault<NumberHasher>>;

struct OfGroup<T> {
    handles: T,
    name: Arc<str>,
}

impl<T> Clone for ByGroup<T> {
    fn clone(&self) -> Self {
        Self {
            known: Arc::clone(&self.known),
        }
    }
}

impl<T> Default for ByGroup<T> {
    fn default() -> Self {
        Self {
            known: Arc::default(),
        }
    }
}

impl<T> ByGroup<T> {
    /// Calls `act` with the handles of `group`, which `make` creates on first use.
    pub fn with(&self, group: &Group, make: impl FnOnce(&str) -> T, act: impl FnOnce(&T)) {
        let id = u64::from(group.id.0);
        if let Some(known) = self.known.read().get(&id) {
            return act(&known.handles);
        }
        let mut known = self.known.write();
        known.retain(|other, known| *other == id || *known.name != *group.name);
        let of_group = known.entry(id).or_insert_with(|| OfGroup {
            handles: make(&group.name),
            name: Arc::clone(&group.name),
        });
        act(&of_group.handles);
    }
}
