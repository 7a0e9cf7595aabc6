//! Prometheus metrics of a running experiment: the active faults and each step's results. The dashboards "Fault
//! Injection Results" and "Experiment Comparison" use them.

use std::sync::atomic::{AtomicU32, Ordering};

use metrics::Gauge;
use parking_lot::Mutex;

use crate::experiments::analysis::record::{Record, Step};
use crate::experiments::analysis::windows::Sums;
use crate::experiments::driver::ActionEffect;
use crate::experiments::scenario::action::Action;
use gcache_runtime::clock::unix_ms;
use gcache_runtime::metrics::Registry;

/// The length to which task names are truncated. They are long, but differ in their first characters.
const MAX_NAME_CHARS: usize = 8;

/// The metrics of an experiment.
#[derive(Debug)]
pub struct LiveMetrics {
    registry: Registry,
    experiment: String,
    started_at: String,
    /// Runs started so far; `--repeat` starts several.
    runs: AtomicU32,
    /// The gauges of the active faults.
    active: Mutex<Vec<Gauge>>,
}

impl LiveMetrics {
    /// Takes the experiment's name and start time from `record`. Registers no series yet.
    #[must_use]
    pub fn new(registry: Registry, record: &Record) -> Self {
        Self {
            registry,
            experiment: record.experiment.clone(),
            started_at: record.began.clone(),
            runs: AtomicU32::new(0),
            active: Mutex::default(),
        }
    }

    /// Publishes the start of a run. Series published afterwards carry its `run` label.
    pub(super) fn start_run(&self) {
        self.runs.fetch_add(1, Ordering::Relaxed);
        let run = self.run_label();
        let labels = [("experiment", &*self.experiment), ("run", &*run)];
        let start = self
            .registry
            .gauge("gcache_experiment_start_time_seconds", &labels);
        start.set((unix_ms() / 1000) as f64);
    }

    fn run_label(&self) -> String {
        let mut label = match self.runs.load(Ordering::Relaxed) {
            0 | 1 => self.started_at.clone(),
            run => format!("{} #{run}", self.started_at),
        };
        if cfg!(feature = "naive") {
            label.push_str(" (naive build)");
        }
        label
    }

    /// Publishes the last few seconds of the load. Without requests, all values are NaN, which dashboards show as a
    /// gap.
    pub(super) fn publish_recent(&self, sums: &Sums) {
        let run = self.run_label();
        let labels = [
            ("experiment", &*self.experiment),
            ("variant", "all"),
            ("run", &*run),
        ];
        let values = [
            ("gcache_experiment_second_hit_ratio", sums.hit_ratio),
            (
                "gcache_experiment_second_p99_seconds",
                sums.p99_us as f64 / 1e6,
            ),
            (
                "gcache_experiment_second_p999_seconds",
                sums.p99_9_us as f64 / 1e6,
            ),
            (
                "gcache_experiment_second_origin_keys",
                sums.origin_keys_per_second,
            ),
            (
                "gcache_experiment_second_failed_requests",
                sums.failed as f64 / sums.seconds.max(1.0),
            ),
        ];
        for (name, value) in values {
            let value = if sums.requests > 0 { value } else { f64::NAN };
            self.registry.gauge(name, &labels).set(value);
        }
    }

    /// Marks a fault as active.
    pub(super) fn set_fault_active(&self, action: Action, effect: &ActionEffect) {
        if matches!(action, Action::Restore | Action::AwaitFailover) {
            return;
        }
        let short = |name: &String| name.chars().take(MAX_NAME_CHARS).collect::<String>();
        let names: Vec<String> = effect.lost_members.iter().map(short).collect();
        let labels = [
            ("fault", &*action.to_string()),
            ("target", &*names.join(", ")),
        ];
        let gauge = self.registry.gauge("gcache_fault_active_info", &labels);
        gauge.set(1.0);
        self.active.lock().push(gauge);
    }

    /// Marks all faults as inactive.
    pub(super) fn clear_faults(&self) {
        for gauge in self.active.lock().drain(..) {
            gauge.set(0.0);
        }
    }

    /// Publishes a step's results.
    pub(super) fn publish_step(&self, step: &Step) {
        let run = self.run_label();
        let labels = [
            ("experiment", &*self.experiment),
            ("variant", &*step.what),
            ("run", &*run),
        ];
        let set = |name, value| self.registry.gauge(name, &labels).set(value);
        set(
            "gcache_experiment_failed_requests",
            step.since.failed as f64,
        );
        set("gcache_experiment_disruption_seconds", step.failed_seconds);
        // NaN overwrites any earlier value.
        let recovery = step.settled_seconds.unwrap_or(f64::NAN);
        set("gcache_experiment_recovery_seconds", recovery);
        let phases = [
            ("before", &step.before),
            ("during", &step.since),
            ("after", &step.after),
        ];
        for (phase, sums) in phases.into_iter().filter(|(_, sums)| sums.requests > 0) {
            let mut labels = labels.to_vec();
            labels.push(("phase", phase));
            let set = |name, value| self.registry.gauge(name, &labels).set(value);
            set("gcache_experiment_hit_ratio", sums.hit_ratio);
            set("gcache_experiment_p99_seconds", sums.p99_us as f64 / 1e6);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> Record {
        Record {
            experiment: "stampede".into(),
            began: "2026-01-02T03:04:05Z".into(),
            ..Record::default()
        }
    }

    #[test]
    fn each_repetition_publishes_under_its_own_run_label() {
        let registry = Registry::new();
        let live = LiveMetrics::new(registry.clone(), &record());
        for failed in [10, 20] {
            live.start_run();
            live.publish_recent(&Sums {
                seconds: 5.0,
                requests: 100,
                failed,
                ..Sums::default()
            });
        }
        let text = registry.render();
        let series = r#"gcache_experiment_second_failed_requests{experiment="stampede",variant="all",run="2026-01-02T03:04:05Z"#;
        for rest in ["\"} 2\n", " #2\"} 4\n"] {
            assert!(text.contains(&format!("{series}{rest}")), "{text}");
        }
        live.publish_recent(&Sums::default());
        assert_eq!(registry.render().matches(" #2\"} NaN\n").count(), 5);
    }

    #[test]
    fn a_fault_is_shown_while_active_and_its_result_afterwards() {
        let registry = Registry::new();
        let live = LiveMetrics::new(registry.clone(), &record());
        let effect = ActionEffect {
            lost_members: vec!["0123456789abcdef".into()],
            ..ActionEffect::default()
        };
        live.set_fault_active(Action::FreezeLeader, &effect);
        let fault = r#"gcache_fault_active_info{fault="freeze-leader",target="01234567"}"#;
        assert!(registry.render().contains(&format!("{fault} 1\n")));
        live.clear_faults();
        live.publish_step(&Step {
            what: "a node joins".into(),
            settled_seconds: Some(0.5),
            ..Step::default()
        });
        let text = registry.render();
        let run = r#"{experiment="stampede",variant="a node joins",run="2026-01-02T03:04:05Z"}"#;
        for expected in [
            format!("{fault} 0\n"),
            format!("gcache_experiment_recovery_seconds{run} 0.5\n"),
        ] {
            assert!(text.contains(&expected), "{expected}\n{text}");
        }
    }
}
