//! The metrics of the reader and the spare.

use metrics::{Counter, Gauge};

use gcache_core::topology::model::follow::ResetReason;
use gcache_runtime::metrics::{Histogram, Registry};

/// Registered when the first group is followed, so that other clusters have no such series.
pub(super) struct ReaderMetrics {
    pub(super) is_reader: Gauge,
    pub(super) is_spare: Gauge,
    pub(super) stream_up: Gauge,
    pub(super) spare_ready: Gauge,
    pub(super) retained_bytes: Gauge,
    pub(super) max_retained_bytes: Gauge,
    pub(super) pending_bytes: Gauge,
    pub(super) unwritable_tables: Gauge,
    pub(super) ignored_updates: Counter,
    pub(super) invalidation: Histogram,
    registry: Registry,
}

impl ReaderMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let gauge = |name| registry.gauge(name, &[]);
        let assignment =
            |name| registry.gauge("gcache_changes_reader_info", &[("assignment", name)]);
        Self {
            is_reader: assignment("reader"),
            is_spare: assignment("spare"),
            stream_up: gauge("gcache_changes_stream_up"),
            spare_ready: gauge("gcache_changes_spare_ready"),
            retained_bytes: gauge("gcache_changes_retained_bytes"),
            max_retained_bytes: gauge("gcache_changes_max_retained_bytes"),
            pending_bytes: gauge("gcache_changes_pending_bytes"),
            unwritable_tables: gauge("gcache_changes_unwritable_tables"),
            ignored_updates: registry.counter("gcache_changes_ignored_updates_total", &[]),
            invalidation: registry.histogram("gcache_changes_invalidation_seconds", &[]),
            registry: registry.clone(),
        }
    }

    pub(super) fn resets(&self, group: &str, reason: ResetReason) -> Counter {
        let labels = [("group", group), ("reason", reason.name())];
        self.registry
            .counter("gcache_changes_resets_total", &labels)
    }

    /// Zeroes the gauges that describe a stream.
    pub(super) fn clear_stream(&self) {
        self.stream_up.set(0.0);
        self.spare_ready.set(0.0);
        self.retained_bytes.set(0.0);
        self.max_retained_bytes.set(0.0);
        self.pending_bytes.set(0.0);
    }
}
