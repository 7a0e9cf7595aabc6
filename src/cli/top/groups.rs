//! The statistics of each cache group over one interval, summed over all processes. Pure.

use std::collections::BTreeMap;

use serde::Serialize;

use super::rates::Selection;
use gcache_runtime::metrics::LOADED_KEYS;

/// Outcomes of loads that are not server errors.
const SUCCESSFUL_LOADS: [&str; 3] = ["found", "absent", "bad-key"];

/// The statistics of a cache group.
#[derive(Clone, Debug, Default, Serialize, PartialEq)]
pub(super) struct GroupRow {
    pub(super) name: String,
    /// Reads of a statement group. Otherwise lookups at nodes, which exclude hits in a frontend's near cache.
    pub(super) calls_per_second: f64,
    pub(super) hit_ratio: Option<f64>,
    /// Failed loads, and lookups that returned a cached failure.
    pub(super) failed_per_second: f64,
    /// Lookups rejected by load shedding.
    pub(super) shed_per_second: f64,
    pub(super) p99_seconds: Option<f64>,
    pub(super) origin_keys_per_second: f64,
    pub(super) entries: f64,
    pub(super) memory_bytes: f64,
}

/// Returns a row for each of `names`, sorted by name, including idle groups.
pub(super) fn group_rows(names: &[&str], all: &Selection<'_>) -> Vec<GroupRow> {
    let mut by_group: BTreeMap<&str, Selection<'_>> = BTreeMap::new();
    for &name in names {
        by_group.insert(name, Selection::default());
    }
    for series in &all.0 {
        if let Some(group) = by_group.get_mut(series.sample.label("group")) {
            group.0.push(*series);
        }
    }
    let rows = by_group.iter().map(|(name, series)| row(name, series));
    rows.collect()
}

/// Returns the failed loads, and the lookups that returned a cached failure, per second.
pub(super) fn failed_loads(series: &Selection<'_>) -> f64 {
    let is_failure = |outcome: &str| !SUCCESSFUL_LOADS.contains(&outcome);
    series.rate_where(LOADED_KEYS, "outcome", is_failure) + series.calls("error-hit")
}

fn row(name: &str, series: &Selection<'_>) -> GroupRow {
    let reads = series.reads(series);
    GroupRow {
        name: name.to_owned(),
        calls_per_second: reads.per_second,
        hit_ratio: reads.hit_ratio(),
        failed_per_second: failed_loads(series),
        shed_per_second: series.rate("gcache_node_refused_calls_total")
            + series.rate("gcache_frontend_refused_calls_total"),
        p99_seconds: series.p99("gcache_frontend_group_request_seconds_bucket"),
        origin_keys_per_second: series.rate(LOADED_KEYS),
        entries: series.value("gcache_cache_group_entries"),
        memory_bytes: series.value("gcache_cache_group_memory_bytes"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::rates::rates;
    use super::super::roster::tests::scrape;
    use super::*;
    use crate::cli::top::stats::Stats;

    #[test]
    fn a_group_sums_its_own_series_over_all_nodes() {
        let text = r#"gcache_node_calls_total{group="a",outcome="hit"} 6
gcache_node_calls_total{group="a",outcome="miss"} 1
gcache_node_calls_total{group="a",outcome="error-hit"} 1
gcache_node_calls_total{group="a",outcome="deleted"} 50
gcache_node_calls_total{group="removed",outcome="hit"} 50
gcache_node_refused_calls_total{group="a",limit="max_waiters"} 5
gcache_origin_loaded_keys_total{group="a",outcome="timeout"} 1
gcache_origin_loaded_keys_total{group="a",outcome="absent"} 2
gcache_cache_group_entries{group="a"} 7"#;
        let before = ["n1", "n2"].map(|name| scrape(name, "other 1"));
        let after = ["n1", "n2"].map(|name| scrape(name, text));
        let rates = rates(&before, &after, Duration::from_secs(1));
        let busy = GroupRow {
            name: "a".into(),
            calls_per_second: 16.0,
            hit_ratio: Some(0.75),
            failed_per_second: 4.0,
            shed_per_second: 10.0,
            origin_keys_per_second: 6.0,
            entries: 14.0,
            ..GroupRow::default()
        };
        let idle = GroupRow {
            name: "idle".into(),
            ..GroupRow::default()
        };
        assert_eq!(Stats::new(&[], &rates, &["idle", "a"]).groups, [busy, idle]);
    }

    #[test]
    fn a_statement_counts_once_however_many_versions_it_looks_up() {
        let node = r#"gcache_process_info{node="n1",role="node"} 1
gcache_node_calls_total{group="app",outcome="hit"} 25
gcache_node_calls_total{group="app",outcome="miss"} 2
gcache_node_calls_total{group="app",outcome="refused"} 4
gcache_node_calls_total{group="rows",outcome="hit"} 6
gcache_node_calls_total{group="rows",outcome="miss"} 2"#;
        let frontend = r#"gcache_frontend_statement_reads_total{group="app",result="hit"} 2
gcache_frontend_statement_reads_total{group="app",result="load"} 2
gcache_frontend_statement_reads_total{group="app",result="uncached"} 4
gcache_frontend_statement_near_hits_total{group="app"} 1
gcache_frontend_hot_answers_total{node="f1"} 1"#;
        let before = ["n1", "f1"].map(|name| scrape(name, "other 1"));
        let after = [scrape("n1", node), scrape("f1", frontend)];
        let rates = rates(&before, &after, Duration::from_secs(1));
        let stats = Stats::new(&[], &rates, &["app", "rows"]);
        let groups = (stats.groups.iter()).map(|it| (it.calls_per_second, it.hit_ratio));
        assert_eq!(
            groups.collect::<Vec<_>>(),
            [(8.0, Some(0.25)), (8.0, Some(0.75))]
        );
        assert_eq!((stats.totals.reads, stats.hit_ratio), (16.0, Some(0.5)));
        assert_eq!(stats.processes[0].hit_ratio, Some(0.75));
    }
}
