//! Interned entry metadata: group, stamps, kind and stale windows.
//!
//! An entry holds an 8-byte pointer to its [`Terms`] instead of 26 bytes of fields. Each thread has its own interner,
//! so insertions do not contend. Distinct values are few: they arise from resets, changed stale windows and new owners.

use std::cell::RefCell;
use std::collections::HashSet;
use std::hash::{BuildHasherDefault, Hash, Hasher};

use triomphe::Arc;

use super::entry::Kind;
use crate::ids::{Generation, GroupId, Tenure};
use crate::overload::shares::NumberHasher;

/// Minimum interner size at which unused values are purged. After a purge, the threshold is twice the remaining size.
const KEPT_MIN: usize = 1_024;

/// Metadata common to many entries. Aligned to a cache line, to avoid false sharing with its reference count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(align(64))]
pub(super) struct Terms {
    pub(super) group: GroupId,
    pub(super) generation: Generation,
    pub(super) tenure: Tenure,
    /// The stale windows, before clamping to the maximum total lifetime.
    pub(super) stale_ms: u32,
    pub(super) stale_if_error_ms: u32,
    pub(super) kind: Kind,
    pub(super) filler: Filler,
}

/// Which member an entry comes from, and in what role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Filler {
    /// This member as the owner, or the previous owner.
    Owner,
    /// This member, in place of the owner.
    Standby,
    /// The owner, with this member as its standby.
    Copy,
}

/// Includes the stale windows, because entries transferred from older releases can have many distinct ones.
impl Hash for Terms {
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
struct Known {
    all: HashSet<Arc<Terms>, BuildHasherDefault<NumberHasher>>,
    /// The size at which unused values are purged.
    full_at: usize,
}

thread_local! {
    static KNOWN: RefCell<Known> = RefCell::default();
}

impl Terms {
    /// Returns this thread's interned copy.
    pub(super) fn shared(&self) -> Arc<Self> {
        KNOWN.with_borrow_mut(|known| known.shared(self))
    }
}

impl Known {
    fn shared(&mut self, terms: &Terms) -> Arc<Terms> {
        if let Some(known) = self.all.get(terms) {
            return Arc::clone(known);
        }
        if self.all.len() >= self.full_at {
            self.all.retain(|terms| !terms.is_unique());
            self.full_at = KEPT_MIN.max(2 * self.all.len());
        }
        let new = Arc::new(*terms);
        self.all.insert(Arc::clone(&new));
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms(tenure: u64) -> Terms {
        Terms {
            group: GroupId(3),
            generation: Generation(2),
            tenure: Tenure(tenure),
            stale_ms: 50,
            stale_if_error_ms: 200,
            kind: Kind::Value,
            filler: Filler::Owner,
        }
    }

    #[test]
    fn the_same_terms_are_kept_once_and_different_ones_apart() {
        let mut known = Known::default();
        let first = known.shared(&terms(1));
        assert!(Arc::ptr_eq(&first, &known.shared(&terms(1))));
        let other = Terms {
            kind: Kind::Negative,
            ..terms(1)
        };
        assert_eq!(*known.shared(&other), other);
        assert_eq!(known.all.len(), 2);
    }

    #[test]
    fn terms_that_no_entry_has_are_forgotten_in_the_end() {
        let mut known = Known::default();
        let held = known.shared(&terms(0));
        for tenure in 1..20 * KEPT_MIN as u64 {
            known.shared(&terms(tenure));
            assert!(known.all.len() <= KEPT_MIN);
        }
        assert!(Arc::ptr_eq(&held, &known.shared(&terms(0))));
    }
}
