//! Computes the results of each phase from the load's timeline and the cluster samples. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::joins::joins;
use super::record::{Minority, Series, Step};
use super::sample::{ClusterSample, Node, NodeMetrics};
use super::totals::{Counters, totals};
use super::windows::{Point, Second, Sums, between, points, windows};

/// The window length for hit ratios.
const WINDOW_SECONDS: f64 = 5.0;

/// The length of the steady-state periods before a step and at its end.
const STEADY_SECONDS: f64 = 10.0;

/// The events of a phase. Timestamps are in milliseconds of Unix time.
#[derive(Clone, Debug, Default)]
pub(crate) struct PhaseEvents {
    pub(crate) description: String,
    pub(crate) action: String,
    pub(crate) is_cold: bool,
    pub(crate) is_replaced: bool,
    pub(crate) start_ms: f64,
    pub(crate) end_ms: f64,
    /// The number of members that were up before the action.
    pub(crate) members: usize,
    /// Seconds from the start until the cluster was rebalanced, and until it had all its members.
    pub(crate) settled: Option<f64>,
    pub(crate) recovered: Option<f64>,
    /// The result of proposing a change to the isolated members.
    pub(crate) minority: Option<Minority>,
    pub(crate) zone: Option<String>,
    pub(crate) detection_floor: Option<(f64, f64)>,
    /// The start of the earlier fault that this phase continues.
    pub(crate) fault_start_ms: Option<f64>,
}

/// The baseline for evaluating steps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Baseline {
    /// Requests per second.
    pub(crate) rate: f64,
    /// The CPU usage of an idle node.
    pub(crate) idle_cores: f64,
}

/// The mean CPU usage per node over these samples, in cores.
pub(crate) fn cores(samples: &[ClusterSample]) -> f64 {
    let Some((first, last)) = samples.first().zip(samples.last()) else {
        return 0.0;
    };
    let (used, _, nodes) = cpu_and_lookups(first, last);
    let seconds = (last.unix_ms - first.unix_ms) / 1e3;
    used / (nodes * seconds).max(1e-3)
}

/// Returns the CPU seconds and lookups between two samples, and the node count. Covers only nodes present in both.
pub(crate) fn cpu_and_lookups(first: &ClusterSample, last: &ClusterSample) -> (f64, f64, f64) {
    let (mut used, mut lookups, mut nodes) = (0.0, 0.0, 0.0);
    for node in &last.nodes {
        let earlier = first.nodes.iter().find(|earlier| earlier.name == node.name);
        let earlier = earlier.and_then(|earlier| earlier.figures.as_ref());
        if let (Some(now), Some(then)) = (&node.figures, earlier) {
            used += now.cpu_seconds - then.cpu_seconds;
            lookups += now.lookups - then.lookups;
            nodes += 1.0;
        }
    }
    (used, lookups, nodes)
}

/// Keys loaded from the origin between two samples, by the nodes present in both.
pub(crate) fn origin_loads(first: &ClusterSample, last: &ClusterSample) -> f64 {
    let keys = |sample: &ClusterSample, name: &str| {
        let node = sample.nodes.iter().find(|node| node.name == name)?;
        Some(node.figures.as_ref()?.counters.keys)
    };
    let names = last.nodes.iter().map(|node| node.name.as_str());
    let increase = names.filter_map(|name| Some(keys(last, name)? - keys(first, name)?));
    increase.sum()
}

/// Computes the results of each step and the time series.
pub(crate) fn summarize_steps(
    phase_events: &[PhaseEvents],
    seconds: &[Second],
    samples: &[ClusterSample],
    base: Baseline,
) -> (Vec<Step>, Series) {
    let Some(first) = seconds.first() else {
        return (Vec::new(), Series::default());
    };
    let start = first.ended_unix_ms as f64 - 1e3;
    let points = timeline(seconds, samples, start);
    let step = |events: &PhaseEvents| summarize_step(events, start, &points, samples, base);
    (
        phase_events.iter().map(step).collect(),
        series(&points, samples, start),
    )
}

