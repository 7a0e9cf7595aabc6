//! The effect of a run's `command` phases, from the first command to the end of the run. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::sample::ClusterSample;
use super::windows::{Point, Sums, WINDOW_REQUESTS, between, windows};
use crate::experiments::scenario::measure::RunMeasure;
use gcache_types::ids::NodeId;

/// The length of the baseline, which ends with the first command.
const BASELINE_SECONDS: f64 = 25.0;

/// The length of the final period, which shows the steady state after the commands.
const FINAL_SECONDS: f64 = 20.0;

/// How long after the last convergence latency is still attributed to the commands.
const POST_CONVERGENCE_SECONDS: f64 = 5.0;

/// How long after the first command latency must have recovered.
const RECOVERY_SECONDS: f64 = 5.0;

/// The start of the affected period, in seconds relative to the first command. It is negative in order to include the
/// second in which that command is sent.
const FIRST_SECOND: f64 = -1.0;

/// A slower response counts as failed, as it does with the default `--timeout` of `gcache loadgen`.
const TIMEOUT_US: u64 = 10_000_000;

/// One command and the cluster's reaction.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Change {
    /// The phase's description.
    pub(crate) what: String,
    /// When the command was sent, in milliseconds of Unix time.
    pub(crate) unix_ms: f64,
    /// The members that must own all partitions afterwards. If empty, convergence is not awaited.
    pub(crate) members: BTreeSet<String>,
    /// The time from the command to convergence; `None` if it was not awaited or timed out.
    pub(crate) converged_seconds: Option<f64>,
    pub(crate) moves: Moves,
}

/// The partitions that changed owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Moves {
    pub(crate) moved: usize,
    /// The minimum for the new distribution: the sum of all members' net gains.
    pub(crate) required: usize,
}

impl Moves {
    /// Compares two lists of owners, both in partition order.
    pub(crate) fn between(before: &[Option<NodeId>], after: &[Option<NodeId>]) -> Self {
        let mut gains: BTreeMap<Option<NodeId>, isize> = BTreeMap::new();
        let mut moved = 0;
        for (old, new) in before.iter().zip(after).filter(|(old, new)| old != new) {
            *gains.entry(*old).or_default() -= 1;
            *gains.entry(*new).or_default() += 1;
            moved += 1;
        }
        let required = gains
            .values()
            .map(|gain| usize::try_from(*gain).unwrap_or(0))
            .sum();
        Self { moved, required }
    }
}

/// Whether exactly `members` are up, each is less than one partition from its fair share, and no partition is moving.
pub(crate) fn is_converged(sample: &ClusterSample, members: &BTreeSet<String>) -> bool {
    let up: BTreeSet<&String> = sample.up().map(|node| &node.name).collect();
    let is_balanced = sample
        .nodes
        .iter()
        .all(|node| (node.owned as f64 - node.fair).abs() < 1.0);
    !sample.is_moving && is_balanced && up.into_iter().eq(members)
}

/// The worst value of any window.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct WorstWindow {
    /// The start of the window, in seconds since the first command.
    at: f64,
    value: f64,
}

/// The inputs of the [`RunMeasure`]s. A worst window is `None` if the run has too few requests for a window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Disruption {
    changes: Vec<Change>,
    is_converged_at_end: bool,
    /// The baseline.
    before: Sums,
    /// From the first command until shortly after the last convergence.
    during: Sums,
    /// The final period.
    after: Sums,
    /// From the first command to the end.
    since: Sums,
    last_failure_seconds: f64,
    worst_hit_ratio: Option<WorstWindow>,
    worst_origin_queries: Option<WorstWindow>,
    worst_origin_keys: Option<WorstWindow>,
    worst_late_p99_us: Option<WorstWindow>,
    worst_second_hit_ratio: f64,
    worst_second_origin_queries: f64,
}

impl Disruption {
    /// Summarizes a complete run. The times of `points` count from the first change, and `last` is the final sample
    /// of the cluster.
    pub(crate) fn new(changes: Vec<Change>, points: &[Point], last: &ClusterSample) -> Self {
        let points: &[Point] = &points.iter().map(with_timeouts).collect::<Vec<_>>();
        let start_ms = changes.first().map_or(0.0, |first| first.unix_ms);
        let converged_at = |change: &Change| {
            (change.unix_ms - start_ms) / 1e3 + change.converged_seconds.unwrap_or(0.0)
        };
        let converged = changes.last().map_or(0.0, converged_at);
        let end = points.last().map_or(0.0, |point| point.at + 1.0);
        let sums = |from, to| Sums::of(between(points, from, to));
        let since = between(points, FIRST_SECOND, end);
        let windows: Vec<(f64, Sums)> = windows(since, WINDOW_REQUESTS)
            .map(|window| (window[0].at, Sums::of(window)))
            .collect();
        let values = |from: f64, value: fn(&Sums) -> f64| {
            let windows = windows.iter().filter(move |(at, _)| *at >= from);
            windows.map(move |(at, sums)| WorstWindow {
                at: *at,
                value: value(sums),
            })
        };
        let by_value = |a: &WorstWindow, b: &WorstWindow| a.value.total_cmp(&b.value);
        let last_failure = since.iter().rfind(|point| point.failed > 0);
        let hit_ratios = since
            .iter()
            .map(|point| point.hits as f64 / point.requests.max(1) as f64);
        let awaited = changes.iter().rfind(|change| !change.members.is_empty());
        Self {
            is_converged_at_end: awaited.is_none_or(|change| is_converged(last, &change.members)),
            changes,
            before: sums(-BASELINE_SECONDS, 0.0),
            during: sums(FIRST_SECOND, converged + POST_CONVERGENCE_SECONDS),
            after: sums(end - FINAL_SECONDS, end),
            since: Sums::of(since),
            last_failure_seconds: last_failure.map_or(0.0, |point| point.at + 1.0),
            worst_hit_ratio: values(FIRST_SECOND, |sums| sums.hit_ratio).min_by(by_value),
            worst_origin_queries: values(FIRST_SECOND, |sums| sums.origin_calls_per_second)
                .max_by(by_value),
            worst_origin_keys: values(FIRST_SECOND, |sums| sums.origin_keys_per_second)
                .max_by(by_value),
            worst_late_p99_us: values(RECOVERY_SECONDS, |sums| sums.p99_us as f64).max_by(by_value),
            worst_second_hit_ratio: hit_ratios.fold(1.0, f64::min),
            worst_second_origin_queries: since
                .iter()
                .map(|point| point.origin_calls)
                .fold(0.0, f64::max),
        }
    }

