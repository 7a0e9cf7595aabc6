//! Each group's reads and loads since the processes started, and why its entries were removed. Pure.

use serde::Serialize;

use super::rates::{STATEMENT_READS, Selection};
use gcache_runtime::metrics::LOADED_KEYS;

/// The totals of a cluster.
#[derive(Clone, Debug, Default, Serialize, PartialEq)]
pub(super) struct Totals {
    /// The reads of all groups, and the near-cache hits of keys, which are not counted by group.
    pub(super) reads: f64,
    pub(super) loads: f64,
    /// Statements that gcache has sent on its own account, and keys that it has reloaded to check them.
    pub(super) probes: f64,
    /// Compares counts: negative if the loads and probes outnumber the reads, and `None` without reads.
    pub(super) saved_ratio: Option<f64>,
    pub(super) groups: Vec<GroupTotals>,
}

/// The totals of a group.
#[derive(Clone, Debug, Default, Serialize, PartialEq)]
pub(super) struct GroupTotals {
    pub(super) name: String,
    pub(super) reads: f64,
    /// Keys or results read from the database, including refreshes.
    pub(super) loads: f64,
    pub(super) saved_ratio: Option<f64>,
    pub(super) expired: f64,
    pub(super) evicted: f64,
    /// Entries removed because their row changed, or on request.
    pub(super) invalidated: f64,
    /// Entries voided by a reset, a lost partition, or a change that a statement depends on.
    pub(super) reset: f64,
}

impl Totals {
    pub(super) fn new(names: &[&str], all: &Selection<'_>) -> Self {
        let mut groups: Vec<GroupTotals> = names
            .iter()
            .map(|name| group(name, &all.totals_of(name)))
            .collect();
        groups.sort_by(|left, right| right.reads.total_cmp(&left.reads));
        let sum =
            |field: fn(&GroupTotals) -> f64| groups.iter().fold(0.0, |sum, it| sum + field(it));
        let reads = sum(|it| it.reads) + all.value("gcache_frontend_hot_answers_total")
            - all.value("gcache_frontend_statement_near_hits_total");
        let (loads, probes) = (
            sum(|it| it.loads),
            all.value("gcache_origin_probes_total") + all.value("gcache_changes_checks_total"),
        );
        Self {
            reads,
            loads,
            probes,
            saved_ratio: saved_ratio(reads, loads + probes),
            groups,
        }
    }
}

fn saved_ratio(reads: f64, cost: f64) -> Option<f64> {
    (reads > 0.0).then(|| 1.0 - cost / reads)
}

fn group(name: &str, totals: &Selection<'_>) -> GroupTotals {
    let statements =
        |results: &[&str]| totals.rate_where(STATEMENT_READS, "result", |it| results.contains(&it));
    // A statement group's lookups and loads include those of its versions, which do not reach the database.
    let (reads, loads) = if totals.0.iter().any(|it| it.sample.name == STATEMENT_READS) {
        (
            totals.rate(STATEMENT_READS),
            statements(&["load", "uncached", "unmatched", "failed"]),
        )
    } else {
        (totals.lookups(), totals.rate(LOADED_KEYS))
    };
    let removed = |cause: &str| {
        totals.rate_where("gcache_cache_group_removed_entries_total", "cause", |it| {
            it == cause
        })
    };
    GroupTotals {
        name: name.to_owned(),
        reads,
        loads,
        saved_ratio: saved_ratio(reads, loads),
        expired: removed("expired"),
        evicted: removed("evicted"),
        invalidated: removed("deleted"),
        reset: removed("voided"),
    }
}
