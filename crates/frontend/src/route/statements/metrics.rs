//! Counts the reads of statement groups.

use metrics::Counter;

use crate::route::Routed;
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::proto::Status;
use gcache_runtime::metrics::{ByGroup, Registry};

/// The `result` label of a read.
#[derive(Clone, Copy)]
pub(super) enum ResultLabel {
    Hit,
    Load,
    Uncached(Reason),
    Unmatched,
    Failed,
}

/// The `reason` label of an uncached read, as an index into [`REASONS`].
#[derive(Clone, Copy)]
pub(super) enum Reason {
    Starting,
    Arguments,
    Bypass,
    Unverified,
    Declined,
    TooLarge,
    Overloaded,
    Timeout,
}

const REASONS: [&str; 8] = [
    "starting",
    "arguments",
    "bypass",
    "unverified",
    "declined",
    "too-large",
    "overloaded",
    "timeout",
];

impl ResultLabel {
    /// The label once a null reply has replaced `response`.
    pub(super) fn declined(self, response: &Routed) -> Self {
        Self::Uncached(match (self, response.reply.answer.status()) {
            (Self::Uncached(reason), _) => reason,
            (_, Status::BadKey) => Reason::Arguments,
            (_, Status::TooLarge) => Reason::TooLarge,
            (_, Status::Overloaded) => Reason::Overloaded,
            (_, Status::OriginTimeout | Status::Deadline) => Reason::Timeout,
            _ if response.advice.skip.is_some() => Reason::Declined,
            _ => Reason::Unverified,
        })
    }
}

#[derive(Clone)]
pub(in crate::route) struct StatementMetrics {
    registry: Registry,
    groups: ByGroup<GroupMetrics>,
}

struct GroupMetrics {
    hit: Counter,
    load: Counter,
    uncached: Counter,
    unmatched: Counter,
    failed: Counter,
    reasons: [Counter; REASONS.len()],
    near_hits: Counter,
}

impl GroupMetrics {
    fn register(registry: &Registry, name: &str) -> Self {
        let group = ("group", name);
        let reads = |result| {
            let labels = [group, ("result", result)];
            registry.counter("gcache_frontend_statement_reads_total", &labels)
        };
        Self {
            hit: reads("hit"),
            load: reads("load"),
            uncached: reads("uncached"),
            unmatched: reads("unmatched"),
            failed: reads("failed"),
            reasons: REASONS.map(|reason| {
                let labels = [group, ("reason", reason)];
                registry.counter("gcache_frontend_statement_uncached_reads_total", &labels)
            }),
            near_hits: registry.counter("gcache_frontend_statement_near_hits_total", &[group]),
        }
    }
}

impl StatementMetrics {
    pub(in crate::route) fn new(registry: &Registry) -> Self {
        Self {
            registry: registry.clone(),
            groups: ByGroup::default(),
        }
    }

    pub(in crate::route) fn register_group(&self, group: &CacheGroup) {
        if group.definition.statements().is_some() {
            self.with_group(group, |_| ());
        }
    }

    pub(super) fn count(&self, group: &CacheGroup, result: ResultLabel) {
        self.with_group(group, |counters| match result {
            ResultLabel::Hit => counters.hit.increment(1),
            ResultLabel::Load => counters.load.increment(1),
            ResultLabel::Uncached(reason) => {
                counters.uncached.increment(1);
                counters.reasons[reason as usize].increment(1);
            }
            ResultLabel::Unmatched => counters.unmatched.increment(1),
            ResultLabel::Failed => counters.failed.increment(1),
        });
    }

    pub(super) fn count_near_hit(&self, group: &CacheGroup) {
        self.with_group(group, |counters| counters.near_hits.increment(1));
    }

    fn with_group(&self, group: &CacheGroup, update: impl FnOnce(&GroupMetrics)) {
        let register = |name: &str| GroupMetrics::register(&self.registry, name);
        self.groups.with_group(group, register, update);
    }
}
