//! The results of a run and their JSON format. `table` renders them as text. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::connection::Cause;
use super::failures::Failures;
use super::marks::MarkCounts;
use super::plan::{Pacing, Plan};
use super::record::Record;
use super::replies::Replies;
use super::verify::Verification;
use super::workload::Workload;

/// The results of a run. The field names are also the JSON keys.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Report {
    /// The run's parameters.
    pub plan: RunParameters,
    /// The time from the end of the warm-up to the last response or the end of the plan, whichever is later.
    pub measured_seconds: f64,
    /// Whether a signal ended the run early.
    pub interrupted: bool,
    /// All requests after the warm-up: completed, failed, unsent and unfinished.
    pub requests: u64,
    /// Requests that got a response with any status.
    pub answered_requests: u64,
    /// Requests that got no response.
    pub failed_requests: u64,
    /// Requests never sent because no connection became free within 1 s after the end.
    pub unsent_requests: u64,
    /// Requests cancelled in flight by a signal.
    pub unfinished_requests: u64,
    /// Requests of the warm-up, which no other number includes.
    pub warmup_requests: u64,
    /// Responses per second of measured time.
    pub answered_per_second: f64,
    /// Requests sent more than 1 ms after they were due; always 0 in a closed loop.
    pub late_requests: u64,
    /// The maximum delay between a request's scheduled and actual send time.
    pub greatest_lag_us: u64,
    /// Connection attempts, including reconnects.
    pub connects: u64,
    /// The total size of the response bodies.
    pub body_bytes: u64,
    /// The start of a latency measurement: `intended_send`, or `send` in a closed loop.
    pub latency_from: &'static str,
    /// Response latency; `None` without responses.
    pub latency_us: Option<Latency>,
    /// Responses by status.
    pub statuses: BTreeMap<u16, u64>,
    /// Requests without a response, by cause: `connect`, `timeout`, `closed`, `protocol`.
    pub failures: BTreeMap<&'static str, u64>,
    /// Responses by cache status.
    pub replies: Replies,
    /// The fraction of responses that did not wait for the origin.
    pub hit_ratio: Option<f64>,
    /// The comparison with the origin, if requested.
    pub verification: Option<Verification>,
    /// The write error that left the timeline incomplete, if any.
    pub timeline_failure: Option<String>,
}

/// A report with its failure counts. Its JSON has the fields of both.
#[derive(Clone, Debug, Serialize)]
pub struct Outcome {
    /// Throughput, latency and response counts.
    #[serde(flatten)]
    pub report: Report,
    /// The failure counts of the whole run.
    #[serde(flatten)]
    pub failures: Failures,
    /// When the first request was due, including those of the warm-up.
    pub(crate) start_unix_ms: u64,
    /// Responses marked `detail=replica`.
    pub replica_reads: u64,
    /// Response counts by mark.
    pub marks: MarkCounts,
    /// `--command` and `--pipeline`, each null unless given, and `--delete-ratio`.
    pub workload: Workload,
    /// RESP errors by prefix and problem type, such as `TRYAGAIN deadline`. `statuses` includes them.
    pub(crate) resp_errors: BTreeMap<Box<str>, u64>,
}

/// The parameters of a run, as reported.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RunParameters {
    /// Base URLs of the frontends.
    pub urls: Vec<String>,
    /// The cache group.
    pub group: String,
    /// The size of the key space.
    pub keys: u64,
    /// The key template, in which `{}` stands for the index.
    pub key_format: String,
    /// The distribution of key popularity.
    pub distribution: String,
    /// The seed of the key sequence.
    pub seed: u64,
    /// `open` or `closed`.
    pub pacing: &'static str,
    /// The request rate of an open loop.
    pub rate_per_second: Option<f64>,
    /// The arrival process of an open loop: `even` or `poisson`.
    pub arrivals: Option<String>,
    /// The connection count of a closed loop, or the limit of an open loop.
    pub connections: usize,
    /// The planned duration of the measurement.
    pub duration_seconds: f64,
    /// The planned duration of the warm-up.
    pub warmup_seconds: f64,
    /// The request timeout.
    pub timeout_seconds: f64,
}

