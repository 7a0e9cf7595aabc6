//! Metric handles per cache group, created on first use.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::Arc;

use parking_lot::RwLock;

use gcache_core::topology::model::group::CacheGroup;
use gcache_types::overload::permits::NumberHasher;

/// The handles `T` of each group. Clones share them. Groups come from the topology, which limits label cardinality.
///
/// A group that is recreated under the same name has a new ID, and replaces the old entry.
pub struct ByGroup<T> {
    entries: Arc<RwLock<Entries<T>>>,
}

/// Keyed by group ID.
type Entries<T> = HashMap<u64, Entry<T>, BuildHasherDefault<NumberHasher>>;

struct Entry<T> {
    handles: T,
    name: Arc<str>,
}

impl<T> Clone for ByGroup<T> {
    fn clone(&self) -> Self {
        Self {
            entries: Arc::clone(&self.entries),
        }
    }
}

impl<T> Default for ByGroup<T> {
    fn default() -> Self {
        Self {
            entries: Arc::default(),
        }
    }
}

impl<T> ByGroup<T> {
    /// Calls `f` with the handles of `group`, which `init` creates on first use.
    pub fn with_group(&self, group: &CacheGroup, init: impl FnOnce(&str) -> T, f: impl FnOnce(&T)) {
        let id = u64::from(group.id.0);
        if let Some(entry) = self.entries.read().get(&id) {
            return f(&entry.handles);
        }
        let mut entries = self.entries.write();
        entries.retain(|other, entry| *other == id || *entry.name != *group.name);
        let entry = entries.entry(id).or_insert_with(|| Entry {
            handles: init(&group.name),
            name: Arc::clone(&group.name),
        });
        f(&entry.handles);
    }
}
