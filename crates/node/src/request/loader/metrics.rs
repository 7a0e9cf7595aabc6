//! Loader metrics.

use std::time::Duration;

use metrics::{Counter, Gauge};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Limit, PendingLoad};
use gcache_core::cache::LoadErrorKind;
use gcache_core::topology::model::group::CacheGroup;
use gcache_postgres::Row;
use gcache_runtime::metrics::{ByGroup, Histogram, LOADED_KEYS, Registry};
use gcache_types::overload::queues::Class;

/// Each error kind with its per-key outcome label and its index in [`REASONS`].
const FAILURES: [(LoadErrorKind, &str, usize); 8] = [
    (LoadErrorKind::Unavailable, "unavailable", 1),
    (LoadErrorKind::Timeout, "timeout", 0),
    (LoadErrorKind::BadStatement, "bad-statement", 2),
    (LoadErrorKind::BadValue, "bad-value", 3),
    (LoadErrorKind::TooLarge, "too-large", 3),
    (LoadErrorKind::BadKey, "bad-key", 3),
    (LoadErrorKind::Overloaded, "overloaded", 4),
    (LoadErrorKind::Internal, "internal", 4),
];

/// Label values for the reason of a failed origin call.
const REASONS: [&str; 5] = ["timeout", "connection", "statement", "row", "other"];

/// The kinds of loads: misses and refreshes.
const KINDS: [&str; 2] = ["miss", "refresh"];

/// Minimum interval between warnings about oversize values of one group.
const OVERSIZE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The metrics of a loader.
pub(super) struct Metrics {
    registry: Registry,
    pub(super) queued: Gauge,
    batch: Histogram,
    /// Indexed by load kind, then by success (0) or failure (1).
    seconds: [[Histogram; 2]; 2],
    queueing: [Histogram; 2],
    flights: [Histogram; 2],
    waiters: Histogram,
    received_bytes: Counter,
    groups: ByGroup<GroupMetrics>,
    /// Only for statement groups. Indexed by whether the result was kept.
    revalidations: ByGroup<[Counter; 2]>,
}

/// The metrics of one group.
struct GroupMetrics {
    found: Counter,
    absent: Counter,
    oversize: Counter,
    oversize_logged: Mutex<Option<Instant>>,
    failed: [Counter; FAILURES.len()],
    refused: [Counter; Limit::LIMITS.len()],
    calls: [Counter; REASONS.len()],
    seconds: Histogram,
}

impl GroupMetrics {
    fn register(registry: &Registry, group: &str) -> Self {
        let keys = |outcome| {
            let labels = [("group", group), ("outcome", outcome)];
            registry.counter(LOADED_KEYS, &labels)
        };
        let refused = |limit| {
            let labels = [("group", group), ("limit", limit)];
            registry.counter("gcache_origin_refused_keys_total", &labels)
        };
        let calls = |reason| {
            let labels = [("group", group), ("reason", reason)];
            registry.counter("gcache_origin_failed_calls_total", &labels)
        };
        let labels = [("group", group)];
        Self {
            found: keys("found"),
            absent: keys("absent"),
            oversize: registry.counter("gcache_origin_oversize_keys_total", &labels),
            oversize_logged: Mutex::default(),
            failed: FAILURES.map(|(_, outcome, _)| keys(outcome)),
            refused: Limit::LIMITS.map(refused),
            calls: REASONS.map(calls),
            seconds: registry.histogram("gcache_origin_group_load_seconds", &labels),
        }
    }

    /// Counts and logs a value of `bytes` if it is too large to be cached.
    fn record_size(&self, group: &CacheGroup, bytes: u64) {
        let max_value_bytes = group.definition.max_value_bytes;
        if bytes <= max_value_bytes {
            return;
        }
        self.oversize.increment(1);
        let mut logged = self.oversize_logged.lock();
        if logged.is_none_or(|at| at.elapsed() >= OVERSIZE_LOG_INTERVAL) {
            *logged = Some(Instant::now());
            tracing::warn!(group = %group.name, bytes, max_value_bytes, "value exceeds max_value_bytes and is served uncached");
        }
    }
}

fn index(class: Class) -> usize {
    match class {
        Class::Miss => 0,
        Class::Refresh => 1,
    }
}

/// The index of an error kind in [`FAILURES`].
fn failure_index(failure: LoadErrorKind) -> usize {
    let index = FAILURES.iter().position(|(kind, ..)| *kind == failure);
    index.expect("FAILURES lists every kind")
}

