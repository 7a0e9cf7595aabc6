//! What has happened between two looks at a cluster. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use super::scrape::{Sample, Scrape};

/// The heads of [`Row::cells`].
pub(super) const COLUMNS: [&str; 11] = [
    "process", "role", "zone", "state", "calls/s", "hits", "failed/s", "p99", "loads/s", "cores",
    "memory",
];

/// Look-ups at nodes, and requests at frontends.
const LOOKUPS: &str = "gcache_node_calls_total";
const REQUESTS: &str = "gcache_frontend_request_seconds_count";

/// What answers without the database.
const HITS: [&str; 4] = ["hit", "negative-hit", "stale", "stale-if-error"];

/// What is no question for a value, or was asked again elsewhere.
const NO_LOOKUPS: [&str; 4] = ["deleted", "expired", "not-owner", "refused"];

/// A cluster in numbers.
#[derive(Clone, Debug, Serialize, PartialEq)]
pub(super) struct Figures {
    /// The names of those who say that they lead: one, as a rule.
    pub(super) leaders: Vec<String>,
    pub(super) requests_per_second: f64,
    pub(super) failed_per_second: f64,
    /// None while nobody asks.
    pub(super) hit_ratio: Option<f64>,
    pub(super) p99_seconds: Option<f64>,
    pub(super) origin_keys_per_second: f64,
    pub(super) moving_partitions: f64,
    pub(super) processes: Vec<Row>,
}

/// A process in numbers.
#[derive(Clone, Debug, Default, Serialize, PartialEq)]
pub(super) struct Row {
    pub(super) name: String,
    pub(super) role: String,
    pub(super) zone: String,
    pub(super) state: String,
    /// Look-ups at a node, requests at a frontend.
    pub(super) calls_per_second: f64,
    pub(super) hit_ratio: Option<f64>,
    pub(super) failed_per_second: f64,
    pub(super) p99_seconds: Option<f64>,
    pub(super) origin_keys_per_second: f64,
    pub(super) cores: f64,
    pub(super) resident_bytes: f64,
}

/// The samples of one name in an exposition, which several processes may share.
struct Series<'a> {
    before: &'a [Sample],
    after: &'a [Sample],
    node: &'a str,
    seconds: f64,
}

impl Series<'_> {
    fn sum(&self, samples: &[Sample], name: &str, wanted: &dyn Fn(&Sample) -> bool) -> f64 {
        let of_node = |sample: &&Sample| {
            let node = sample.label("node");
            sample.name == name && (node == self.node || node.is_empty()) && wanted(sample)
        };
        samples
            .iter()
            .filter(of_node)
            .map(|sample| sample.value)
            .sum()
    }

    fn now(&self, name: &str) -> f64 {
        self.sum(self.after, name, &|_| true)
    }

    /// How much it grew each second. A process that has started again began at 0.
    fn rate(&self, name: &str, wanted: &dyn Fn(&Sample) -> bool) -> f64 {
        let after = self.sum(self.after, name, wanted);
        let before = self.sum(self.before, name, wanted);
        let grown = if after < before {
            after
        } else {
            after - before
        };
        grown / self.seconds
    }

    /// The rate of each bucket of the gets' latency, by its upper bound.
    fn gets(&self) -> Vec<(f64, f64)> {
        let name = "gcache_frontend_request_seconds_bucket";
        let bounds: BTreeSet<&str> = self
            .after
            .iter()
            .filter(|sample| sample.name == name)
            .map(|sample| sample.label("le"))
            .collect();
        let buckets = bounds.into_iter().filter_map(|bound| {
            let is_get =
                |sample: &Sample| sample.label("le") == bound && sample.label("op") == "get";
            Some((bound.parse().ok()?, self.rate(name, &is_get)))
        });
        buckets.collect()
    }
}

/// The upper bound of the bucket in which the 99th of a hundred falls; `buckets` count each with all below it.
fn p99(buckets: &mut [(f64, f64)]) -> Option<f64> {
    buckets.sort_by(|one, other| one.0.total_cmp(&other.0));
    let (_, all) = buckets.last().copied().filter(|(_, all)| *all > 0.0)?;
    let bucket = buckets.iter().find(|(_, count)| *count >= 0.99 * all);
    bucket.map(|(bound, _)| *bound)
}

fn ratio(part: f64, all: f64) -> Option<f64> {
    (all > 0.0).then(|| part / all)
}

