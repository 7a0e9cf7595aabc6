//! The metrics of `gcache loadgen --experiment`.

use super::{Label, Part, any, gauge, these};

const EXPERIMENT: Label = any("experiment", "experiment name");

const VARIANT: Label = any("variant", "variant name from the scenario");

const RUN: Label = any("run", "start time of the run");

const PHASE: Label = these("phase", &["before", "during", "after"]);

pub(super) const PART: Part = Part {
    title: "Experiments",
    about: "`gcache loadgen --experiment` exports these on its own port while it runs. Nodes list it as a scrape target.",
    metrics: &[
        gauge(
            "gcache_fault_active_info",
            &[
                any("fault", "injected fault"),
                any("target", "affected nodes"),
            ],
            "1 while a fault injected by an experiment is active",
        ),
        gauge(
            "gcache_experiment_failed_requests",
            &[EXPERIMENT, VARIANT, RUN],
            "Requests that failed since the experiment's fault or scaling action",
        ),
        gauge(
            "gcache_experiment_disruption_seconds",
            &[EXPERIMENT, VARIANT, RUN],
            "Time from the first to the last failed request of the experiment",
        ),
        gauge(
            "gcache_experiment_recovery_seconds",
            &[EXPERIMENT, VARIANT, RUN],
            "Time that the cluster took to recover in the experiment: until every partition had a live owner and \
             rebalancing had finished",
        ),
        gauge(
            "gcache_experiment_hit_ratio",
            &[EXPERIMENT, VARIANT, RUN, PHASE],
            "Fraction of responses in the experiment phase that did not wait for the origin",
        ),
        gauge(
            "gcache_experiment_p99_seconds",
            &[EXPERIMENT, VARIANT, RUN, PHASE],
            "99th percentile of request latency in the experiment phase",
        ),
    ],
};
