//! Per-second client results and origin load, and sliding windows over them. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::totals::{Total, at};

/// The minimum number of requests in a window. Ratios over fewer requests are too noisy.
pub(crate) const WINDOW_REQUESTS: u64 = 20_000;

/// The fields of a timeline line that the analysis uses.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Second {
    /// The second's number; `None` on the last line, which covers a partial second.
    pub second: Option<u64>,
    /// The end time, in milliseconds of Unix time.
    pub ended_unix_ms: u64,
    /// Requests that got a response with any status.
    pub answered_requests: u64,
    /// Requests that got no response.
    pub failed_requests: u64,
    /// Requests that were never sent.
    pub unsent_requests: u64,
    /// Requests sent more than 1 ms after they were due.
    pub late_requests: u64,
    /// Responses by status.
    pub statuses: BTreeMap<u16, u64>,
    /// Requests without a response, by cause.
    #[serde(default)]
    pub failures: BTreeMap<String, u64>,
    /// Responses by cache status.
    pub replies: Replies,
    /// The latency histogram, as microseconds and counts.
    pub latency_counts: Vec<(u64, u64)>,
}

/// Response counts for the cache statuses that the analysis uses.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(crate) struct Replies {
    /// Fresh hits.
    pub hit: u64,
    /// Stale hits.
    pub stale: u64,
    /// Responses from the standby.
    pub standby: u64,
    /// Responses from the last-resort node.
    pub last_resort: u64,
}

/// The measurements of one second, timed relative to a cluster change.
#[derive(Clone, Debug, Default)]
pub struct Point {
    /// The start time, in seconds since the change.
    pub at: f64,
    /// All requests, including failed ones.
    pub requests: u64,
    /// Responses that did not wait for the origin.
    pub hits: u64,
    /// Requests without a 200 response. Every key exists, so 404 is also a failure.
    pub failed: u64,
    /// Failed requests by status or transport error.
    pub errors: BTreeMap<String, u64>,
    /// Requests sent more than 1 ms after they were due.
    pub late: u64,
    /// Responses from a node other than the owner.
    pub substituted: u64,
    /// Calls to the origin.
    pub origin_calls: f64,
    /// Keys loaded from the origin.
    pub origin_keys: f64,
    /// The latency histogram, as microseconds and counts.
    pub latency_counts: Vec<(u64, u64)>,
}

/// Aggregates over a window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sums {
    /// The window length.
    pub seconds: f64,
    /// All requests, including failed ones.
    pub requests: u64,
    /// Requests without a 200 response.
    pub failed: u64,
    /// Requests sent more than 1 ms after they were due.
    pub late: u64,
    /// Responses from a node other than the owner.
    pub substituted: u64,
    /// Hits as a fraction of all requests.
    pub hit_ratio: f64,
    /// Calls to the origin.
    pub origin_calls_per_second: f64,
    /// Keys loaded from the origin.
    pub origin_keys_per_second: f64,
    /// The median latency.
    pub p50_us: u64,
    /// The 99th percentile latency.
    pub p99_us: u64,
    /// The 99.9th percentile latency.
    pub p99_9_us: u64,
}

/// Joins the load's seconds with the origin's totals. `change_ms` is the start of the cluster change, in Unix time.
#[must_use]
pub(crate) fn points(seconds: &[Second], totals: &[Total], change_ms: f64) -> Vec<Point> {
    let complete = seconds.iter().filter(|second| second.second.is_some());
    let point = |second: &Second| {
        let ended = second.ended_unix_ms as f64;
        let (then, now) = (at(totals, ended - 1e3), at(totals, ended));
        let succeeded = second.statuses.get(&200).copied().unwrap_or(0);
        let Replies {
            hit,
            stale,
            standby,
            last_resort,
        } = second.replies;
        let error_statuses = second.statuses.iter().filter(|(status, _)| **status != 200);
        let error_statuses = error_statuses.map(|(status, count)| (status.to_string(), *count));
        let transport_errors = second.failures.iter();
        let transport_errors = transport_errors.map(|(cause, count)| (cause.clone(), *count));
        Point {
            at: (ended - 1e3 - change_ms) / 1e3,
            requests: second.answered_requests + second.failed_requests + second.unsent_requests,
            hits: hit + stale,
            failed: second.failed_requests
                + second.unsent_requests
                + (second.answered_requests - succeeded),
            errors: error_statuses
                .chain(transport_errors)
                .filter(|(_, count)| *count > 0)
                .collect(),
            late: second.late_requests,
            substituted: standby + last_resort,
            origin_calls: now.calls - then.calls,
            origin_keys: now.keys - then.keys,
            latency_counts: second.latency_counts.clone(),
        }
    };
    complete.map(point).collect()
}

/// The points that lie wholly between two times.
#[must_use]
pub(crate) fn between(points: &[Point], from: f64, to: f64) -> &[Point] {
    let first = points.partition_point(|point| point.at < from);
    let end = points.partition_point(|point| point.at + 1.0 <= to);
    &points[first..end.max(first)]
}

/// For each starting second, the shortest window that contains at least `requests`.
pub(crate) fn windows(points: &[Point], requests: u64) -> impl Iterator<Item = &[Point]> {
    (0..points.len()).filter_map(move |first| {
        let mut cumulative = 0;
        let length = points[first..].iter().position(|point| {
            cumulative += point.requests;
            cumulative >= requests
        })?;
        Some(&points[first..=first + length])
    })
}

