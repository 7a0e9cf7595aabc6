//! Interned entry metadata: group, stamps, kind and stale windows.
//!
//! An entry holds an 8-byte pointer to its [`SharedMetadata`] instead of 26 bytes of fields. Each thread has its own
//! interner, so insertions do not contend. Distinct values are few: they arise from resets, changed stale windows and
//! new owners.

use std::cell::RefCell;
use std::collections::HashSet;
use std::hash::{BuildHasherDefault, Hash, Hasher};

use triomphe::Arc;

use super::load::LoadErrorKind;
use gcache_types::ids::{Generation, GroupId, Tenure};
use gcache_types::overload::permits::NumberHasher;

/// Minimum interner size at which unused values are purged. After a purge, the threshold is twice the remaining size.
const MIN_PURGE_SIZE: usize = 1_024;

/// Metadata common to many entries. Aligned to a cache line, to avoid false sharing with its reference count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(align(64))]
pub(super) struct SharedMetadata {
    pub(super) group: GroupId,
    pub(super) generation: Generation,
    pub(super) tenure: Tenure,
    /// The stale windows, before clamping to the maximum total lifetime.
    pub(super) stale_ms: u32,
    pub(super) stale_if_error_ms: u32,
    pub(super) kind: Kind,
    pub(super) source: FillSource,
}

/// Which member an entry comes from, and in what role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FillSource {
    /// Loaded by this member as the owner, or transferred from the previous owner.
    Owner,
    /// Loaded by this member as a standby, in place of the owner.
    Standby,
    /// Copied from the owner to this member as its standby.
    Copy,
}

/// Includes the stale windows, because entries transferred from older releases can have many distinct ones.
impl Hash for SharedMetadata {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.stale_ms.into());
        state.write_u64(self.stale_if_error_ms.into());
        state.write_u64(self.tenure.0);
        state.write_u64(self.generation.0.into());
        state.write_u64(self.group.0.into());
    }
}

/// One thread's interned values.
#[derive(Default)]
struct Interner {
    values: HashSet<Arc<SharedMetadata>, BuildHasherDefault<NumberHasher>>,
    /// The size at which unused values are purged.
    purge_at: usize,
}

thread_local! {
    static INTERNER: RefCell<Interner> = RefCell::default();
}

impl SharedMetadata {
    /// Returns this thread's interned copy.
    pub(super) fn intern(&self) -> Arc<Self> {
        INTERNER.with_borrow_mut(|interner| interner.intern(self))
    }
}

impl Interner {
    fn intern(&mut self, metadata: &SharedMetadata) -> Arc<SharedMetadata> {
        if let Some(existing) = self.values.get(metadata) {
            return Arc::clone(existing);
        }
        if self.values.len() >= self.purge_at {
            self.values.retain(|metadata| !metadata.is_unique());
            self.purge_at = MIN_PURGE_SIZE.max(2 * self.values.len());
        }
        let new = Arc::new(*metadata);
        self.values.insert(Arc::clone(&new));
        new
    }
}

/// The kind of result that an entry caches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The origin has the key; [`Entry::value`](super::Entry::value) is its value.
    Value,
    /// The origin has no such key; the value is empty.
    Negative,
    /// The load failed; the value is the message, see [`Entry::error`](super::Entry::error).
    Error(LoadErrorKind),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata(tenure: u64) -> SharedMetadata {
        SharedMetadata {
            group: GroupId(3),
            generation: Generation(2),
            tenure: Tenure(tenure),
            stale_ms: 50,
            stale_if_error_ms: 200,
            kind: Kind::Value,
            source: FillSource::Owner,
        }
    }

    #[test]
    fn equal_metadata_is_shared_and_different_metadata_is_not() {
        let mut interner = Interner::default();
        let first = interner.intern(&metadata(1));
        assert!(Arc::ptr_eq(&first, &interner.intern(&metadata(1))));
        let other = SharedMetadata {
            kind: Kind::Negative,
            ..metadata(1)
        };
        assert_eq!(*interner.intern(&other), other);
        assert_eq!(interner.values.len(), 2);
    }

    #[test]
    fn unused_metadata_is_eventually_freed() {
        let mut interner = Interner::default();
        let held = interner.intern(&metadata(0));
        for tenure in 1..20 * MIN_PURGE_SIZE as u64 {
            interner.intern(&metadata(tenure));
            assert!(interner.values.len() <= MIN_PURGE_SIZE);
        }
        assert!(Arc::ptr_eq(&held, &interner.intern(&metadata(0))));
    }
}
