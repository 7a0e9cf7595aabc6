//! Per-phase statistics from timeline fields that [`Second`] lacks: first-attempt failures, replica reads and recovery
//! time. Pure.

use std::ops::Range;

use serde::Deserialize;

use super::record::Step;
use super::steps::PhaseEvents;
use super::windows::Second;
use crate::experiments::scenario::action::ZoneFault;

/// The fastest health check that an ALB allows: its interval, its timeout, and the failures that remove a target.
const ALB_INTERVAL_SECONDS: f64 = 5.0;
const ALB_TIMEOUT_SECONDS: f64 = 2.0;
const ALB_FAILED_CHECKS: f64 = 2.0;

/// The fields of a timeline line that [`Second`] lacks. A line covers the requests that ended in one second.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Outcome {
    first_attempt_failures: Count,
    final_failures: Count,
    /// Start times of final failures: the latest one in each 100 ms.
    failed_starts_unix_ms: Vec<u64>,
    replica_reads: u64,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
struct Count {
    requests: u64,
    last_start_unix_ms: Option<u64>,
}

/// Fills in these statistics of `step`. `outcomes` and `seconds` are parsed from the same timeline lines.
pub(crate) fn annotate(
    step: &mut Step,
    events: &PhaseEvents,
    seconds: &[Second],
    outcomes: &[Outcome],
) {
    let lines = || seconds.iter().zip(outcomes);
    let (mut first_attempt_failed, mut replica_reads) = (0, 0);
    for (second, outcome) in lines() {
        if second.second.is_some()
            && (events.start_ms..=events.end_ms).contains(&(second.ended_unix_ms as f64))
        {
            first_attempt_failed +=
                outcome.first_attempt_failures.requests + rejected(second, outcome);
            replica_reads += outcome.replica_reads;
        }
    }
    step.first_attempt_failed = Some(first_attempt_failed);
    step.replica_reads = Some(replica_reads);
    // A request that hangs is recorded in a later line, possibly after the end of the phase.
    let starts = lines().filter_map(|(second, outcome)| {
        last_failed_start(second, outcome, events.start_ms..events.end_ms)
    });
    let fault_start_ms = events.fault_start_ms.unwrap_or(events.start_ms);
    let recovery = starts.fold(fault_start_ms, f64::max) - fault_start_ms;
    step.recovery_seconds = Some(recovery / 1e3);
}

/// Counts the responses that the client accepts but an experiment treats as failures, such as 404 for an existing key.
fn rejected(second: &Second, outcome: &Outcome) -> u64 {
    let succeeded = second.statuses.get(&200).copied().unwrap_or(0);
    let requests = second.answered_requests + second.failed_requests + second.unsent_requests;
    requests.saturating_sub(succeeded + outcome.final_failures.requests)
}

/// The latest start within `phase` among the failed requests of one line, in milliseconds of Unix time.
fn last_failed_start(second: &Second, outcome: &Outcome, phase: Range<f64>) -> Option<f64> {
    // Rejected responses have no recorded start time, so the end of their second serves as an upper bound.
    let bound = (rejected(second, outcome) > 0).then_some(second.ended_unix_ms);
    let starts = outcome.failed_starts_unix_ms.iter().copied();
    let starts = starts
        .chain(outcome.final_failures.last_start_unix_ms)
        .chain(bound);
    starts
        .map(|start| start as f64)
        .filter(|start| phase.contains(start))
        .reduce(f64::max)
}

/// The shortest and longest time, in seconds, until an ALB removes a frontend that fails health checks after `fault`.
pub(crate) fn detection_floor(fault: ZoneFault) -> (f64, f64) {
    let max_seconds = ALB_INTERVAL_SECONDS * ALB_FAILED_CHECKS;
    let min_seconds = max_seconds - ALB_INTERVAL_SECONDS;
    match fault {
        // The frontend fails the readiness check immediately.
        ZoneFault::Cut | ZoneFault::Mute => (min_seconds, max_seconds),
        // The check is refused or times out.
        ZoneFault::Lose => (min_seconds, max_seconds + ALB_TIMEOUT_SECONDS),
        ZoneFault::Isolate => (
            min_seconds + ALB_TIMEOUT_SECONDS,
            max_seconds + ALB_TIMEOUT_SECONDS,
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A timeline line of 100 requests, with one failure for each start time in `starts`.
    fn line(second: u64, starts: &[u64]) -> Value {
        let failures = json!({"requests": starts.len(), "last_start_unix_ms": starts.iter().max()});
        json!({
            "second": second, "ended_unix_ms": second * 1000,
            "answered_requests": 100, "failed_requests": 0, "unsent_requests": 0, "late_requests": 0,
            "statuses": {"200": 100 - starts.len(), "503": starts.len()},
            "replies": {"hit": 0, "stale": 0, "standby": 0, "last_resort": 0}, "latency_counts": [],
            "first_attempt_failures": failures, "final_failures": failures, "failed_starts_unix_ms": starts,
        })
    }

    fn phase(start_ms: f64, end_ms: f64) -> PhaseEvents {
        PhaseEvents {
            start_ms,
            end_ms,
            ..PhaseEvents::default()
        }
    }

    fn step(events: &PhaseEvents, lines: &[Value]) -> Step {
        let text = json!(lines).to_string();
        let seconds: Vec<Second> = serde_json::from_str(&text).expect("valid lines");
        let outcomes: Vec<Outcome> = serde_json::from_str(&text).expect("valid lines");
        let mut step = Step::default();
        annotate(&mut step, events, &seconds, &outcomes);
        step
    }

    #[test]
    fn recovery_ends_with_the_start_of_the_last_failed_request_of_the_phase() {
        // The last line has one request that hung since the fault, and one that started while the partition healed.
        let lines = [
            line(11, &[10_400]),
            line(18, &[12_250]),
            line(27, &[17_750, 26_500]),
        ];
        let recovery = |start_ms, end_ms| step(&phase(start_ms, end_ms), &lines).recovery_seconds;
        assert_eq!(recovery(0.0, 10_250.0), Some(0.0));
        assert_eq!(recovery(10_250.0, 25_000.0), Some(7.5));
        assert_eq!(recovery(25_000.0, 40_000.0), Some(1.5));
    }

    #[test]
    fn failures_during_a_database_failover_count_from_the_fault() {
        let waiting = PhaseEvents {
            fault_start_ms: Some(10_000.0),
            ..phase(25_000.0, 85_000.0)
        };
        assert_eq!(
            step(&waiting, &[line(70, &[69_500])]).recovery_seconds,
            Some(59.5)
        );
        assert_eq!(
            step(&waiting, &[line(12, &[11_000])]).recovery_seconds,
            Some(0.0)
        );
    }

    #[test]
    fn a_retried_request_fails_only_its_first_attempt_and_a_4xx_status_fails_both() {
        let mut retried = line(11, &[]);
        retried["first_attempt_failures"] = json!({"requests": 30, "last_start_unix_ms": 10_900});
        retried["replica_reads"] = json!(7);
        let events = phase(10_000.0, 20_000.0);
        let actual = step(&events, &[retried.clone(), line(21, &[20_500])]);
        assert_eq!(
            (
                actual.first_attempt_failed,
                actual.replica_reads,
                actual.recovery_seconds
            ),
            (Some(30), Some(7), Some(0.0))
        );
        let mut missing = line(14, &[]);
        missing["statuses"] = json!({"200": 98, "404": 2});
        let actual = step(&events, &[retried, missing]);
        assert_eq!(
            (actual.first_attempt_failed, actual.recovery_seconds),
            (Some(32), Some(4.0))
        );
    }
}
