//! The metrics of a node's read path and of its cache.

use std::time::Duration;

use metrics::{Counter, Gauge};

use gcache_core::cache::{Cache, Kind, REMOVAL_CAUSES};
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::{MemberIndex, Moving, Route, View};
use gcache_rpc::pipeline::outbox::SendMetrics;
use gcache_rpc::proto::Via;
use gcache_runtime::metrics::{
    ByGroup, CACHE_ENTRIES, CACHE_MEMORY, Histogram, NODE_CALLS, Registry,
};
use gcache_types::ids::{Epoch, NodeId};

/// The outcome of a call to an existing group. Each such call has exactly one outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallOutcome {
    /// A fresh cached value.
    Hit,
    /// A cached absence.
    NegativeHit,
    /// A cached error.
    ErrorHit,
    /// A stale value, while one refresh runs.
    Stale,
    /// A stale value, because the origin fails or too many callers wait.
    StaleIfError,
    /// A miss that started a load.
    Miss,
    /// A miss that joined a load in progress.
    Collapsed,
    /// A successful delete.
    Deleted,
    /// A successful expire request.
    Expired,
    /// This node does not serve the key.
    NotOwner,
    /// A limit was reached, or the key is invalid.
    Refused,
}

impl CallOutcome {
    const ALL: [(Self, &'static str); 11] = [
        (Self::Hit, "hit"),
        (Self::NegativeHit, "negative-hit"),
        (Self::ErrorHit, "error-hit"),
        (Self::Stale, "stale"),
        (Self::StaleIfError, "stale-if-error"),
        (Self::Miss, "miss"),
        (Self::Collapsed, "collapsed"),
        (Self::Deleted, "deleted"),
        (Self::Expired, "expired"),
        (Self::NotOwner, "not-owner"),
        (Self::Refused, "refused"),
    ];

    /// The outcome for a fresh entry of this kind.
    #[must_use]
    pub(crate) fn for_fresh(kind: Kind) -> Self {
        match kind {
            Kind::Value => Self::Hit,
            Kind::Negative => Self::NegativeHit,
            Kind::Error(_) => Self::ErrorHit,
        }
    }

    /// The outcome for a stale response.
    #[must_use]
    pub(crate) fn for_stale(via: Via) -> Self {
        if via == Via::StaleIfError {
            Self::StaleIfError
        } else {
            Self::Stale
        }
    }
}

/// How a read of a followed group was served, unless it was an ordinary one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FollowedOutcome {
    /// Served with the `behind` mark.
    Behind,
    /// Served immediately, because the change stream had passed the read's token.
    Covered,
    /// Served after waiting for a barrier.
    Waited,
    /// Served by an uncached query on the primary.
    Primary,
}

impl FollowedOutcome {
    /// In the order of the variants.
    const LABELS: [&str; 4] = ["behind", "covered", "waited", "primary"];
}

/// The settings that limit waiting calls, as label values.
const LIMITS: [&str; 6] = [
    "max_waiters",
    "max_waiters_per_key",
    "max_waiters_per_group",
    "max_in_flight",
    "max_in_flight_per_group",
    "max_unsent",
];

/// The call counters of one group.
struct GroupMetrics {
    by_outcome: [Counter; CallOutcome::ALL.len()],
    refused: [Counter; LIMITS.len()],
}

/// Counts calls by group and outcome.
#[derive(Clone)]
pub(crate) struct ReadMetrics {
    registry: Registry,
    groups: ByGroup<GroupMetrics>,
    followed: ByGroup<[Counter; FollowedOutcome::LABELS.len()]>,
    waiters: Histogram,
}

impl ReadMetrics {
    /// Registers the node-wide metrics. Per-group counters are registered on first use.
    #[must_use]
    pub(crate) fn register(registry: &Registry) -> Self {
        Self {
            registry: registry.clone(),
            groups: ByGroup::default(),
            followed: ByGroup::default(),
            waiters: registry.histogram("gcache_node_waiter_seconds", &[]),
        }
    }

    /// Registers a group's counters with the value 0.
    pub(crate) fn register_group(&self, group: &CacheGroup) {
        self.with_group(group, |_| ());
        if group.definition.is_followed() {
            self.with_followed(group, |_| ());
        }
    }

    fn with_followed(
        &self,
        group: &CacheGroup,
        update: impl FnOnce(&[Counter; FollowedOutcome::LABELS.len()]),
    ) {
        let register = |name: &str| {
            FollowedOutcome::LABELS.map(|outcome| {
                let labels = [("group", name), ("outcome", outcome)];
                self.registry.counter("gcache_changes_reads_total", &labels)
            })
        };
        self.followed.with_group(group, register, update);
    }

    /// Counts a read of a followed group, in addition to its [`CallOutcome`].
    pub(crate) fn count_followed(&self, group: &CacheGroup, outcome: FollowedOutcome) {
        self.with_followed(group, |counters| counters[outcome as usize].increment(1));
    }

