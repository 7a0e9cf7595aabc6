//! Merges several runs of an experiment. The worst run decides each hypothesis. Pure.

use super::record::{HypothesisOutcome, Verdict};
use super::results::{Detail, Results, RunSummary};

/// Returns the last run with verdicts over all runs: the ruling and detail of the worst run, the median as the value,
/// and the range as the interval. A hypothesis holds only if it held in every run.
///
/// # Panics
/// If there is no run.
#[must_use]
pub fn merge_results(runs: &[Results]) -> Results {
    let mut merged = runs.last().expect("at least one run").clone();
    if runs.len() == 1 {
        return merged;
    }
    for (index, verdict) in merged.record.verdicts.iter_mut().enumerate() {
        let per_run: Vec<&Verdict> = runs
            .iter()
            .filter_map(|run| run.verdicts.get(index))
            .collect();
        *verdict = merge_verdicts(&per_run);
    }
    for (index, detail) in merged.details.iter_mut().enumerate() {
        let per_run: Vec<&Detail> = runs
            .iter()
            .filter_map(|run| run.details.get(index))
            .collect();
        *detail = merge_details(&per_run);
    }
    let summary = |run: &Results| RunSummary {
        began: run.began.clone(),
        steps: run.steps.clone(),
    };
    merged.runs = runs.iter().map(summary).collect();
    let record = &mut merged.record;
    record
        .environment
        .push(("runs".to_owned(), runs.len().to_string()));
    record.seconds = runs.iter().map(|run| run.seconds).sum();
    record.is_interrupted = runs.iter().any(|run| run.is_interrupted);
    record.skipped = union(runs.iter().map(|run| &run.skipped));
    merged
}

fn severity(outcome: HypothesisOutcome) -> u8 {
    match outcome {
        HypothesisOutcome::Held => 0,
        HypothesisOutcome::NotMeasured => 1,
        HypothesisOutcome::Refuted => 2,
    }
}

/// Maps a value to a sort key that is higher for worse values. `None` stands for infinity.
fn badness(value: Option<f64>, lower_is_better: bool) -> f64 {
    let value = value.unwrap_or(f64::INFINITY);
    if lower_is_better { value } else { -value }
}

fn merge_verdicts(verdicts: &[&Verdict]) -> Verdict {
    let rank = |verdict: &Verdict| badness(verdict.value, !verdict.threshold.starts_with('≥'));
    let worst = verdicts.iter().max_by(|a, b| {
        let by_ruling = severity(a.verdict).cmp(&severity(b.verdict));
        by_ruling.then(rank(a).total_cmp(&rank(b)))
    });
    let mut values: Vec<f64> = verdicts
        .iter()
        .filter_map(|verdict| verdict.value)
        .collect();
    values.sort_by(f64::total_cmp);
    Verdict {
        value: values.get(values.len() / 2).copied(),
        interval: values.first().copied().zip(values.last().copied()),
        ..Verdict::clone(worst.expect("the last run has this verdict"))
    }
}

fn merge_details(details: &[&Detail]) -> Detail {
    let mut merged = details[0].clone();
    let rank = |value| badness(value, details[0].lower_is_better);
    for detail in &details[1..] {
        // A name may repeat within a run, so each earlier case is matched once.
        let mut unmatched: Vec<usize> = (0..merged.cases.len()).collect();
        for case in &detail.cases {
            let Some(position) = unmatched
                .iter()
                .position(|at| merged.cases[*at].what == case.what)
            else {
                merged.cases.push(case.clone());
                continue;
            };
            let existing = &mut merged.cases[unmatched.remove(position)];
            if rank(case.value) > rank(existing.value) {
                existing.value = case.value;
            }
        }
    }
    let values = merged.cases.iter().map(|case| case.value);
    merged.worst = values
        .max_by(|a, b| rank(*a).total_cmp(&rank(*b)))
        .flatten();
    let stretches = details.iter().filter_map(|detail| detail.stretch.clone());
    merged.stretch = stretches.max_by_key(|stretch| severity(stretch.verdict));
    merged.excluded = union(details.iter().map(|detail| &detail.excluded));
    merged
}

/// Returns the distinct lines of all runs. A line that occurs in only some runs is suffixed with their run numbers.
fn union<'a>(runs: impl Iterator<Item = &'a Vec<String>>) -> Vec<String> {
    let runs: Vec<_> = runs.collect();
    let mut lines = Vec::new();
    for line in runs.iter().copied().flatten() {
        let numbered = (1_u32..).zip(&runs).filter(|(_, run)| run.contains(line));
        let numbers: Vec<String> = numbered.map(|(number, _)| number.to_string()).collect();
        let line = if numbers.len() == runs.len() {
            line.clone()
        } else {
            format!("{line} (run {})", numbers.join(", "))
        };
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::super::judge::evaluate_hypotheses;
    use super::super::record::Step;
    use super::super::windows::Sums;
    use super::*;
    use crate::experiments::scenario::spec::Scenario;
    use crate::experiments::scenario::spec::tests::MINIMAL;

    /// A run in which `failed` of 1,000 requests failed. With `None`, the only phase was skipped.
    fn run(failed: Option<u64>) -> Results {
        let spec = Scenario::read(&format!("{MINIMAL}after=['cut-zone']\nstretch=0.1"))
            .expect("a valid scenario");
        let mut results = Results::default();
        match failed {
            Some(failed) => results.record.steps.push(Step {
                what: "partition".into(),
                action: "cut-zone".into(),
                since: Sums {
                    requests: 1_000,
                    failed,
                    ..Sums::default()
                },
                ..Step::default()
            }),
            None => results.record.skipped.push("partition: no frontend".into()),
        }
        evaluate_hypotheses(&spec, &mut results);
        results
    }

    #[test]
    fn the_worst_run_decides() {
        let merged = merge_results(&[1, 30, 2, 20, 0].map(Some).map(run));
        let (verdict, detail) = (&merged.verdicts[0], &merged.details[0]);
        assert_eq!(verdict.verdict, HypothesisOutcome::Refuted);
        assert_eq!(
            (verdict.value, verdict.interval),
            (Some(0.2), Some((0.0, 3.0)))
        );
        assert_eq!((detail.worst, detail.cases.len()), (Some(3.0), 1));
        assert_eq!(
            detail.stretch.as_ref().unwrap().verdict,
            HypothesisOutcome::Refuted
        );
        assert_eq!(merged.runs[1].steps[0].since.failed, 30);
        assert_eq!(merge_results(&[run(Some(1))]), run(Some(1)));
    }

    #[test]
    fn a_phase_that_one_run_skipped_shows_in_the_verdict() {
        let merged = merge_results(&[Some(0), None, Some(0)].map(run));
        assert_eq!(merged.verdicts[0].verdict, HypothesisOutcome::NotMeasured);
        assert_eq!(merged.verdicts[0].detail, "missing: partition: no frontend");
        assert_eq!(merged.skipped, ["partition: no frontend (run 2)"]);
        assert_eq!(merged.details[0].excluded, merged.skipped);
        let merged = merge_results(&[None, Some(50)].map(run));
        assert_eq!(merged.verdicts[0].verdict, HypothesisOutcome::Refuted);
    }
}
