//! Storage for the released methods that return references to groups. Pure.

use std::sync::{Arc, OnceLock};

use super::group::Group;
// An import cycle: the methods in that file fill the mirror.
use super::topology::Revision;

/// The groups of a state or view in their released form, converted on first use.
///
/// A clone is empty, and a state changes its groups only in a fresh clone, so the mirror is never outdated.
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

/// Derived data does not distinguish states.
impl PartialEq for Mirror {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