    fn with_group(&self, group: &CacheGroup, update: impl FnOnce(&GroupMetrics)) {
        let register = |name: &str| GroupMetrics {
            by_outcome: CallOutcome::ALL.map(|(_, outcome)| {
                let labels = [("group", name), ("outcome", outcome)];
                self.registry.counter(NODE_CALLS, &labels)
            }),
            refused: LIMITS.map(|limit| {
                let labels = [("group", name), ("limit", limit)];
                let name = gcache_runtime::metrics::NODE_REFUSED_CALLS;
                self.registry.counter(name, &labels)
            }),
        };
        self.groups.with_group(group, register, update);
    }

    /// Counts a call of `group` that was rejected by the setting named `limit`.
    pub(crate) fn count_limited(&self, group: &CacheGroup, limit: &'static str) {
        self.with_group(group, |counters| {
            let index = LIMITS.iter().position(|label| *label == limit);
            if let Some(index) = index {
                counters.refused[index].increment(1);
            }
        });
    }

    /// Counts a call of `group`.
    pub(crate) fn count(&self, group: &CacheGroup, outcome: CallOutcome) {
        self.count_many(group, outcome, 1);
    }

    /// Counts `calls` calls of `group`.
    pub(crate) fn count_many(&self, group: &CacheGroup, outcome: CallOutcome, calls: u64) {
        // The discriminant is the index in ALL, which a test checks.
        self.with_group(group, |counters| {
            counters.by_outcome[outcome as usize].increment(calls);
        });
    }

    /// Records the wait time of a caller that joined a load.
    pub(crate) fn record_wait(&self, elapsed: Duration) {
        self.waiters.record(elapsed);
    }
}

/// The gauges of one group's share of the cache.
struct GroupGauges {
    bytes: Gauge,
    entries: Gauge,
    copied_bytes: Gauge,
    copies: Gauge,
    waiters: Gauge,
    removed: [Counter; REMOVAL_CAUSES],
}

/// Cache gauges and counters, which are set from the cache's statistics.
#[derive(Clone)]
pub(crate) struct CacheMetrics {
    registry: Registry,
    memory: Gauge,
    budget: Gauge,
    entries: Gauge,
    flights: Gauge,
    waiters: Gauge,
    stored: Counter,
    not_stored: Counter,
    /// By cause, in the order of [`CAUSES`].
    removed: [Counter; CAUSES.len()],
    evicted_ages: Histogram,
    groups: ByGroup<GroupGauges>,
}

/// Label values for the cause of an entry's removal.
const CAUSES: [&str; REMOVAL_CAUSES] = ["evicted", "expired", "displaced", "voided", "deleted"];

impl CacheMetrics {
    /// Registers the cache's metrics.
    #[must_use]
    pub(crate) fn register(registry: &Registry) -> Self {
        let removed = |cause| {
            let labels = [("cause", cause)];
            registry.counter("gcache_cache_removed_entries_total", &labels)
        };
        Self {
            registry: registry.clone(),
            memory: registry.gauge(CACHE_MEMORY, &[]),
            budget: registry.gauge("gcache_cache_budget_bytes", &[]),
            entries: registry.gauge(CACHE_ENTRIES, &[]),
            flights: registry.gauge("gcache_cache_flights", &[]),
            waiters: registry.gauge("gcache_cache_waiters", &[]),
            stored: registry.counter("gcache_cache_stored_entries_total", &[]),
            not_stored: registry.counter("gcache_cache_unstored_fills_total", &[]),
            removed: CAUSES.map(removed),
            evicted_ages: registry.histogram("gcache_cache_evicted_age_seconds", &[]),
            groups: ByGroup::default(),
        }
    }

    /// Publishes the cache's statistics, labeling each group with its name in `view`.
    pub(crate) fn publish(&self, cache: &Cache, view: &View) {
        let stats = cache.stats();
        self.memory.set(stats.bytes as f64);
        self.budget.set(cache.memory() as f64);
        self.entries.set(stats.entries as f64);
        self.flights.set(stats.flights as f64);
        self.waiters.set(stats.waiters as f64);
        let counts = &stats.counts;
        self.stored.absolute(counts.stored);
        self.not_stored.absolute(counts.rejected);
        let removed = [
            counts.evicted,
            counts.expired,
            counts.displaced,
            counts.voided,
            counts.deleted,
        ];
        for (counter, count) in self.removed.iter().zip(removed) {
            counter.absolute(count);
        }
        let ages = &counts.evicted_ages;
        let sum = Duration::from_millis(ages.sum_ms);
        self.evicted_ages.absolute(&ages.counts, sum);
        self.registry.show_groups(view);
        for group in view.cache_groups() {
            let share = stats.groups.get(&group.id).copied().unwrap_or_default();
            self.groups.with_group(
                group,
                |name| self.share(name),
                |gauges| {
                    gauges.bytes.set(share.bytes as f64);
                    gauges.entries.set(share.entries as f64);
                    gauges.copied_bytes.set(share.copied_bytes as f64);
                    gauges.copies.set(share.copies as f64);
                    gauges.waiters.set(share.waiters as f64);
                    for (counter, count) in gauges.removed.iter().zip(cache.removals(group.id)) {
                        counter.absolute(count);
                    }
                },
            );
        }
    }