/// Response latency statistics, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Latency {
    /// The minimum.
    pub min: u64,
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p99_9: u64,
    /// The maximum.
    pub max: u64,
    /// The mean.
    pub mean: f64,
}

impl Report {
    /// Builds the report of a run whose measurement lasted `measured`.
    pub(super) fn new(plan: &Plan, record: &Record, measured: Duration, interrupted: bool) -> Self {
        let (completed, failed) = (record.completed(), record.failed());
        let measured_seconds = measured.as_secs_f64();
        Self {
            plan: RunParameters::new(plan),
            measured_seconds,
            interrupted,
            requests: completed + failed + record.unsent + record.unfinished,
            answered_requests: completed,
            failed_requests: failed,
            unsent_requests: record.unsent,
            unfinished_requests: record.unfinished,
            warmup_requests: record.warmup,
            answered_per_second: if measured.is_zero() {
                0.0
            } else {
                completed as f64 / measured_seconds
            },
            late_requests: record.late,
            greatest_lag_us: micros(record.max_lag),
            connects: record.connects,
            body_bytes: record.body_bytes,
            latency_from: match plan.pacing {
                Pacing::Open { .. } => "intended_send",
                Pacing::Closed { .. } => "send",
            },
            latency_us: (completed > 0).then(|| Latency::from_record(record)),
            statuses: record.statuses.clone(),
            failures: failures(record),
            replies: record.replies,
            hit_ratio: record.replies.hit_ratio(),
            verification: None,
            timeline_failure: None,
        }
    }

    /// Returns the reason if the run failed: no responses, a failed verification, or an incomplete timeline.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        if self.answered_requests + self.warmup_requests == 0 {
            return Some("no request received a response".into());
        }
        let verification_error = self.verification.as_ref().and_then(verification_error);
        verification_error.or_else(|| {
            let reason = self.timeline_failure.as_ref()?;
            Some(format!("the timeline file is incomplete: {reason}"))
        })
    }
}

/// Returns a report as indented JSON with a final newline.
pub(super) fn json(report: &impl Serialize) -> String {
    let text = serde_json::to_string_pretty(report).expect("a report serializes to JSON");
    text + "\n"
}

impl RunParameters {
    fn new(plan: &Plan) -> Self {
        let (pacing, rate_per_second, arrivals, connections) = match plan.pacing {
            Pacing::Open {
                rate_per_second,
                arrivals,
                max_connections,
            } => (
                "open",
                Some(rate_per_second),
                Some(arrivals.to_string()),
                max_connections,
            ),
            Pacing::Closed { connections } => ("closed", None, None, connections),
        };
        Self {
            urls: plan.targets.iter().map(|t| t.url.clone()).collect(),
            group: plan.group.clone(),
            keys: plan.keys,
            key_format: plan.key_format.clone(),
            distribution: plan.distribution.to_string(),
            seed: plan.seed,
            pacing,
            rate_per_second,
            arrivals,
            connections,
            duration_seconds: plan.duration.as_secs_f64(),
            warmup_seconds: plan.warmup.as_secs_f64(),
            timeout_seconds: plan.timeout.as_secs_f64(),
        }
    }
}

/// Describes a failed verification; `None` if it passed.
fn verification_error(result: &Verification) -> Option<String> {
    if result.is_clean() {
        return None;
    }
    Some(if result.keys_different > 0 {
        format!(
            "{} of {} keys had a value that differs from the origin",
            result.keys_different, result.keys_compared
        )
    } else if let Some(failure) = &result.failure {
        format!(
            "{} keys could not be compared with the origin: {failure}",
            result.keys_failed
        )
    } else {
        "no key was compared with the origin".into()
    })
}

/// Requests without a response, by cause, including causes with a zero count.
pub(super) fn failures(record: &Record) -> BTreeMap<&'static str, u64> {
    let count = |cause: &Cause| record.failures.get(cause).copied().unwrap_or(0);
    let causes = Cause::ALL.iter();
    causes.map(|cause| (cause.name(), count(cause))).collect()
}