/// Sums `seconds`, with the origin load that the nodes counted during them.
pub(crate) fn sum_seconds(seconds: &[Second], samples: &[ClusterSample]) -> Sums {
    let from = seconds
        .first()
        .map_or(0.0, |first| first.ended_unix_ms as f64 - 1e3);
    // The totals are interpolated, which requires one sample from before the first second.
    let first = samples
        .partition_point(|sample| sample.unix_ms < from)
        .saturating_sub(1);
    Sums::of(&timeline(seconds, &samples[first..], from))
}

/// Joins `seconds` with the origin load that the nodes counted. Times count from `start_ms`, in Unix time.
pub(crate) fn timeline(seconds: &[Second], samples: &[ClusterSample], start_ms: f64) -> Vec<Point> {
    let counters: Vec<_> = samples.iter().map(counters).collect();
    let totals = totals(counters.iter().map(|(at, nodes)| (*at, nodes)));
    points(seconds, &totals, start_ms)
}

fn counters(sample: &ClusterSample) -> (f64, BTreeMap<String, Counters>) {
    let node_counters = |node: &Node| Some((node.name.clone(), node.figures.as_ref()?.counters));
    (
        sample.unix_ms,
        sample.nodes.iter().filter_map(node_counters).collect(),
    )
}

fn summarize_step(
    events: &PhaseEvents,
    start: f64,
    points: &[Point],
    samples: &[ClusterSample],
    base: Baseline,
) -> Step {
    let (at, end) = (
        (events.start_ms - start) / 1e3,
        (events.end_ms - start) / 1e3,
    );
    // Include the second in which the action started.
    let since = between(points, at - 1.0, end);
    let sums = |from, to| Sums::of(between(points, from, to));
    let requests = (base.rate * WINDOW_SECONDS) as u64;
    let ratios = windows(since, requests).map(|window| Sums::of(window).hit_ratio);
    let failing: Vec<f64> = since
        .iter()
        .filter(|point| point.failed > 0)
        .map(|point| point.at)
        .collect();
    let in_phase = samples
        .iter()
        .filter(|sample| sample.unix_ms >= events.start_ms);
    let in_phase: Vec<&ClusterSample> = in_phase
        .take_while(|sample| sample.unix_ms <= events.end_ms)
        .collect();
    let last = in_phase.last();
    Step {
        what: events.description.clone(),
        action: events.action.clone(),
        is_cold: events.is_cold,
        is_replaced: events.is_replaced,
        at,
        members: (events.members, last.map_or(0, |sample| sample.up().count())),
        settled_seconds: events.settled,
        whole_seconds: events.recovered,
        without_leader_seconds: leaderless_seconds(&in_phase, events.start_ms),
        double_terms: double_terms(&in_phase),
        before: sums(at - STEADY_SECONDS, at),
        since: Sums::of(since),
        after: sums((end - STEADY_SECONDS).max(at), end),
        worst_hit_ratio: ratios.fold(1.0, f64::min),
        errors: errors(since),
        failed_seconds: failing
            .first()
            .zip(failing.last())
            .map_or(0.0, |(first, last)| last - first + 1.0),
        partitions_off_percent: last.and_then(|sample| sample.off(|node| node.owned as f64)),
        keys_off_percent: last.and_then(|sample| sample.off(|node| node.keys)),
        cpu_us: cost(&in_phase, base.idle_cores),
        minority: events.minority,
        joins: joins(samples, events.start_ms, events.end_ms),
        zone: events.zone.clone(),
        detection_floor_seconds: events.detection_floor,
        evictions: evictions(&in_phase),
        ..Step::default()
    }
}

/// Entries evicted between the first and the last sample; `None` without samples.
fn evictions(samples: &[&ClusterSample]) -> Option<f64> {
    let mut previous = counters(samples.first()?).1;
    let mut sum = 0.0;
    for (name, now) in samples.iter().flat_map(|sample| counters(sample).1) {
        let before = previous.insert(name, now).unwrap_or(now);
        // A restarted node counts from zero.
        sum += (now.evicted - before.evicted).max(0.0);
    }
    Some(sum)
}

/// Failed requests by status or transport error.
fn errors(points: &[Point]) -> BTreeMap<String, u64> {
    let mut errors: BTreeMap<String, u64> = BTreeMap::new();
    for (error, count) in points.iter().flat_map(|point| &point.errors) {
        *errors.entry(error.clone()).or_default() += count;
    }
    errors
}

