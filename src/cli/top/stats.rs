//! The statistics of a cluster's processes, groups and client tokens over one interval, as `gcache top --json` prints
//! them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::rates::{STATEMENT_READS, Selection, Series};
use super::roster::{Address, NODE, address};
use super::totals::Totals;
use crate::cli::scrape::Sample;
use gcache_rpc::control_proto::Process;
use gcache_runtime::metrics::LOADED_KEYS;

const REQUESTS: &str = "gcache_frontend_request_seconds_count";
const LATENCY_BUCKETS: &str = "gcache_frontend_request_seconds_bucket";

/// Outcomes of loads that are not server errors.
const SUCCESSFUL_LOADS: [&str; 3] = ["found", "absent", "bad-key"];

/// The statistics of a cluster.
#[derive(Clone, Debug, Default, Serialize, PartialEq)]
pub(super) struct Stats {
    /// The nodes that claim leadership; normally one.
    pub(super) leaders: Vec<String>,
    pub(super) requests_per_second: f64,
    pub(super) failed_per_second: f64,
    /// None without reads.
    pub(super) hit_ratio: Option<f64>,
    pub(super) p99_seconds: Option<f64>,
    pub(super) origin_keys_per_second: f64,
    pub(super) moving_partitions: f64,
    /// Nodes, then frontends, each by name.
    pub(super) processes: Vec<Row>,
    pub(super) groups: Vec<GroupRow>,
    pub(super) tokens: Vec<TokenRow>,
    pub(super) statements: Vec<StatementRow>,
    pub(super) totals: Totals,
}

/// The condition of a process. The serialized names are part of the JSON format.
#[derive(Clone, Copy, Debug, Default, Serialize, PartialEq, Eq)]
pub(super) enum Status {
    #[serde(rename = "leads")]
    Leader,
    #[serde(rename = "up")]
    Follower,
    #[serde(rename = "serves")]
    Frontend,
    #[serde(rename = "no lease")]
    NoLease,
    #[default]
    #[serde(rename = "no answer")]
    Lost,
}

/// The statistics of a process.
#[derive(Clone, Debug, Default, Serialize, PartialEq)]
pub(super) struct Row {
    pub(super) name: String,
    pub(super) role: String,
    pub(super) zone: String,
    /// The commit of its executable. Empty if the process is unreachable or too old to report one.
    pub(super) commit: String,
    pub(super) state: Status,
    /// Whether the process responds, but fails `/readyz`.
    pub(super) is_unready: bool,
    /// Lookups at a node, requests at a frontend.
    pub(super) calls_per_second: f64,
    pub(super) hit_ratio: Option<f64>,
    pub(super) failed_per_second: f64,
    pub(super) p99_seconds: Option<f64>,
    pub(super) origin_keys_per_second: f64,
    pub(super) cores: f64,
    pub(super) resident_bytes: f64,
}

impl Stats {
    /// Aggregates `rates`. Each process in `roster` whose address has no metrics is reported as lost.
    pub(super) fn new(
        roster: &[Process],
        rates: &BTreeMap<Address, Selection<'_>>,
        groups: &[&str],
    ) -> Self {
        let series = rates.values().flat_map(|selection| &selection.0);
        let all = Selection(series.copied().collect());
        let (mut processes, mut leaders) = (Vec::new(), Vec::new());
        for selection in rates.values() {
            for info in identities(selection) {
                let name = info.label("node");
                // Series without a node label describe the whole OS process.
                let is_for_process =
                    |series: &Series<'_>| ["", name].contains(&series.sample.label("node"));
                let process_series =
                    Selection(selection.0.iter().copied().filter(is_for_process).collect());
                if process_series.value("gcache_raft_leader_info") > 0.0 {
                    leaders.push(name.to_owned());
                }
                processes.push(Row::new(info, &process_series, &all));
            }
        }
        for process in roster {
            let selection = rates.get(&address(process));
            if selection.is_none_or(|selection| identities(selection).is_empty()) {
                processes.push(Row {
                    name: process.name.clone(),
                    role: process.role.clone(),
                    zone: process.zone.clone(),
                    ..Row::default()
                });
            }
        }
        processes.sort_by_cached_key(|row| (!row.is_node(), row.name.clone()));
        Self {
            leaders,
            requests_per_second: requests(&all),
            failed_per_second: failed_requests(&all),
            hit_ratio: all.reads(&all).hit_ratio(),
            p99_seconds: all.p99(LATENCY_BUCKETS),
            origin_keys_per_second: all.rate(LOADED_KEYS),
            // Both the source and the destination node count each move.
            moving_partitions: all.value("gcache_node_moving_partitions") / 2.0,
            processes,
            groups: group_rows(groups, &all),
            tokens: token_rows(&all),
            statements: statement_rows(&all),
            totals: Totals::new(groups, &all),
        }
    }
}

/// Returns the info series of the processes at one address.
fn identities<'a>(selection: &Selection<'a>) -> Vec<&'a Sample> {
    let samples = selection.0.iter().map(|series| series.sample);
    samples
        .filter(|sample| sample.name == "gcache_process_info")
        .collect()
}

fn requests(series: &Selection<'_>) -> f64 {
    series.rate_where(REQUESTS, "op", |op| op != "other")
}

