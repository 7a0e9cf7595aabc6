//! Experiment results, which are stored as JSON and rendered as reports. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::windows::Sums;
use crate::experiments::scenario::{HypothesisKind, Keys};

/// The results of an experiment. The field names are also the JSON keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The experiment's name.
    pub experiment: String,
    /// The question that the experiment investigates.
    pub question: String,
    /// The start time (RFC 3339).
    pub began: String,
    /// The total duration.
    pub seconds: f64,
    /// The exact command.
    pub command: String,
    /// The test environment, as names and values.
    pub environment: Vec<(String, String)>,
    /// Whether the run was interrupted.
    pub is_interrupted: bool,
    /// The skipped parts, each with the reason.
    pub skipped: Vec<String>,
    /// The verdict on each hypothesis.
    pub verdicts: Vec<Verdict>,
    /// The results of each wave of concurrent callers, in order.
    pub waves: Vec<Wave>,
    /// The cluster's state after the last wave.
    pub afterwards: Option<FinalState>,
    /// The results of each phase under load, in order.
    pub steps: Vec<Step>,
    /// Per-second measurements.
    pub series: Series,
    /// Throughput and cost for each cluster size.
    pub stages: Vec<Stage>,
    /// Partition placement by member count, computed without a cluster.
    pub rings: Vec<Ring>,
}

/// The result of testing a hypothesis.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Verdict {
    /// The text of the hypothesis.
    pub hypothesis: String,
    /// Whether the hypothesis is a requirement or a stretch target.
    pub of: HypothesisKind,
    /// The measured value, or the median of several runs; `None` if unmeasured or infinite.
    pub value: Option<f64>,
    /// The minimum and maximum of several runs.
    #[serde(default)]
    pub interval: Option<(f64, f64)>,
    /// The upper or lower limit, such as `≤ 1`.
    pub threshold: String,
    /// `held`, `refuted` or `not measured`.
    pub verdict: HypothesisOutcome,
    /// The worst case, or the reason that there is no value.
    pub detail: String,
}

/// Whether a hypothesis held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HypothesisOutcome {
    /// The measured value meets the threshold.
    #[serde(rename = "held")]
    Held,
    /// The measured value violates the threshold.
    #[serde(rename = "refuted")]
    Refuted,
    /// A required measurement is missing.
    #[serde(rename = "not measured")]
    NotMeasured,
}

impl HypothesisOutcome {
    /// The name used in reports and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Held => "held",
            Self::Refuted => "refuted",
            Self::NotMeasured => "not measured",
        }
    }
}

/// The results of a wave, over all its rounds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Wave {
    /// The wave's description.
    pub what: String,
    /// The number of concurrent callers.
    pub callers: usize,
    /// The fault injected while the callers waited; empty if none.
    pub action: String,
    /// The number of distinct keys per round.
    pub keys: u64,
    /// The cache state of the keys before the wave.
    pub state: Keys,
    /// The number of rounds.
    pub times: u64,
    /// Whether the origin query was expected to succeed.
    pub is_answered: bool,
    /// Callers that received a value or a not-found response.
    pub served: u64,
    /// Callers rejected by load shedding.
    pub refused: u64,
    /// Callers that received another error or no response.
    pub failed: u64,
    /// Keys loaded from the origin by nodes that ran throughout the wave.
    pub loaded_keys: f64,
    /// The mean duration of a load.
    pub load_ms: f64,
    /// The median latency.
    pub p50_ms: f64,
    /// The 99th percentile latency.
    pub p99_ms: f64,
    /// The 99th percentile latency when the wave is repeated with all keys cached.
    pub warm_p99_ms: f64,
    /// Open origin connections, summed over all nodes.
    pub connections: f64,
    /// The sum of the nodes' connection limits.
    pub max_connections: f64,
    /// The longest wait for a connection, rounded up to a histogram bucket boundary.
    pub connection_wait_ms: f64,
    /// The same wait, rounded down.
    pub min_connection_wait_ms: f64,
}

/// The cluster's state after the last wave.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FinalState {
    /// The total number of callers.
    pub callers: u64,
    /// Loads still in flight, plus their waiting callers.
    pub unfinished: f64,
    /// The growth of the nodes' total memory since the first wave, in percent.
    pub memory_growth_percent: f64,
    /// The reason that memory growth was not measured; `None` if it was measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) memory_unmeasured: Option<String>,
}

