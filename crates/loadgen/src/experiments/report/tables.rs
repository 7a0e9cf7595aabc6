//! The measurements of waves, stages and placement as tables, and the setup of a run. Pure.

use super::text::{NONE, count, significant};
use super::{Section, step_tables};
use crate::experiments::analysis::record::{ClientResults, Record, Ring, Stage, Wave};
use crate::experiments::analysis::results::Results;
use gcache_types::hash::PARTITIONS;

/// All tables of measurements. Those that do not apply to the experiment have no rows.
pub(super) fn sections(results: &Results) -> Vec<Section> {
    let mut sections = vec![waves(results)];
    sections.extend(step_tables::sections(results));
    sections.extend([direct(results), workloads(results), placement(results)]);
    sections
}

/// The start time and the environment of a run, as names and values.
pub(super) fn setup(record: &Record) -> Vec<(&str, String)> {
    let end = if record.is_interrupted {
        " (interrupted)"
    } else {
        ""
    };
    let mut setup = vec![
        ("started", record.began.clone()),
        ("duration", format!("{:.0} s{end}", record.seconds)),
    ];
    for (name, value) in &record.environment {
        let name = if name == HOST_CORES {
            "load generator's cores"
        } else {
            name
        };
        setup.push((name, value.clone()));
    }
    setup
}

/// The entry of [`Record::environment`] with the number of cores of the load generator's host.
pub(super) const HOST_CORES: &str = "cores here";

/// A workload's description up to the first colon.
pub(super) fn workload_name(served: &ClientResults) -> &str {
    served.workload.split(':').next().unwrap_or_default()
}

fn waves(record: &Record) -> Section {
    let row = |wave: &Wave| {
        let if_served = |text: String| if wave.served > 0 { text } else { NONE.into() };
        vec![
            wave.what.clone(),
            count(wave.times),
            count(wave.callers as u64 * wave.times),
            count(wave.keys * wave.times),
            count(wave.loaded_keys as u64),
            count(wave.served),
            count(wave.refused),
            count(wave.failed),
            format!("{:.0}", wave.load_ms),
            if_served(format!("{:.0} / {:.0}", wave.p50_ms, wave.p99_ms)),
            if_served(significant(wave.warm_p99_ms, 2)),
            if wave.max_connections > 0.0 {
                format!("{} of {}", wave.connections, wave.max_connections)
            } else {
                NONE.into()
            },
        ]
    };
    let section = Section {
        title: "Waves",
        note: "In each round, all callers request uncached or expired keys at once. A query is one key loaded from the \
               origin; nodes batch several into one statement. The queries of a killed node are not counted. Rejected \
               requests received 429 or 503. The p99 of hits is that of the same callers once the keys are cached."
            .into(),
        headers: vec![
            "Wave",
            "Rounds",
            "Callers",
            "Keys",
            "Queries",
            "Served",
            "Rejected",
            "Failed",
            "Query time (ms)",
            "p50 / p99 (ms)",
            "p99 of hits (ms)",
            "Database connections",
        ],
        rows: record.waves.iter().map(row).collect(),
    };
    section.without_empty_columns()
}

fn direct(record: &Record) -> Section {
    let row = |stage: &Stage| {
        let direct = stage.direct?;
        let cap = stage
            .cores_per_vcpu
            .map(|cores| cores * stage.power / stage.members.max(1) as f64);
        Some(vec![
            stage.what.clone(),
            stage.members.to_string(),
            count(direct.lookups_per_second as u64),
            cap.map_or_else(|| NONE.into(), |cores| format!("{cores:.3}")),
            format!("{:.3}", direct.cores_per_node),
            format!("{:.3}", direct.rest_cores),
            format!("{:.2}", direct.cpu_us),
            direct
                .control_us
                .map_or_else(|| NONE.into(), |us| format!("{us:.2}")),
            format!(
                "{:.1}, {:.1}",
                100.0 * direct.rate_spread,
                100.0 * direct.cost_spread
            ),
        ])
    };
    let section = Section {
        title: "Node throughput",
        note: "Nodes are queried directly for cached keys, as fast as they answer, without frontends or a load \
               balancer. These figures compare cluster sizes; they are not the capacity of a deployment. \
               Nodes that share a host take turns, three at a time, and their throughputs are added. A control does \
               fixed work on that host meanwhile, and sizes are compared relative to it."
            .into(),
        headers: vec![
            "Cluster",
            "Nodes",
            "Lookups/s",
            "CPU cap per node (cores)",
            "CPU used per node (cores)",
            "Background CPU per node (cores)",
            "CPU per lookup, less background (µs)",
            "Control's CPU per lookup (µs)",
            "Spread of lookups/s, CPU (%)",
        ],
        rows: record.stages.iter().filter_map(row).collect(),
    };
    section.without_empty_columns()
}

