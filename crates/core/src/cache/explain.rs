//! Side-effect-free inspection of a key, for diagnostics.
//!
//! Nothing here records an access, removes an entry, joins a load or updates a counter. Invalid and expired entries are
//! also returned, because they help to explain a miss.

use super::Cache;
use super::entry::Entry;
use super::request::Role;
use crate::topology::view::Stamps;
use gcache_types::hash::KeyHash;
use gcache_types::ids::GroupId;

/// The validity of an entry's stamps under a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StampValidity {
    /// Servable in the given role, subject to its lifetime.
    Valid,
    /// Obsolete: invalid under this and every later view. The next lookup removes the entry.
    Void,
    /// Not servable in this role, but possibly in another role or under a newer view.
    Unused,
}

impl Cache {
    /// Returns the key's entry, servable or not, without side effects. Holds one shard lock briefly.
    #[must_use]
    pub fn peek(&self, group: GroupId, key: &[u8], hash: KeyHash) -> Option<Entry> {
        self.shard(hash).peek((group, key, hash)).cloned()
    }
}

impl Entry {
    /// Returns the entry's validity for these stamps and this role, ignoring its lifetime. `role` is `None` for a
    /// member that is neither the partition's owner nor its standby.
    #[must_use]
    pub fn worth(&self, stamps: &Stamps, role: Option<Role>) -> StampValidity {
        if self.is_obsolete(stamps) {
            StampValidity::Void
        } else if role.is_some_and(|role| self.is_valid(stamps, role)) {
            StampValidity::Valid
        } else {
            StampValidity::Unused
        }
    }
}