/// Counts what has happened to the processes of `after` since `before`, which was so long ago.
pub(super) fn figures(before: &[Scrape], after: &[Scrape], passed: Duration) -> Figures {
    let address = |scrape: &Scrape| (scrape.process.host.clone(), scrape.process.admin_port);
    let earlier: BTreeMap<_, &Scrape> = before.iter().map(|it| (address(it), it)).collect();
    let seconds = passed.as_secs_f64().max(f64::EPSILON);
    let mut all = Figures {
        leaders: Vec::new(),
        requests_per_second: 0.0,
        failed_per_second: 0.0,
        hit_ratio: None,
        p99_seconds: None,
        origin_keys_per_second: 0.0,
        moving_partitions: 0.0,
        processes: Vec::new(),
    };
    let (mut hits, mut lookups) = (0.0, 0.0);
    let mut buckets: BTreeMap<u64, (f64, f64)> = BTreeMap::new();
    for scrape in after {
        let then = earlier
            .get(&address(scrape))
            .map_or(&[][..], |it| &it.samples);
        let infos = scrape
            .samples
            .iter()
            .filter(|it| it.name == "gcache_process_info");
        let infos: Vec<&Sample> = infos.collect();
        if infos.is_empty() {
            all.processes.push(Row {
                name: scrape.process.name.clone(),
                role: scrape.process.role.clone(),
                zone: scrape.process.zone.clone(),
                state: "no answer".into(),
                ..Row::default()
            });
        }
        for info in infos {
            let series = Series {
                before: then,
                after: &scrape.samples,
                node: info.label("node"),
                seconds,
            };
            let of_lookups = |sample: &Sample| !NO_LOOKUPS.contains(&sample.label("outcome"));
            let of_hits = |sample: &Sample| HITS.contains(&sample.label("outcome"));
            hits += series.rate(LOOKUPS, &of_hits);
            lookups += series.rate(LOOKUPS, &of_lookups);
            for (bound, rate) in series.gets() {
                buckets.entry(bound.to_bits()).or_insert((bound, 0.0)).1 += rate;
            }
            let row = row(&series, info);
            if info.label("role") == "frontend" {
                all.requests_per_second += row.calls_per_second;
                all.failed_per_second += row.failed_per_second;
            }
            if series.now("gcache_raft_leader_info") > 0.0 {
                all.leaders.push(row.name.clone());
            }
            all.moving_partitions += series.now("gcache_node_moving_partitions") / 2.0;
            all.origin_keys_per_second += row.origin_keys_per_second;
            all.processes.push(row);
        }
    }
    all.hit_ratio = ratio(hits, lookups);
    let mut buckets: Vec<(f64, f64)> = buckets.into_values().collect();
    all.p99_seconds = p99(&mut buckets);
    all.processes.sort_by(|one, other| {
        let key = |row: &Row| (row.role != "node", row.name.clone());
        key(one).cmp(&key(other))
    });
    all
}

fn row(series: &Series<'_>, info: &Sample) -> Row {
    let of_outcome =
        |wanted: &'static str| move |sample: &Sample| sample.label("outcome") == wanted;
    let of_clients = |sample: &Sample| sample.label("op") != "other";
    let of_hits = |sample: &Sample| HITS.contains(&sample.label("outcome"));
    let of_lookups = |sample: &Sample| !NO_LOOKUPS.contains(&sample.label("outcome"));
    let is_node = info.label("role") == "node";
    let (calls_per_second, failed_per_second) = match is_node {
        true => (
            series.rate(LOOKUPS, &of_lookups),
            series.rate(LOOKUPS, &of_outcome("refused")),
        ),
        false => (
            series.rate(REQUESTS, &of_clients),
            series.rate(REQUESTS, &of_outcome("failed")),
        ),
    };
    let state = match is_node {
        false => "serves",
        true if series.now("gcache_node_isolated_info") > 0.0 => "no lease",
        true if series.now("gcache_raft_leader_info") > 0.0 => "leads",
        true => "up",
    };
    let hits = series.rate(LOOKUPS, &of_hits);
    Row {
        name: info.label("node").to_owned(),
        role: info.label("role").to_owned(),
        zone: info.label("zone").to_owned(),
        state: state.to_owned(),
        calls_per_second,
        hit_ratio: is_node.then(|| ratio(hits, calls_per_second)).flatten(),
        failed_per_second,
        p99_seconds: p99(&mut series.gets()).filter(|_| !is_node),
        origin_keys_per_second: series.rate("gcache_origin_loaded_keys_total", &|_| true),
        cores: series.rate("process_cpu_seconds_total", &|_| true),
        resident_bytes: series.now("process_resident_memory_bytes"),
    }
}

