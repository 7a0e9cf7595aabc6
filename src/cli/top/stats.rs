//! The statistics of a cluster and its processes over one interval, as `gcache top --json` prints them. Pure.

use std::collections::BTreeMap;

use serde::Serialize;

use super::groups::{GroupRow, failed_loads, group_rows};
use super::rates::{Selection, Series};
use super::roster::{Address, NODE, address};
use super::statements::{StatementRow, statement_rows};
use super::tokens::{TokenRow, token_rows};
use super::totals::Totals;
use crate::cli::scrape::Sample;
use gcache_rpc::control_proto::Process;
use gcache_runtime::metrics::LOADED_KEYS;

const REQUESTS: &str = "gcache_frontend_request_seconds_count";
const LATENCY_BUCKETS: &str = "gcache_frontend_request_seconds_bucket";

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