impl Metrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let by_kind =
            |name: &'static str| KINDS.map(|kind| registry.histogram(name, &[("kind", kind)]));
        let seconds = |kind| {
            ["ok", "failed"].map(|outcome| {
                let labels = [("kind", kind), ("outcome", outcome)];
                registry.histogram("gcache_origin_load_seconds", &labels)
            })
        };
        Self {
            registry: registry.clone(),
            queued: registry.gauge("gcache_origin_queued_keys", &[]),
            batch: registry.histogram("gcache_origin_load_batch_keys", &[]),
            seconds: KINDS.map(seconds),
            queueing: by_kind("gcache_origin_queue_seconds"),
            flights: by_kind("gcache_node_flight_seconds"),
            waiters: registry.histogram("gcache_node_flight_waiters", &[]),
            received_bytes: registry.counter("gcache_origin_received_bytes_total", &[]),
            groups: ByGroup::default(),
            revalidations: ByGroup::default(),
        }
    }

    /// Registers a group's counters with the value 0.
    pub(super) fn register_group(&self, group: &CacheGroup) {
        self.with_group(group, |_| ());
        if group.definition.statements().is_some() {
            self.add_revalidations(group, false, 0);
        }
    }

    pub(super) fn add_revalidations(&self, group: &CacheGroup, is_kept: bool, count: u64) {
        let register = |name: &str| {
            ["load", "hit"].map(|result| {
                let labels = [("group", name), ("result", result)];
                self.registry
                    .counter("gcache_changes_revalidations_total", &labels)
            })
        };
        self.revalidations.with_group(group, register, |counters| {
            counters[usize::from(is_kept)].increment(count);
        });
    }

    fn with_group(&self, group: &CacheGroup, update: impl FnOnce(&GroupMetrics)) {
        let register = |name: &str| GroupMetrics::register(&self.registry, name);
        self.groups.with_group(group, register, update);
    }

    /// Records the queue time of a key that was added to a batch.
    pub(super) fn taken(&self, pending: &PendingLoad, class: Class) {
        self.queueing[index(class)].record(pending.submitted_at.elapsed());
    }

    /// Counts a key that was rejected by `limit`.
    pub(super) fn refused(&self, group: &CacheGroup, limit: &str) {
        self.with_group(group, |counters| {
            let index = Limit::LIMITS.iter().position(|label| *label == limit);
            if let Some(index) = index {
                counters.refused[index].increment(1);
            }
        });
    }

    /// Records the completion of a flight.
    pub(super) fn record_flight(
        &self,
        (group, class): (&CacheGroup, Class),
        pending: &PendingLoad,
        row: &Row,
    ) {
        self.flights[index(class)].record(pending.submitted_at.elapsed());
        self.waiters.record(pending.lead.awaited());
        self.with_group(group, |counters| match row {
            Ok(Some(value)) => {
                counters.found.increment(1);
                counters.record_size(group, value.len() as u64);
                self.received_bytes.increment(value.len() as u64);
            }
            Ok(None) => counters.absent.increment(1),
            Err(error) => counters.failed[failure_index(error.kind)].increment(1),
        });
    }

    /// Records a finished origin call. `failed` is the error kind if any key failed.
    pub(super) fn record_call(
        &self,
        (group, class): (&CacheGroup, Class),
        failed: Option<LoadErrorKind>,
        (keys, elapsed): (usize, Duration),
    ) {
        self.batch.record(keys);
        self.seconds[index(class)][usize::from(failed.is_some())].record(elapsed);
        self.with_group(group, |counters| {
            counters.seconds.record(elapsed);
            if let Some(failed) = failed {
                counters.calls[FAILURES[failure_index(failed)].2].increment(1);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failure_has_its_own_index_and_reason() {
        for kind in [
            LoadErrorKind::Unavailable,
            LoadErrorKind::Timeout,
            LoadErrorKind::BadStatement,
            LoadErrorKind::BadValue,
            LoadErrorKind::TooLarge,
            LoadErrorKind::BadKey,
            LoadErrorKind::Overloaded,
            LoadErrorKind::Internal,
        ] {
            let (listed, _, reason) = FAILURES[failure_index(kind)];
            assert!(listed == kind && reason < REASONS.len());
        }
    }
}
