//! The measures that span all commands of a run. Pure.

use super::findings::Findings;
use crate::experiments::analysis::results::Results;
use crate::experiments::scenario::run_measure::RunMeasure;
use crate::experiments::scenario::spec::Scenario;

/// The one value of `measure`, or the reason why there is none.
pub(super) fn findings(measure: RunMeasure, spec: &Scenario, results: &Results) -> Findings {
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
