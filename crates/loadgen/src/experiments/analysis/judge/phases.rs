//! Per-phase measures. Every phase that a hypothesis covers gets a value, or a reason why it has none. Pure.

use super::Findings;
use crate::experiments::analysis::record::{Record, Step};
use crate::experiments::scenario::measure::{Measure, Metric};
use crate::experiments::scenario::spec::{Hypothesis, Scenario};

/// Why a step has no value.
enum NoValue {
    /// The measure does not apply to this kind of step.
    Inapplicable(&'static str),
    /// The measure applies, but the run has no data for it.
    NoData(&'static str),
}

const NO_REQUESTS: NoValue = NoValue::NoData("no requests were recorded");
const NO_SAMPLES: NoValue = NoValue::NoData("the cluster was not sampled");

/// The values of the phases that `hypothesis` covers; empty unless it uses a per-phase measure.
pub(super) fn findings(hypothesis: &Hypothesis, spec: &Scenario, record: &Record) -> Findings {
    let mut findings = Findings::default();
    if value(hypothesis.measure, &Step::default()).is_none() {
        return findings;
    }
    for step in &record.steps {
        let describe = |reason| format!("{}: {reason}", step.what);
        if !hypothesis.covers(&step.action) {
            if hypothesis.after.is_empty() {
                findings.excluded.push(describe("no action"));
            }
            continue;
        }
        match value(hypothesis.measure, step) {
            Some(Ok(value)) => findings.cases.push((value, step.what.clone())),
            Some(Err(NoValue::Inapplicable(reason))) => findings.excluded.push(describe(reason)),
            Some(Err(NoValue::NoData(reason))) => findings.missing.push(describe(reason)),
            None => {}
        }
    }
    findings.add(missing_phases(hypothesis, spec, record));
    findings
}

/// Lists the covered phases that did not run. A phase named in `after` is required, unless a flag omitted it.
fn missing_phases(hypothesis: &Hypothesis, spec: &Scenario, record: &Record) -> Findings {
    let mut findings = Findings::default();
    let mut steps = record.steps.iter().peekable();
    for phase in &spec.phases {
        let action = phase.action_name();
        let step = steps.next_if(|step| step.what == phase.what && step.action == action);
        if step.is_some() || !hypothesis.covers(&action) {
            continue;
        }
        let prefix = format!("{}: ", phase.what);
        let skipped = record
            .skipped
            .iter()
            .find(|entry| entry.starts_with(&prefix));
        let text = skipped.cloned().unwrap_or(prefix + "the run ended early");
        if hypothesis.after.is_empty() {
            findings.excluded.push(text);
        } else {
            findings.missing.push(text);
        }
    }
    for omission in &spec.omitted {
        if omission
            .phase_action
            .as_ref()
            .is_some_and(|action| hypothesis.covers(action))
        {
            findings.excluded.push(omission.text.clone());
        }
    }
    findings
}

/// Returns the value of `metric` for one step; `None` if it is not a per-phase measure.
fn value(metric: Metric, step: &Step) -> Option<Result<f64, NoValue>> {
    let under_load =
        |value: Option<f64>| value.filter(|_| step.since.requests > 0).ok_or(NO_REQUESTS);
    let percent = |count: u64| 100.0 * count as f64 / step.since.requests as f64;
    Some(match metric {
        Metric::Basic(Measure::FailedPercent) => under_load(Some(percent(step.since.failed))),
        Metric::Basic(Measure::FailedSeconds) => under_load(Some(step.failed_seconds)),
        Metric::Basic(Measure::FirstAttemptFailedPercent) => {
            under_load(step.first_attempt_failed.map(percent))
        }
        Metric::Basic(Measure::RecoverySeconds) => under_load(step.recovery_seconds),
        Metric::Basic(Measure::ReplicaReads) => {
            under_load(step.replica_reads.map(|count| count as f64))
        }
        Metric::Basic(measure) => return cluster_value(measure, step),
        Metric::Run(_) => return None,
    })
}

fn cluster_value(measure: Measure, step: &Step) -> Option<Result<f64, NoValue>> {
    let skip = |reason| Err(NoValue::Inapplicable(reason));
    let or_infinite = |seconds: Option<f64>| Ok(seconds.unwrap_or(f64::INFINITY));
    let before = step.before.hit_ratio;
    Some(match measure {
        Measure::SettledSeconds
            if step.action.starts_with("frontends") || step.action == "await-failover" =>
        {
            skip("no partitions move")
        }
        Measure::SettledSeconds => or_infinite(step.settled_seconds),
        Measure::WholeSeconds if !step.is_replaced => skip("no node is replaced"),
        Measure::WholeSeconds => or_infinite(step.whole_seconds),
        Measure::WithoutLeaderSeconds => Ok(step.without_leader_seconds),
        Measure::DoubleTerms => Ok(step.double_terms as f64),
        Measure::HitDropPoints | Measure::HitDropPercent if step.is_cold => {
            skip("the cache is still filling")
        }
        Measure::HitDropPoints => {
            Ok(100.0 * (before.min(step.after.hit_ratio) - step.worst_hit_ratio))
        }
        Measure::HitDropPercent if before == 0.0 => skip("no hits before the action"),
        Measure::HitDropPercent => Ok(100.0 * (1.0 - step.worst_hit_ratio / before)),
        Measure::PartitionsOffPercent => step.partitions_off_percent.ok_or(NO_SAMPLES),
        Measure::KeysOffPercent => step.keys_off_percent.ok_or(NO_SAMPLES),
        Measure::MinorityChanges => match step.minority {
            Some(minority) => Ok(minority.committed as f64),
            None => skip("no reachable minority"),
        },
        Measure::JoinSeconds => {
            let joins = step.joins.iter().filter(|join| join.member.is_some());
            let durations = joins.map(|join| match (join.started, join.share) {
                (Some(started), Some(share)) => share - started,
                _ => f64::INFINITY,
            });
            durations
                .reduce(f64::max)
                .map_or_else(|| skip("no node joined"), Ok)
        }
        _ => return None,
    })
}
