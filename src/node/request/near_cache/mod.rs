//! Tracks and recalls the entries that frontends hold in their near caches.
//!
//! Current frontends hold stream leases, which [`Trackers`] records. Older ones use [`LegacyLoans`].
//!
//! Reads record the keys. A key is recalled before its delete is acknowledged, and the keys that a new view
//! affects before it is reported as applied.

mod loans;
pub(in crate::node) mod trackers;

use std::sync::Arc;

pub(in crate::node) use self::loans::Borrower;
use self::loans::LegacyLoans;
use self::trackers::{Settings, Trackers};
use crate::clock::Clock;
use crate::ids::Epoch;
use crate::metrics::Registry;
use crate::near_cache::Recall;

/// This node's record of all near caches. Clones share it.
#[derive(Clone)]
pub(in crate::node) struct NearCacheState {
    trackers: Trackers,
    loans: Arc<LegacyLoans>,
}

impl NearCacheState {
    /// Creates the empty state for a view with `epoch`. Per-key loans require a nonzero `settings.max_age`.
    pub(in crate::node) fn new(
        settings: Settings,
        epoch: Epoch,
        clock: Clock,
        registry: &Registry,
    ) -> Self {
        let trackers = Trackers::new(settings, epoch, clock, registry);
        let loans = Arc::new(LegacyLoans::new(settings.max_age, clock, trackers.clone()));
        Self { trackers, loans }
    }

    pub(in crate::node) fn trackers(&self) -> &Trackers {
        &self.trackers
    }

    pub(in crate::node) fn loans(&self) -> &LegacyLoans {
        &self.loans
    }

    /// Issues the recall of the view of `epoch`, and waits until no frontend can serve those keys. Per-key loans are all
    /// recalled.
    pub(in crate::node) async fn apply_view(&self, epoch: Epoch, recall: Recall) {
        let recalled = self.loans.recall_all();
        self.trackers.apply_view(epoch, &recall).await;
        recalled.wait().await;
    }
}