/// The longest leaderless period in seconds, measured between the surrounding samples that have a leader. Assumes a
/// leader at `start_ms`.
fn leaderless_seconds(samples: &[&ClusterSample], start_ms: f64) -> f64 {
    let (mut last_leader_ms, mut max_gap) = (start_ms, 0.0_f64);
    let mut has_leader = true;
    for sample in samples {
        if sample.leaders().is_empty() {
            has_leader = false;
            continue;
        }
        if !has_leader {
            max_gap = max_gap.max((sample.unix_ms - last_leader_ms) / 1e3);
        }
        (last_leader_ms, has_leader) = (sample.unix_ms, true);
    }
    match samples.last() {
        // There is still no leader.
        Some(last) if !has_leader => max_gap.max((last.unix_ms - last_leader_ms) / 1e3),
        _ => max_gap,
    }
}

/// The number of terms in which several nodes reported being the leader.
fn double_terms(samples: &[&ClusterSample]) -> usize {
    let mut terms: BTreeMap<u64, BTreeSet<&str>> = BTreeMap::new();
    for (name, term) in samples.iter().flat_map(|sample| sample.leaders()) {
        terms.entry(term).or_default().insert(name);
    }
    terms.values().filter(|names| names.len() > 1).count()
}

/// Node CPU time per lookup over the last [`STEADY_SECONDS`], in microseconds, excluding idle usage.
fn cost(samples: &[&ClusterSample], idle_cores: f64) -> Option<f64> {
    let last = samples.last()?;
    let recent = |sample: &&&ClusterSample| sample.unix_ms >= last.unix_ms - STEADY_SECONDS * 1e3;
    let first = samples.iter().find(recent)?;
    let (used, lookups, nodes) = cpu_and_lookups(first, last);
    let idle = idle_cores * nodes * (last.unix_ms - first.unix_ms) / 1e3;
    (lookups > 0.0).then(|| 1e6 * (used - idle).max(0.0) / lookups)
}

fn series(points: &[Point], samples: &[ClusterSample], start: f64) -> Series {
    let mut series = Series::default();
    let round = |value: f64| (value * 1e3).round() / 1e3;
    for point in points {
        let sums = Sums::of(std::slice::from_ref(point));
        series.at.push(round(point.at));
        series.requests.push(sums.requests as f64);
        series.failed.push(sums.failed as f64);
        series.hit_percent.push(round(sums.hit_ratio * 100.0));
        series.origin_keys.push(round(sums.origin_keys_per_second));
        series.p50_ms.push(sums.p50_us as f64 / 1e3);
        series.p99_ms.push(sums.p99_us as f64 / 1e3);
        series.p99_9_ms.push(sums.p99_9_us as f64 / 1e3);
    }
    let names = samples.iter().flat_map(|sample| &sample.nodes);
    let names: BTreeSet<&str> = names.map(|node| node.name.as_str()).collect();
    for pair in samples.windows(2) {
        series
            .looked_at
            .push(round((pair[1].unix_ms - start) / 1e3));
        series.epochs.push(pair[1].epoch as f64);
    }
    for name in names {
        let rate = |pair: &[ClusterSample]| round(rate(name, &pair[0], &pair[1]));
        let rates = samples.windows(2).map(rate).collect();
        series.lookups.push((name.to_owned(), rates));
    }
    series
}

/// A node's lookups per second between two samples; 0 if it is missing from either.
fn rate(name: &str, before: &ClusterSample, after: &ClusterSample) -> f64 {
    let lookups = |sample: &ClusterSample| {
        let node = sample.nodes.iter().find(|node| node.name == name)?;
        node.figures
            .as_ref()
            .map(|metrics: &NodeMetrics| metrics.lookups)
    };
    let increase = lookups(before).zip(lookups(after));
    let increase = increase.map_or(0.0, |(before, after)| (after - before).max(0.0));
    increase / ((after.unix_ms - before.unix_ms) / 1e3).max(1e-3)
}

#[cfg(test)]
mod tests {
    use super::super::sample::tests::sample;
    use super::super::windows::Replies;
    use super::*;