/// The results of one phase under load.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    /// The phase's description.
    pub what: String,
    /// The driver's action; empty if none.
    pub action: String,
    /// Whether the cache started cold, which makes the hit ratio unrepresentative.
    pub is_cold: bool,
    /// The start time, in seconds since the load started.
    pub at: f64,
    /// The number of members that were up before and after the phase.
    pub members: (usize, usize),
    /// Seconds until every partition had a live owner, ownership was balanced and no partition was moving.
    pub settled_seconds: Option<f64>,
    /// Whether lost nodes were expected to be replaced.
    pub is_replaced: bool,
    /// Seconds until the cluster had the desired number of members.
    pub whole_seconds: Option<f64>,
    /// The longest period without a Raft leader.
    pub without_leader_seconds: f64,
    /// The number of Raft terms in which several nodes reported being the leader.
    pub double_terms: usize,
    /// The baseline before the action.
    pub before: Sums,
    /// The measuring window: from the action until the cluster is stable, plus the phase's `seconds` (at least 13).
    pub since: Sums,
    /// The final seconds of the phase.
    pub after: Sums,
    /// The lowest hit ratio of any window.
    pub worst_hit_ratio: f64,
    /// The failed requests of `since`, by status or transport error.
    pub errors: BTreeMap<String, u64>,
    /// The time from the first failed request to the last.
    pub failed_seconds: f64,
    /// The largest deviation of a member from its share of partitions at the end, in percent.
    pub partitions_off_percent: Option<f64>,
    /// The corresponding deviation for a sample of a million keys.
    pub keys_off_percent: Option<f64>,
    /// Node CPU time per lookup at the end of the phase, in microseconds, excluding idle usage.
    pub cpu_us: Option<f64>,
    /// The result of proposing a change to the minority side of a network partition.
    pub minority: Option<Minority>,
    /// The timelines of the nodes that joined.
    pub joins: Vec<Join>,
    /// The load's client: `no-retries` or `failover`.
    pub client: Option<String>,
    /// The zone in which the fault was injected.
    pub zone: Option<String>,
    /// Requests of `since` whose first attempt failed. `since.failed` counts those that failed for the caller.
    pub first_attempt_failed: Option<u64>,
    /// Time from the action to the start of the last failed request that started in this phase; 0 if none failed.
    pub recovery_seconds: Option<f64>,
    /// The shortest and longest time that an ALB with its fastest health check needs to detect this fault.
    pub detection_floor_seconds: Option<(f64, f64)>,
    /// Responses of `since` that were marked as read from a replica.
    pub replica_reads: Option<u64>,
    /// Entries that all nodes evicted.
    pub evictions: Option<f64>,
}

/// The result of proposing a change to each member of an isolated minority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Minority {
    /// The number of members that were sent a proposal.
    pub asked: usize,
    /// The number of members that reported a commit.
    pub committed: usize,
}

/// The timeline of a node join. Each time is in seconds from the action to the first sample that shows the event, or
/// `None` if the event did not occur.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Join {
    /// The node's name.
    pub node: String,
    /// The process started.
    pub started: Option<f64>,
    /// The node had a member ID and was replicating the Raft log as a learner.
    pub member: Option<f64>,
    /// The node had caught up with the Raft log and was promoted to `up`.
    pub in_ring: Option<f64>,
    /// The node owned its first partition.
    pub first: Option<f64>,
    /// The node owned its full share, and no partition was moving.
    pub share: Option<f64>,
    /// All nodes had applied the resulting topology.
    pub known: Option<f64>,
}

/// The results for one cluster size.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Stage {
    /// The stage's description.
    pub what: String,
    /// The number of members that were up.
    pub members: usize,
    /// The cluster's CPU capacity, in a unit common to all stages.
    pub power: f64,
    /// The throughput of the nodes when queried directly.
    pub direct: Option<Direct>,
    /// The client-side results of each workload.
    pub loads: Vec<ClientResults>,
    /// Cores that a node may use per vCPU of its size, if the driver caps them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cores_per_vcpu: Option<f64>,
}

/// The results of querying nodes directly at their maximum rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Direct {
    /// The total throughput of all nodes.
    pub lookups_per_second: f64,
    /// CPU time per lookup, in microseconds, excluding background work.
    pub cpu_us: f64,
    /// Mean CPU usage per node under load.
    pub cores_per_node: f64,
    /// Mean CPU usage per node for background work, such as Raft and leases.
    pub rest_cores: f64,
    /// CPU time per lookup of the control that ran beside the nodes, in microseconds.
    pub control_us: Option<f64>,
    /// Half the interquartile range of the windows' relative costs, as a fraction of their mean.
    #[serde(default)]
    pub cost_spread: f64,
    /// The same for their throughput, relative to the control's.
    #[serde(default)]
    pub rate_spread: f64,
}

impl Direct {
    /// The CPU time per lookup, as a multiple of the control's if there is one.
    pub(crate) fn relative_cost(self) -> f64 {
        self.cpu_us / self.control_us.unwrap_or(1.0)
    }
}

/// The client-side results of a workload.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientResults {
    /// The workload's description.
    pub workload: String,
    /// The number of scheduled requests.
    pub requests: u64,
    /// Requests that got an error or no response.
    pub failed: u64,
    /// The fraction of responses that did not wait for the origin.
    pub hit_ratio: f64,
    /// The median latency.
    pub p50_ms: f64,
    /// The 99th percentile latency.
    pub p99_ms: f64,
    /// Keys loaded from the origin per 1,000 requests.
    pub loads_per_thousand: f64,
    /// The hourly cost of nodes and database in US dollars, at the scenario's request rate.
    pub usd_per_hour: f64,
    /// The cost per million requests.
    pub usd_per_million: f64,
}