fn number(value: f64) -> String {
    match value {
        value if value >= 100.0 || value == 0.0 => format!("{value:.0}"),
        value => format!("{value:.1}"),
    }
}

fn percent(ratio: Option<f64>) -> String {
    ratio.map_or_else(|| "-".into(), |ratio| format!("{:.1} %", ratio * 100.0))
}

fn time(seconds: Option<f64>) -> String {
    match seconds {
        None => "-".into(),
        Some(bound) if bound.is_infinite() => "> 10 s".into(),
        Some(seconds) => format!("≤ {:?}", Duration::from_secs_f64(seconds)),
    }
}

impl Row {
    /// What is shown of it, by the heads of [`COLUMNS`].
    pub(super) fn cells(&self) -> BTreeMap<&'static str, String> {
        let cells = [
            self.name.clone(),
            self.role.clone(),
            self.zone.clone(),
            self.state.clone(),
            number(self.calls_per_second),
            percent(self.hit_ratio),
            number(self.failed_per_second),
            time(self.p99_seconds),
            number(self.origin_keys_per_second),
            format!("{:.2}", self.cores),
            format!("{:.0} MiB", self.resident_bytes / f64::from(1 << 20)),
        ];
        COLUMNS.into_iter().zip(cells).collect()
    }
}

impl Figures {
    /// The whole cluster in a line.
    pub(super) fn headline(&self) -> String {
        let leader = match &self.leaders[..] {
            [] => "no leader".into(),
            leaders => format!("leader {}", leaders.join(" and ")),
        };
        let requests = number(self.requests_per_second);
        let failed = number(self.failed_per_second);
        let keys = number(self.origin_keys_per_second);
        let (hits, p99) = (percent(self.hit_ratio), time(self.p99_seconds));
        let moving = match self.moving_partitions {
            0.0 => String::new(),
            moving => format!(" · {} partitions moving", moving.ceil()),
        };
        format!(
            "{leader} · {requests} requests/s, {failed} failed · {hits} hits · p99 {p99} · {keys} keys/s from the origin{moving}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::scrape::read;
    use super::*;
    use crate::rpc::control_proto::Process;

    fn scrape(name: &str, text: &str) -> Scrape {
        let process = Process {
            name: name.into(),
            role: "node".into(),
            ..Process::default()
        };
        Scrape {
            process,
            samples: read(text),
        }
    }

    #[test]
    fn rates_are_what_grew_and_those_of_a_new_start_begin_at_0() {
        let info = r#"gcache_process_info{node="n1",role="node",zone="a"} 1"#;
        let calls = |hits, misses| {
            let line = |outcome, count| {
                format!(
                    r#"gcache_node_calls_total{{node="n1",group="g",outcome="{outcome}"}} {count}"#
                )
            };
            format!("{info}\n{}\n{}\n", line("hit", hits), line("miss", misses))
        };
        let two = Duration::from_secs(2);
        for (before, after, rate, hits) in [
            ((100, 10), (160, 30), 40.0, 0.75),
            ((100, 10), (6, 2), 4.0, 0.75),
        ] {
            let [before, after] =
                [before, after].map(|(hits, misses)| [scrape("n1", &calls(hits, misses))]);
            let found = figures(&before, &after, two);
            assert_eq!(found.processes[0].calls_per_second, rate);
            assert_eq!(found.hit_ratio, Some(hits));
        }
    }

    #[test]
    fn a_process_that_does_not_answer_is_shown() {
        let found = figures(&[], &[scrape("n1", "")], Duration::from_secs(1));
        assert_eq!(found.processes[0].state, "no answer");
        assert!(found.headline().starts_with("no leader · 0 requests/s"));
    }

    #[test]
    fn the_99th_of_a_hundred_is_in_the_bucket_that_first_counts_so_many() {
        let inf = f64::INFINITY;
        for (buckets, expected) in [
            (vec![(0.1, 98.0), (inf, 100.0), (0.5, 99.0)], Some(0.5)),
            (vec![(0.1, 98.0), (inf, 100.0)], Some(inf)),
            (vec![(0.1, 0.0), (inf, 0.0)], None),
        ] {
            assert_eq!(p99(&mut buckets.clone()), expected, "{buckets:?}");
        }
    }
}
