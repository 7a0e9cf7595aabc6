//! Storage for the released methods that return references to groups. Pure.

use std::sync::{Arc, OnceLock};

use super::group::Group;
// An import cycle: the methods in `topology` populate the mirror.
use super::topology::Revision;

/// The groups of a state or view in their released form, converted on first use.
///
/// Cloning yields an empty mirror, and a state modifies its groups only in a fresh clone, so the mirror is never stale.
#[derive(Debug, Default)]
pub(crate) struct Mirror {
    /// Ordered by ID.
    pub(super) groups: OnceLock<Box<[Arc<Group>]>>,
    pub(super) revisions: OnceLock<Box<[Revision]>>,
}

impl Clone for Mirror {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// Always equal, because the mirror is derived data and must not affect the comparison of states.
impl PartialEq for Mirror {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