/// The latency at quantile `fraction`; 0 for an empty histogram.
pub(crate) fn quantile(counts: impl Iterator<Item = (u64, u64)>, fraction: f64) -> u64 {
    let mut sums: BTreeMap<u64, u64> = BTreeMap::new();
    for (us, count) in counts {
        *sums.entry(us).or_default() += count;
    }
    let total: u64 = sums.values().sum();
    let rank = (total as f64 * fraction).ceil().max(1.0) as u64;
    let mut cumulative = 0;
    let found = sums.iter().find(|(_, count)| {
        cumulative += **count;
        cumulative >= rank
    });
    found.map_or(0, |(us, _)| *us)
}

impl Sums {
    /// Aggregates `points`.
    #[must_use]
    pub fn of(points: &[Point]) -> Self {
        let seconds = points.len() as f64;
        let sum = |field: fn(&Point) -> u64| points.iter().map(field).sum::<u64>();
        let rate = |field: fn(&Point) -> f64| {
            let sum: f64 = points.iter().map(field).sum();
            sum / seconds.max(1.0)
        };
        let requests = sum(|point| point.requests);
        let tail = |fraction| {
            let counts = points.iter().flat_map(|point| point.latency_counts.clone());
            quantile(counts, fraction)
        };
        Self {
            seconds,
            requests,
            failed: sum(|point| point.failed),
            late: sum(|point| point.late),
            substituted: sum(|point| point.substituted),
            hit_ratio: sum(|point| point.hits) as f64 / (requests as f64).max(1.0),
            origin_calls_per_second: rate(|point| point.origin_calls),
            origin_keys_per_second: rate(|point| point.origin_keys),
            p50_us: tail(0.5),
            p99_us: tail(0.99),
            p99_9_us: tail(0.999),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(at: f64, requests: u64, hits: u64) -> Point {
        Point {
            at,
            requests,
            hits,
            origin_calls: 2.0,
            latency_counts: vec![(100, hits), (6_000, requests - hits)],
            ..Point::default()
        }
    }

    #[test]
    fn windows_start_every_second_and_extend_to_the_minimum_request_count() {
        let points: Vec<_> = [10, 10, 5, 30, 10]
            .iter()
            .enumerate()
            .map(|(at, &requests)| point(at as f64, requests, 0))
            .collect();
        let lengths: Vec<_> = windows(&points, 20).map(<[Point]>::len).collect();
        // The last second has too few requests for a window.
        assert_eq!(lengths, [2, 3, 2, 1]);
        assert_eq!(windows(&points, 66).count(), 0);
    }

    #[test]
    fn a_time_range_contains_only_complete_seconds() {
        let points: Vec<_> = (0..5).map(|n| point(f64::from(n) - 2.5, 10, 9)).collect();
        let at = |from, to| -> Vec<f64> {
            between(&points, from, to)
                .iter()
                .map(|point| point.at)
                .collect()
        };
        assert_eq!(at(-10.0, 0.0), [-2.5, -1.5]);
        assert_eq!(at(0.0, 2.5), [0.5, 1.5]);
        assert_eq!(at(1.0, 0.0), [0.0; 0]);
    }

    #[test]
    fn totals_use_ratios_of_sums_and_quantiles_over_all_responses() {
        let sums = Sums::of(&[point(0.0, 1000, 998), point(1.0, 1000, 1000)]);
        assert_eq!((sums.requests, sums.hit_ratio), (2000, 0.999));
        assert_eq!(sums.origin_calls_per_second, 2.0);
        assert_eq!((sums.p99_us, sums.p99_9_us), (100, 100));
        let sums = Sums::of(&[point(0.0, 1000, 997), point(1.0, 1000, 1000)]);
        assert_eq!(sums.p99_9_us, 6_000, "three of two thousand are slow");
        assert_eq!(Sums::of(&[]).p99_us, 0);
    }

    #[test]
    fn origin_queries_count_in_the_second_in_which_the_counters_grew() {
        let second = |number: u64, answered: u64, succeeded: u64| Second {
            second: (number > 0).then_some(number),
            ended_unix_ms: 10_000 + 1_000 * number,
            answered_requests: answered,
            failed_requests: 1,
            unsent_requests: 0,
            late_requests: 0,
            statuses: BTreeMap::from([(200, succeeded)]),
            failures: BTreeMap::new(),
            replies: Replies {
                hit: 5,
                ..Replies::default()
            },
            latency_counts: Vec::new(),
        };
        let total = |unix_ms, calls| Total {
            unix_ms,
            calls,
            ..Total::default()
        };
        let totals = [total(10_500.0, 0.0), total(12_500.0, 40.0)];
        let seconds = [second(1, 9, 9), second(2, 9, 7), second(0, 9, 9)];
        let points = points(&seconds, &totals, 11_000.0);
        let actual: Vec<_> = points
            .iter()
            .map(|point| (point.at, point.requests, point.failed, point.origin_calls))
            .collect();
        assert_eq!(actual, [(-1.0, 10, 1, 10.0), (0.0, 10, 3, 20.0)]);
    }
}