/// Placement statistics for a number of equally weighted members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Ring {
    /// The number of members.
    pub members: usize,
    /// The largest deviation of a member from its share, in partitions.
    pub off_partitions: f64,
    /// The corresponding deviation for a sample of a million keys, in percent.
    pub keys_off_percent: f64,
    /// The number of partitions that move when a member joins.
    pub moved: usize,
    /// The theoretical minimum of `moved`.
    pub least: usize,
}

/// Time series of the load and the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Series {
    /// The start of each second, relative to the start of the load.
    pub at: Vec<f64>,
    /// Requests per second.
    pub requests: Vec<f64>,
    /// Failed requests per second.
    pub failed: Vec<f64>,
    /// The hit ratio, in percent.
    pub hit_percent: Vec<f64>,
    /// Keys loaded from the origin per second.
    pub origin_keys: Vec<f64>,
    /// The median latency.
    pub p50_ms: Vec<f64>,
    /// The 99th percentile latency.
    pub p99_ms: Vec<f64>,
    /// The 99.9th percentile latency.
    pub p99_9_ms: Vec<f64>,
    /// The time of each cluster sample.
    pub looked_at: Vec<f64>,
    /// The topology epoch in each sample.
    pub epochs: Vec<f64>,
    /// Lookups per second, by node.
    pub lookups: Vec<(String, Vec<f64>)>,
}

/// The entry of [`Record::environment`] for a debug build.
const DEBUG_BUILD: (&str, &str) = ("build", "debug");

impl Record {
    /// Records that the cluster or the load generator is a debug build, for which latency hypotheses are not evaluated.
    pub fn mark_debug_build(&mut self) {
        self.environment
            .push((DEBUG_BUILD.0.into(), DEBUG_BUILD.1.into()));
    }

    pub(crate) fn is_debug_build(&self) -> bool {
        self.environment
            .iter()
            .any(|(name, value)| (name.as_str(), value.as_str()) == DEBUG_BUILD)
    }

    /// Whether any hypothesis was refuted.
    #[must_use]
    pub fn is_refuted(&self) -> bool {
        let mut verdicts = self.verdicts.iter();
        verdicts.any(|verdict| verdict.verdict == HypothesisOutcome::Refuted)
    }

    /// Appends the results of another load, shifted to start one second after the last data point.
    pub fn append(&mut self, mut steps: Vec<Step>, series: Series) {
        let offset = self.series.at.last().map_or(0.0, |last| last + 1.0);
        steps.iter_mut().for_each(|step| step.at += offset);
        self.steps.extend(steps);
        self.series.append(series, offset);
    }

    /// The record as JSON, with a trailing newline.
    #[must_use]
    pub fn json(&self) -> String {
        let text = serde_json::to_string_pretty(self).expect("a record serializes to JSON");
        text + "\n"
    }
}

impl Series {
    /// Appends `other`, shifted by `offset` seconds. Nodes missing from either series are padded with zeros.
    fn append(&mut self, other: Self, offset: f64) {
        let (samples, more) = (self.looked_at.len(), other.looked_at.len());
        for (name, rates) in &mut self.lookups {
            let matching = other.lookups.iter().find(|(existing, _)| existing == name);
            rates.extend(matching.map_or_else(|| vec![0.0; more], |(_, rates)| rates.clone()));
        }
        for (name, rates) in other.lookups {
            if !self.lookups.iter().any(|(existing, _)| *existing == name) {
                let before = std::iter::repeat_n(0.0, samples);
                self.lookups.push((name, before.chain(rates).collect()));
            }
        }
        let shift = |at: Vec<f64>| at.into_iter().map(move |at| at + offset);
        self.at.extend(shift(other.at));
        self.looked_at.extend(shift(other.looked_at));
        let columns = [
            (&mut self.requests, other.requests),
            (&mut self.failed, other.failed),
            (&mut self.hit_percent, other.hit_percent),
            (&mut self.origin_keys, other.origin_keys),
            (&mut self.p50_ms, other.p50_ms),
            (&mut self.p99_ms, other.p99_ms),
            (&mut self.p99_9_ms, other.p99_9_ms),
            (&mut self.epochs, other.epochs),
        ];
        for (column, more) in columns {
            column.extend(more);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_load_continues_where_the_previous_one_ended() {
        let series = |node: &str| Series {
            at: vec![0.0, 1.0],
            looked_at: vec![0.5],
            lookups: vec![("n1".into(), vec![7.0]), (node.into(), vec![9.0])],
            ..Series::default()
        };
        let step = Step {
            at: 1.0,
            ..Step::default()
        };
        let mut record = Record::default();
        record.append(vec![step.clone()], series("n2"));
        record.append(vec![step], series("n3"));
        assert_eq!([record.steps[0].at, record.steps[1].at], [1.0, 3.0]);
        assert_eq!(record.series.at, [0.0, 1.0, 2.0, 3.0]);
        assert_eq!(record.series.looked_at, [0.5, 2.5]);
        let lookups = [("n1", [7.0, 7.0]), ("n2", [9.0, 0.0]), ("n3", [0.0, 9.0])];
        let lookups = lookups.map(|(name, rates)| (name.to_owned(), rates.to_vec()));
        assert_eq!(record.series.lookups, lookups);
    }
}