/// One workload's result with one cluster size.
#[derive(Clone, Copy, Debug)]
pub(super) struct WorkloadResult<'a> {
    pub(super) stage: &'a Stage,
    pub(super) served: &'a ClientResults,
    /// Whether no other size costs less for this workload.
    pub(super) is_cheapest: bool,
}

/// The results for every cluster size, grouped by workload.
pub(super) fn by_workload(record: &Record) -> Vec<WorkloadResult<'_>> {
    let workloads = record.stages.iter().map(|stage| stage.loads.len()).max();
    let mut results = Vec::new();
    for index in 0..workloads.unwrap_or(0) {
        let sizes = record
            .stages
            .iter()
            .filter_map(|stage| Some((stage, stage.loads.get(index)?)));
        let costs = sizes.clone().map(|(_, served)| served.usd_per_hour);
        let lowest = costs.fold(f64::INFINITY, f64::min);
        results.extend(sizes.map(|(stage, served)| WorkloadResult {
            stage,
            served,
            is_cheapest: served.usd_per_hour <= lowest,
        }));
    }
    results
}

impl WorkloadResult<'_> {
    /// The hourly cost, marked if it is the lowest.
    pub(super) fn cost(&self) -> String {
        let mark = if self.is_cheapest { " (lowest)" } else { "" };
        format!("{:.3}{mark}", self.served.usd_per_hour)
    }
}

fn workloads(record: &Record) -> Section {
    let row = |result: WorkloadResult<'_>| {
        let served = result.served;
        vec![
            served.workload.clone(),
            result.stage.what.clone(),
            format!("{:.1}", 100.0 * served.hit_ratio),
            format!("{:.1} / {:.1}", served.p50_ms, served.p99_ms),
            format!("{:.1}", served.loads_per_thousand),
            format!("{} of {}", count(served.failed), count(served.requests)),
            result.cost(),
            format!("{:.4}", served.usd_per_million),
        ]
    };
    Section {
        title: "Workloads and cost",
        note: "Hit ratios and latencies are measured. Costs are calculated from them for the request rate and node size \
               in the scenario's price section, and cover only nodes and database."
            .into(),
        headers: vec![
            "Workload",
            "Cluster",
            "Hit ratio (%)",
            "p50 / p99 (ms)",
            "Keys loaded per 1,000 requests",
            "Failed requests",
            "USD per hour",
            "USD per million requests",
        ],
        rows: by_workload(record).into_iter().map(row).collect(),
    }
}

fn placement(record: &Record) -> Section {
    let row = |ring: &Ring| {
        vec![
            count(ring.members as u64),
            format!("{:.2}", ring.off_partitions),
            format!("{:.2}", ring.keys_off_percent),
            count(ring.moved as u64),
            count(ring.least as u64),
        ]
    };
    Section {
        title: "Placement",
        note: format!(
            "Computed with gcache's placement algorithm for {} partitions and a million keys, without a cluster. \
             Imbalance is the largest deviation of a node from an equal share.",
            count(PARTITIONS as u64)
        ),
        headers: vec![
            "Nodes",
            "Imbalance (partitions)",
            "Imbalance (% of keys)",
            "Partitions moved when a node joins",
            "Minimum",
        ],
        rows: record.rings.iter().map(row).collect(),
    }
}