    fn share(&self, group: &str) -> GroupGauges {
        let gauge = |name| self.registry.gauge(name, &[("group", group)]);
        GroupGauges {
            bytes: gauge("gcache_cache_group_memory_bytes"),
            entries: gauge("gcache_cache_group_entries"),
            copied_bytes: gauge("gcache_cache_group_copied_bytes"),
            copies: gauge("gcache_cache_group_copied_entries"),
            waiters: gauge("gcache_cache_group_waiters"),
            removed: CAUSES.map(|cause| {
                let labels = [("group", group), ("cause", cause)];
                self.registry
                    .counter("gcache_cache_group_removed_entries_total", &labels)
            }),
        }
    }
}

/// Gauges for this node's partitions and weight.
pub(crate) struct RingMetrics {
    epoch: Gauge,
    owned: Gauge,
    standby: Gauge,
    moving: [Gauge; 2],
    weight: Gauge,
    /// The epoch and member ID last published.
    published: (Epoch, NodeId),
}

impl RingMetrics {
    pub(crate) fn register(registry: &Registry) -> Self {
        let moving = |direction| {
            let labels = [("direction", direction)];
            registry.gauge("gcache_node_moving_partitions", &labels)
        };
        Self {
            epoch: registry.epoch(),
            owned: registry.gauge("gcache_node_owned_partitions", &[]),
            standby: registry.gauge("gcache_node_standby_partitions", &[]),
            moving: ["in", "out"].map(moving),
            weight: registry.gauge("gcache_node_weight_bytes", &[]),
            published: (Epoch(0), NodeId(0)),
        }
    }

    /// Publishes the assignments of member `me` in `view`.
    pub(crate) fn publish(&mut self, view: &View, me: NodeId) {
        let published = (view.epoch(), me);
        if std::mem::replace(&mut self.published, published) == published {
            return;
        }
        let index = view.index_of(me);
        let count = |role: fn(&Route) -> Option<MemberIndex>| {
            let is_local = |route: &Route| index.is_some() && role(route) == index;
            view.routes().filter(is_local).count() as f64
        };
        self.epoch.set(view.epoch().0 as f64);
        self.owned.set(count(|route| route.owner));
        self.standby.set(count(|route| route.standby));
        let moving = |end: fn(&Moving) -> NodeId| {
            let moving = view.moving().iter();
            moving.filter(|moving| end(moving) == me).count() as f64
        };
        self.moving[0].set(moving(|moving| moving.to));
        self.moving[1].set(moving(|moving| moving.from));
        let weight = view.member(me).map_or(0, |member| member.weight);
        self.weight.set(f64::from(weight) * MEBIBYTE);
    }
}

/// The unit of a member's weight.
const MEBIBYTE: f64 = 1_048_576.0;

/// Registers the gauge that shows whether the node holds no lease.
pub(crate) fn isolated(registry: &Registry) -> Gauge {
    registry.gauge("gcache_node_isolated_info", &[])
}

/// Registers the gauge of the remaining lease time.
pub(crate) fn lease_left(registry: &Registry) -> Gauge {
    registry.gauge("gcache_node_lease_left_seconds", &[])
}

/// Registers the gauge that shows whether the ring is paused.
pub(crate) fn paused(registry: &Registry) -> Gauge {
    registry.gauge("gcache_node_ring_paused_info", &[])
}

/// Registers the counter of directories that the node has deleted.
pub(crate) fn collected(registry: &Registry) -> Counter {
    registry.counter("gcache_node_collected_directories_total", &[])
}

/// Per-message pipeline metrics.
#[derive(Clone)]
pub(crate) struct BatchMetrics {
    /// Sizes of response batches.
    pub(crate) sent: SendMetrics,
    /// Time to process one message, excluding loads.
    pub(crate) served: Histogram,
}

impl BatchMetrics {
    pub(crate) fn register(registry: &Registry) -> Self {
        Self {
            sent: SendMetrics {
                items: registry.histogram("gcache_node_sent_batch_calls", &[]),
                // Frontends count the bytes, by zone.
                bytes: Counter::noop(),
            },
            served: registry.histogram("gcache_node_batch_seconds", &[]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_outcome_has_its_own_label() {
        for (index, (outcome, _)) in CallOutcome::ALL.iter().enumerate() {
            assert_eq!(*outcome as usize, index);
        }
    }
}
