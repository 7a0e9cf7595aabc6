//! Evaluates each hypothesis against its worst case. Pure.

mod phases;
mod stages;
mod waves;

use super::record::{HypothesisOutcome, Record, Verdict};
use super::results::{Case, Detail, Results, Stretch};
use crate::experiments::scenario::measure::{Measure, Metric, RunMeasure};
use crate::experiments::scenario::spec::{Hypothesis, Scenario};

/// Sets the verdicts and details of `results`.
pub(crate) fn evaluate_hypotheses(spec: &Scenario, results: &mut Results) {
    let evaluate_one = |hypothesis| {
        evaluate(
            hypothesis,
            collect_findings(hypothesis, spec, results),
            results,
        )
    };
    (results.record.verdicts, results.details) = spec.hypotheses.iter().map(evaluate_one).unzip();
}

fn collect_findings(hypothesis: &Hypothesis, spec: &Scenario, results: &Results) -> Findings {
    let mut findings = phases::findings(hypothesis, spec, results);
    if let Metric::Run(measure) = hypothesis.measure {
        findings.add(whole_run_findings(measure, spec, results));
    }
    if let Metric::Basic(measure) = hypothesis.measure {
        let violates = |it| hypothesis.is_violated_by(it);
        findings.add(waves::findings(measure, results, &violates));
        // Stage workloads do not follow an action, so a failure hypothesis with `after` does not cover them.
        if measure != Measure::FailedPercent || hypothesis.after.is_empty() {
            findings.add(stages::findings(measure, results, &violates));
        }
    }
    for (_, name) in findings.cases.extract_if(.., |(value, _)| value.is_nan()) {
        findings
            .excluded
            .push(format!("{name}: the value is undefined"));
    }
    findings
}

fn evaluate(hypothesis: &Hypothesis, findings: Findings, record: &Record) -> (Verdict, Detail) {
    let lower_is_better = match hypothesis.measure {
        Metric::Basic(Measure::SparedQueriesPercent | Measure::LinearPercent)
        | Metric::Run(RunMeasure::HitFloorPercent) => false,
        Metric::Basic(Measure::ReplicaReads) => hypothesis.has_upper_bound(),
        _ => true,
    };
    let sign = if lower_is_better { 1.0 } else { -1.0 };
    let violates_bounds = |value: f64| hypothesis.is_violated_by(value);
    // A violation ranks first, because a bound may be on the side that the measure considers better.
    let worst = findings.cases.iter().max_by(|(a, _), (b, _)| {
        let by_violation = violates_bounds(*a).cmp(&violates_bounds(*b));
        by_violation.then((sign * a).total_cmp(&(sign * b)))
    });
    let outcome = |is_violated: &dyn Fn(f64) -> bool| match worst {
        _ if findings.cases.iter().any(|(value, _)| is_violated(*value)) => {
            HypothesisOutcome::Refuted
        }
        Some(_) if findings.missing.is_empty() => HypothesisOutcome::Held,
        _ => HypothesisOutcome::NotMeasured,
    };
    let verdict = Verdict {
        hypothesis: hypothesis.claim.clone(),
        of: hypothesis.of,
        value: worst.and_then(|(value, _)| round_for_report(*value)),
        interval: None,
        threshold: threshold(hypothesis),
        verdict: outcome(&violates_bounds),
        detail: explain(hypothesis.measure, worst, &findings, record),
    };
    let stretch = hypothesis.stretch.map(|bound| {
        let (symbol, verdict) = if hypothesis.has_upper_bound() {
            ('≤', outcome(&|value| value > bound))
        } else {
            ('≥', outcome(&|value| value < bound))
        };
        Stretch {
            threshold: format!("{symbol} {bound}"),
            verdict,
        }
    });
    let cases = findings.cases.into_iter();
    let detail = Detail {
        measure: hypothesis.measure.name(),
        unit: hypothesis.measure.unit().into(),
        scope: hypothesis.scope.clone(),
        lower_is_better,
        stretch,
        worst: verdict.value,
        cases: cases
            .map(|(value, name)| Case {
                what: name,
                value: round_for_report(value),
            })
            .collect(),
        excluded: [findings.missing, findings.excluded].concat(),
    };
    (verdict, detail)
}