fn failed_requests(series: &Selection<'_>) -> f64 {
    series.rate_where(REQUESTS, "outcome", |outcome| outcome == "failed")
}

impl Row {
    fn new(info: &Sample, series: &Selection<'_>, cluster: &Selection<'_>) -> Self {
        let common = Self {
            name: info.label("node").to_owned(),
            role: info.label("role").to_owned(),
            zone: info.label("zone").to_owned(),
            commit: info.label("commit").to_owned(),
            origin_keys_per_second: series.rate(LOADED_KEYS),
            is_unready: (series.0.iter())
                .any(|it| it.sample.name == "gcache_process_ready_info" && it.sample.value == 0.0),
            cores: series.rate("process_cpu_seconds_total"),
            resident_bytes: series.value("process_resident_memory_bytes"),
            ..Self::default()
        };
        if !common.is_node() {
            return Self {
                state: Status::Frontend,
                calls_per_second: requests(series),
                failed_per_second: failed_requests(series),
                p99_seconds: series.p99(LATENCY_BUCKETS),
                ..common
            };
        }
        let state = if series.value("gcache_node_isolated_info") > 0.0 {
            Status::NoLease
        } else if series.value("gcache_raft_leader_info") > 0.0 {
            Status::Leader
        } else {
            Status::Follower
        };
        Self {
            state,
            calls_per_second: series.lookups(),
            hit_ratio: series.reads(cluster).hit_ratio(),
            failed_per_second: series.calls("refused") + failed_loads(series),
            ..common
        }
    }

    pub(super) fn is_node(&self) -> bool {
        self.role == NODE
    }

    pub(super) fn is_lost(&self) -> bool {
        self.state == Status::Lost
    }
}

/// The statistics of a statement group, without the lookups of its versions.
#[derive(Clone, Debug, Default, Serialize, PartialEq)]
pub(super) struct StatementRow {
    pub(super) group: String,
    pub(super) hits_per_second: f64,
    pub(super) loads_per_second: f64,
    pub(super) uncached_per_second: f64,
    pub(super) unmatched_per_second: f64,
    pub(super) failed_per_second: f64,
}

/// Returns a row for each statement group that a frontend reports, sorted by name.
fn statement_rows(all: &Selection<'_>) -> Vec<StatementRow> {
    let reads = || {
        all.0
            .iter()
            .filter(|series| series.sample.name == STATEMENT_READS)
    };
    let groups: BTreeSet<&str> = reads().map(|series| series.sample.label("group")).collect();
    let rows = groups.into_iter().map(|group| {
        let rate = |result: &str| {
            let series = reads().filter(|it| {
                [it.sample.label("group"), it.sample.label("result")] == [group, result]
            });
            Selection(series.copied().collect()).rate(STATEMENT_READS)
        };
        StatementRow {
            group: group.to_owned(),
            hits_per_second: rate("hit"),
            loads_per_second: rate("load"),
            uncached_per_second: rate("uncached"),
            unmatched_per_second: rate("unmatched"),
            failed_per_second: rate("failed"),
        }
    });
    rows.collect()
}

/// The statistics of an entry of `frontend.tokens`.
#[derive(Clone, Debug, Default, Serialize, PartialEq)]
pub(super) struct TokenRow {
    pub(super) name: String,
    pub(super) connections: f64,
    /// Connections refused by the token's `max_connections`.
    pub(super) refused_connections_per_second: f64,
    /// Requests that needed the token.
    pub(super) requests_per_second: f64,
    pub(super) misses_per_second: f64,
}

/// Returns a row for each token that a frontend reports, sorted by name.
fn token_rows(all: &Selection<'_>) -> Vec<TokenRow> {
    let mut by_token: BTreeMap<&str, Selection<'_>> = BTreeMap::new();
    for series in &all.0 {
        let token = series.sample.label("token");
        if !token.is_empty() {
            by_token.entry(token).or_default().0.push(*series);
        }
    }
    let rows = by_token.into_iter().map(|(name, series)| TokenRow {
        name: name.to_owned(),
        connections: series.value("gcache_frontend_token_connections"),
        refused_connections_per_second: series
            .rate("gcache_frontend_token_refused_connections_total"),
        requests_per_second: series.rate("gcache_frontend_token_requests_total"),
        misses_per_second: series.rate("gcache_frontend_token_misses_total"),
    });
    rows.collect()
}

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
fn group_rows(names: &[&str], all: &Selection<'_>) -> Vec<GroupRow> {
    let mut by_group: BTreeMap<&str, Selection<'_>> = BTreeMap::new();
    for &name in names {
        by_group.insert(name, Selection::default());
    }
    for series in &all.0 {
        if let Some(group) = by_group.get_mut(series.sample.label("group")) {
            group.0.push(*series);
        }
    }
    let rows = by_group
        .iter()
        .map(|(name, series)| group_row(name, series));
    rows.collect()
}

/// Returns the failed loads, and the lookups that returned a cached failure, per second.
fn failed_loads(series: &Selection<'_>) -> f64 {
    let is_failure = |outcome: &str| !SUCCESSFUL_LOADS.contains(&outcome);
    series.rate_where(LOADED_KEYS, "outcome", is_failure) + series.calls("error-hit")
}

fn group_row(name: &str, series: &Selection<'_>) -> GroupRow {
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
