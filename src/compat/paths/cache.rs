//! Former names, kept for programs written against a1f2860.

use crate::cache::{
    Cache, Entry, ExportProgress, Invalidation, Receipt, Role, StampValidity, Stamps,
};
use crate::hash::PARTITIONS;
use crate::ids::{Millis, NodeId, Partition};

pub use crate::cache::{
    LoadOutcome as Outcome, REPORTED_EVERY_MS as TOLD_EVERY_MS, StreamId as Line, Worth as Standing,
};

impl Cache {
    /// Applies an invalidation from another member, without echoing it back.
    #[deprecated(note = "use `apply_void` or `apply_copied_void`")]
    pub fn told(&self, void: &Invalidation, from: NodeId, now: Millis) -> Vec<Receipt> {
        self.apply_copied_void(void, from, now)
    }
}

impl Entry {
    /// The former name of [`worth`](Self::worth).
    #[deprecated(note = "use `worth`")]
    #[must_use]
    pub fn standing(&self, stamps: &Stamps, role: Option<Role>) -> StampValidity {
        self.worth(stamps, role)
    }
}

impl ExportProgress {
    /// A walk over all partitions.
    #[deprecated(note = "use `over`")]
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

impl Default for ExportProgress {
    fn default() -> Self {
        Self::over((0..).take(PARTITIONS).map(Partition).collect())
    }
}