fn threshold(hypothesis: &Hypothesis) -> String {
    match (hypothesis.at_most, hypothesis.below, hypothesis.at_least) {
        (Some(bound), _, _) => format!("≤ {bound}"),
        (_, Some(bound), _) => format!("< {bound}"),
        (_, _, Some(bound)) => format!("≥ {bound}"),
        _ => String::new(),
    }
}

/// Describes the worst case and the cases that the verdict does not cover.
fn explain(
    metric: Metric,
    worst: Option<&(f64, String)>,
    findings: &Findings,
    record: &Record,
) -> String {
    let mut parts = Vec::new();
    match (worst, metric) {
        (Some((value, name)), _) if value.is_finite() => parts.push(name.clone()),
        (Some((_, name)), _) => parts.push(format!("{name}: never")),
        (None, _) if !findings.missing.is_empty() => {}
        (None, Metric::Basic(measure)) => {
            parts.push(waves::unmeasured_reason(measure, record).into())
        }
        (None, _) => parts.push("no part of this run measures it".into()),
    }
    if metric == Metric::Basic(Measure::RecoverySeconds) {
        let step = worst.and_then(|(_, name)| record.steps.iter().find(|step| step.what == *name));
        if let Some((min_seconds, max_seconds)) = step.and_then(|step| step.detection_floor_seconds)
        {
            parts.push(format!(
                "an ALB needs {min_seconds} to {max_seconds} s to detect it"
            ));
        }
    }
    parts.extend(
        findings
            .missing
            .iter()
            .map(|case| format!("missing: {case}")),
    );
    if !findings.excluded.is_empty() {
        parts.push(format!("cases excluded: {}", findings.excluded.len()));
    }
    parts.join("; ")
}

/// Rounds to four significant digits; `None` if infinite.
fn round_for_report(value: f64) -> Option<f64> {
    value.is_finite().then(|| {
        let digits = 3 - value.abs().max(1e-3).log10().floor() as i32;
        let power = 10_f64.powi(digits);
        (value * power).round() / power
    })
}

/// The values of a measure, and the cases that have none.
#[derive(Debug, Default)]
struct Findings {
    /// Each value with the name of its case. Infinite if the awaited event never occurred.
    cases: Vec<(f64, String)>,
    /// The cases that do not count toward the verdict, each as `case: reason`.
    excluded: Vec<String>,
    /// Required cases that were not measured. The hypothesis cannot hold unless this is empty.
    missing: Vec<String>,
}

impl Findings {
    fn add(&mut self, other: Self) {
        self.cases.extend(other.cases);
        self.excluded.extend(other.excluded);
        self.missing.extend(other.missing);
    }
}

impl FromIterator<(f64, String)> for Findings {
    fn from_iter<T: IntoIterator<Item = (f64, String)>>(cases: T) -> Self {
        Self {
            cases: cases.into_iter().collect(),
            ..Self::default()
        }
    }
}

/// An entry of [`Findings::excluded`] for a case whose value was measured but does not count.
fn excluded_case(measure: Measure, case: &str, value: f64, reason: &str) -> String {
    let unit = Metric::Basic(measure).unit();
    let space = if matches!(unit, "%" | "×") { "" } else { " " };
    // Adding zero turns -0 into 0.
    let value = (value * 100.0).round() / 100.0 + 0.0;
    format!("{case} ({value}{space}{unit}): {reason}")
}

/// The one value of `measure`, or the reason why there is none.
fn whole_run_findings(measure: RunMeasure, spec: &Scenario, results: &Results) -> Findings {
    let disruption = results.disruption.as_ref();
    let value = disruption
        .ok_or("the run: requires a command, and every phase must complete")
        .and_then(|disruption| {
            disruption
                .measure(measure)
                .ok_or("the run: too few requests or commands for this measure")
        });
    let mut findings = Findings::default();
    match value {
        Ok(case) => findings.cases.push(case),
        Err(reason) => findings.missing.push(reason.into()),
    }
    findings
        .excluded
        .extend(spec.omitted.iter().map(|omission| omission.text.clone()));
    findings
}

#[cfg(test)]
mod tests;
