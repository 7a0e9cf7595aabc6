//! Each step's worst results over all runs of an experiment. Pure.

use super::text::{count, percent, significant};
use crate::experiments::analysis::record::Step;
use crate::experiments::analysis::results::Results;

/// Failed requests of one step in one run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Failures {
    pub(super) failed: u64,
    pub(super) requests: u64,
}

impl Failures {
    pub(super) fn percent(self) -> f64 {
        percent(self.failed, self.requests)
    }

    /// Formats the counts, for example as `38 of 21,430 (0.177%)`.
    pub(super) fn text(self) -> String {
        let counts = format!("{} of {}", count(self.failed), count(self.requests));
        match self.failed {
            0 => counts,
            _ => format!("{counts} ({}%)", significant(self.percent(), 3)),
        }
    }
}

/// One step of the scenario, in every run that reached it.
#[derive(Clone, Debug)]
pub(super) struct StepRuns<'a> {
    /// The step in the last of these runs.
    pub(super) last: &'a Step,
    pub(super) runs: Vec<&'a Step>,
}

impl<'a> StepRuns<'a> {
    /// The run with the largest share of failed requests.
    pub(super) fn worst_run(&self) -> &'a Step {
        let share = |step: &Step| percent(step.since.failed, step.since.requests);
        let worst = self
            .runs
            .iter()
            .max_by(|a, b| share(a).total_cmp(&share(b)));
        worst.unwrap_or(&self.last)
    }

    /// Requests that failed after any failover by the client.
    pub(super) fn final_failures(&self) -> Failures {
        let window = self.worst_run().since;
        Failures {
            failed: window.failed,
            requests: window.requests,
        }
    }

    /// Requests whose first attempt failed; `None` if the report lacks this count.
    pub(super) fn first_attempt_failures(&self) -> Option<Failures> {
        let failures = self.runs.iter().filter_map(|step| {
            Some(Failures {
                failed: step.first_attempt_failed?,
                requests: step.since.requests,
            })
        });
        failures.max_by(|a, b| a.percent().total_cmp(&b.percent()))
    }

    /// The maximum of `metric` over all runs.
    pub(super) fn highest(&self, metric: impl Fn(&Step) -> Option<f64>) -> Option<f64> {
        self.runs
            .iter()
            .filter_map(|step| metric(step))
            .reduce(f64::max)
    }

    /// The minimum of `metric` over all runs.
    pub(super) fn lowest(&self, metric: impl Fn(&Step) -> f64) -> f64 {
        self.runs
            .iter()
            .map(|step| metric(step))
            .fold(metric(self.last), f64::min)
    }
}

/// The steps of the last run, followed by any that only earlier runs reached.
pub(super) fn steps(results: &Results) -> Vec<StepRuns<'_>> {
    let mut runs: Vec<&[Step]> = results.runs.iter().map(|run| &run.steps[..]).collect();
    if runs.is_empty() {
        runs.push(&results.steps);
    }
    let mut steps: Vec<StepRuns<'_>> = Vec::new();
    for run in runs.into_iter().rev() {
        for (index, step) in run.iter().enumerate() {
            // A scenario may use a name more than once.
            let occurrence = run[..index]
                .iter()
                .filter(|other| other.what == step.what)
                .count();
            let mut same_name = steps
                .iter_mut()
                .filter(|other| other.last.what == step.what);
            match same_name.nth(occurrence) {
                Some(existing) => existing.runs.push(step),
                None => steps.push(StepRuns {
                    last: step,
                    runs: vec![step],
                }),
            }
        }
    }
    steps
}