    const BASE: Baseline = Baseline {
        rate: 100.0,
        idle_cores: 0.001,
    };

    /// 30 s at 100 requests/s. In seconds 11 and 13, one request fails and the hit ratio is 50%.
    fn seconds() -> Vec<Second> {
        let second = |number: u64| {
            let is_bad = number == 11 || number == 13;
            Second {
                second: Some(number),
                ended_unix_ms: 1000 * number,
                answered_requests: 100,
                failed_requests: 0,
                unsent_requests: 0,
                late_requests: 0,
                statuses: BTreeMap::from([
                    (200, 100 - u64::from(is_bad)),
                    (503, u64::from(is_bad)),
                ]),
                failures: BTreeMap::new(),
                replies: Replies {
                    hit: if is_bad { 50 } else { 100 },
                    ..Replies::default()
                },
                latency_counts: vec![(200, 100)],
            }
        };
        (1..=30).map(second).collect()
    }

    /// One sample per second. There is no leader from 11 s to 14 s, and two leaders share a term at 20 s.
    fn samples() -> Vec<ClusterSample> {
        let at = |second: u32| {
            let mut sample = sample(&[2048, 2048]);
            sample.unix_ms = f64::from(second) * 1e3;
            for (index, node) in sample.nodes.iter_mut().enumerate() {
                let leads_in = match (index, second) {
                    (_, 11..14) => None,
                    (0, _) => Some(7),
                    (_, 20) => Some(7),
                    _ => None,
                };
                node.figures = Some(NodeMetrics {
                    leads_in,
                    lookups: f64::from(second) * 50.0,
                    cpu_seconds: f64::from(second) * 0.005,
                    ..NodeMetrics::default()
                });
            }
            sample
        };
        (1..=30).map(at).collect()
    }

    #[test]
    fn a_window_sums_its_requests_and_the_origin_load_at_that_time() {
        let mut samples = samples();
        for sample in &mut samples {
            let second = sample.unix_ms / 1e3;
            sample.nodes[0].figures.as_mut().unwrap().counters.keys = second * second;
        }
        let sums = sum_seconds(&seconds()[10..15], &samples);
        assert_eq!((sums.requests, sums.failed, sums.hit_ratio), (500, 2, 0.8));
        assert_eq!(sums.origin_keys_per_second, (225.0 - 100.0) / 5.0);
    }

    #[test]
    fn evictions_are_summed_across_a_restart() {
        let samples = [5.0, 8.0, 0.0, 4.0].map(|evicted| {
            let mut sample = sample(&[1]);
            sample.nodes[0].figures.as_mut().unwrap().counters.evicted = evicted;
            sample
        });
        assert_eq!(evictions(&samples.each_ref()), Some(7.0));
    }

    #[test]
    fn a_step_covers_the_events_from_its_start_to_its_end() {
        let events = |start: f64, end: f64| PhaseEvents {
            start_ms: start * 1e3,
            end_ms: end * 1e3,
            ..PhaseEvents::default()
        };
        let phase_events = [events(10.0, 16.0), events(16.0, 30.0)];
        let (steps, series) = summarize_steps(&phase_events, &seconds(), &samples(), BASE);
        let [first, second] = &steps[..] else {
            panic!("{steps:?}");
        };
        assert_eq!(
            (first.at, first.since.failed, first.failed_seconds),
            (10.0, 2, 3.0)
        );
        assert_eq!(first.errors, BTreeMap::from([("503".to_owned(), 2)]));
        assert_eq!((first.before.hit_ratio, first.worst_hit_ratio), (1.0, 0.8));
        assert_eq!(first.without_leader_seconds, 4.0);
        assert_eq!((first.double_terms, second.double_terms), (0, 1));
        assert_eq!((second.since.failed, second.failed_seconds), (0, 0.0));
        // 50 lookups take 5 ms of CPU per second, of which 1 ms is idle usage.
        assert_eq!(second.cpu_us.map(f64::round), Some(80.0));
        assert_eq!((cores(&samples()) * 1e3).round(), 5.0);
        assert_eq!((series.at.len(), series.lookups.len()), (30, 2));
        assert_eq!(series.lookups[0].1[3], 50.0);
    }
}