impl Latency {
    pub(super) fn from_record(record: &Record) -> Self {
        let latency = &record.latency;
        Self {
            min: latency.min(),
            p50: latency.value_at_quantile(0.5),
            p90: latency.value_at_quantile(0.9),
            p99: latency.value_at_quantile(0.99),
            p99_9: latency.value_at_quantile(0.999),
            max: latency.max(),
            mean: latency.mean(),
        }
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::plan::tests::options;
    use super::super::plan::{Options, Plan};
    use super::super::verify::Difference;
    use super::*;

    /// An open-loop report with errors, late requests and a failed verification.
    pub(crate) fn sample_report() -> Report {
        let mut record = Record::new();
        for latency_us in 1..=1000 {
            record.latency.record(latency_us).unwrap();
        }
        record.statuses = BTreeMap::from([(200, 990), (503, 10)]);
        record.failures = BTreeMap::from([(Cause::Timeout, 3), (Cause::Connect, 1)]);
        record.replies = Replies {
            hit: 890,
            stale: 10,
            miss: 90,
            untold: 10,
            stored: 89,
            standby: 5,
            ..Replies::default()
        };
        record.body_bytes = 5 << 20;
        record.late = 7;
        record.max_lag = Duration::from_micros(2345);
        record.connects = 12;
        record.unsent = 6;
        let plan = Plan::new(options()).unwrap();
        let mut report = Report::new(&plan, &record, Duration::from_secs(10), false);
        report.verification = Some(Verification {
            keys_compared: 400,
            keys_different: 1,
            keys_changed: 2,
            differences: vec![Difference {
                key: "key-7".into(),
                served_bytes: Some(3),
                origin_bytes: None,
            }],
            ..Verification::default()
        });
        report
    }

    #[test]
    fn the_json_has_units_in_its_names_and_the_plan() {
        let json: serde_json::Value = serde_json::from_str(&json(&sample_report())).unwrap();
        for (path, expected) in [
            ("/plan/urls/0", "\"http://127.0.0.1:9999\""),
            ("/plan/pacing", "\"open\""),
            ("/plan/rate_per_second", "1000.0"),
            ("/plan/distribution", "\"zipf:0.99\""),
            ("/plan/timeout_seconds", "10.0"),
            ("/requests", "1010"),
            ("/answered_requests", "1000"),
            ("/answered_per_second", "100.0"),
            ("/greatest_lag_us", "2345"),
            ("/latency_from", "\"intended_send\""),
            ("/latency_us/p99_9", "999"),
            ("/statuses/503", "10"),
            ("/failures/timeout", "3"),
            ("/failures/closed", "0"),
            ("/replies/hit", "890"),
            ("/hit_ratio", "0.9"),
            ("/verification/differences/0/served_bytes", "3"),
            ("/verification/differences/0/origin_bytes", "null"),
        ] {
            let value = json.pointer(path);
            assert_eq!(
                value.map(ToString::to_string).as_deref(),
                Some(expected),
                "{path}"
            );
        }
    }

    #[test]
    fn a_run_fails_without_responses_or_with_a_wrong_one() {
        let reason = sample_report().failure().unwrap();
        assert!(
            reason.starts_with("1 of 400 keys had a value that differs"),
            "{reason}"
        );
        let plain = Report {
            verification: None,
            ..sample_report()
        };
        assert_eq!(plain.failure(), None);
        let truncated = Report {
            timeline_failure: Some("no space".into()),
            ..plain
        };
        let reason = truncated.failure().unwrap();
        assert_eq!(reason, "the timeline file is incomplete: no space");
        let plan = Plan::new(Options {
            connections: Some(1),
            ..options()
        });
        let idle = Report::new(&plan.unwrap(), &Record::new(), Duration::ZERO, true);
        assert_eq!(idle.failure().unwrap(), "no request received a response");
        assert_eq!((idle.latency_from, idle.latency_us), ("send", None));
        let incomplete = Report {
            verification: Some(Verification {
                keys_compared: 1,
                keys_failed: 2,
                failure: Some("gone".into()),
                ..Verification::default()
            }),
            ..sample_report()
        };
        assert!(incomplete.failure().unwrap().ends_with("origin: gone"));
    }
}