    /// Returns a measure's value and a description of its inputs. Returns `None` if the run lacks the required
    /// requests, baseline or command.
    pub(crate) fn measure(&self, measure: RunMeasure) -> Option<(f64, String)> {
        let result = match measure {
            RunMeasure::FailedPercent => {
                let Sums {
                    failed, requests, ..
                } = self.since;
                (
                    100.0 * failed as f64 / requests as f64,
                    format!("{failed} of {requests} requests"),
                )
            }
            RunMeasure::LastFailureSeconds => (
                self.last_failure_seconds,
                format!("{} failed requests", self.since.failed),
            ),
            RunMeasure::HitDropPoints => {
                let reference = self.before.hit_ratio.min(self.after.hit_ratio);
                self.hit_ratio(|worst| 100.0 * (reference - worst))?
            }
            RunMeasure::HitFloorPercent => {
                self.hit_ratio(|worst| 100.0 * worst / self.before.hit_ratio)?
            }
            RunMeasure::OriginQueriesRatio => self
                .origin_rate(self.worst_origin_queries?, |sums| {
                    sums.origin_calls_per_second
                }),
            RunMeasure::OriginKeysRatio => {
                self.origin_rate(self.worst_origin_keys?, |sums| sums.origin_keys_per_second)
            }
            RunMeasure::SurplusMoves => self.surplus_moves()?,
            RunMeasure::ConvergenceSeconds => self.convergence()?,
            RunMeasure::P999Ratio => {
                latency(self.during.p99_9_us as f64, self.before.p99_9_us as f64)?
            }
            RunMeasure::LateP99Ratio => {
                let worst = self.worst_late_p99_us?;
                let (ratio, detail) = latency(worst.value, self.before.p99_us as f64)?;
                (ratio, format!("at {:.0} s: {detail}", worst.at))
            }
        };
        // NaN would pass every threshold check.
        (self.since.requests > 0 && !result.0.is_nan()).then_some(result)
    }

    fn hit_ratio(&self, compare: impl Fn(f64) -> f64) -> Option<(f64, String)> {
        let worst = self.worst_hit_ratio.filter(|_| self.before.requests > 0)?;
        let detail = format!(
            "{:.2} % at {:.0} s, {:.2} % before, {:.2} % at the end",
            100.0 * worst.value,
            worst.at,
            100.0 * self.before.hit_ratio,
            100.0 * self.after.hit_ratio
        );
        Some((compare(worst.value), detail))
    }

    fn origin_rate(&self, worst: WorstWindow, rate: fn(&Sums) -> f64) -> (f64, String) {
        let (before, after) = (rate(&self.before), rate(&self.after));
        let WorstWindow { at, value } = worst;
        let detail =
            format!("{value:.0}/s at {at:.0} s, {before:.0}/s before, {after:.0}/s at the end");
        (value / before.max(after), detail)
    }

    /// The changes after which the cluster had to converge.
    fn awaited(&self) -> impl Iterator<Item = &Change> {
        self.changes
            .iter()
            .filter(|change| !change.members.is_empty())
    }

    fn surplus_moves(&self) -> Option<(f64, String)> {
        let surplus = |change: &Change| change.moves.moved.abs_diff(change.moves.required);
        let worst = self.awaited().max_by_key(|change| surplus(change))?;
        let Moves { moved, required } = worst.moves;
        Some((
            surplus(worst) as f64,
            format!("{}: {moved} moved, {required} required", worst.what),
        ))
    }

    fn convergence(&self) -> Option<(f64, String)> {
        if !self.is_converged_at_end {
            return Some((f64::INFINITY, "converged at the end of the run".into()));
        }
        let seconds = |change: &Change| change.converged_seconds.unwrap_or(f64::INFINITY);
        let slowest = self
            .awaited()
            .max_by(|a, b| seconds(a).total_cmp(&seconds(b)))?;
        Some((seconds(slowest), slowest.what.clone()))
    }
}

fn with_timeouts(point: &Point) -> Point {
    let slow = point
        .latency_counts
        .iter()
        .filter(|(us, _)| *us > TIMEOUT_US);
    let slow: u64 = slow.map(|(_, count)| count).sum();
    Point {
        failed: (point.failed + slow).min(point.requests),
        ..point.clone()
    }
}

/// A latency relative to its baseline; `None` if either period has no responses.
fn latency(value_us: f64, baseline_us: f64) -> Option<(f64, String)> {
    let detail = format!(
        "{:.1} ms, {:.1} ms before",
        value_us / 1e3,
        baseline_us / 1e3
    );
    (value_us > 0.0 && baseline_us > 0.0).then_some((value_us / baseline_us, detail))
}

#[cfg(test)]
mod tests;
