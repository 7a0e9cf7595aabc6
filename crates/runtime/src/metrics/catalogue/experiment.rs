//! The metrics of `gcache loadgen --experiment`.

use super::{Label, Part, any, gauge, one_of};

const EXPERIMENT: Label = any("experiment", "experiment name");

const VARIANT: Label = any("variant", "variant name from the scenario, or `all`");

const RUN: Label = any(
    "run",
    "start time of the experiment, with the repetition and a naive build marked",
);

const PHASE: Label = one_of("phase", &["before", "during", "after"]);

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
            "gcache_experiment_start_time_seconds",
            &[EXPERIMENT, RUN],
            "Unix time at which the run started",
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
        gauge(
            "gcache_experiment_second_hit_ratio",
            &[EXPERIMENT, VARIANT, RUN],
            "Fraction of the experiment's requests in the last 5 seconds that did not wait for the origin",
        ),
        gauge(
            "gcache_experiment_second_origin_keys",
            &[EXPERIMENT, VARIANT, RUN],
            "Keys requested from the origin per second during the experiment, averaged over the last 5 seconds",
        ),
        gauge(
            "gcache_experiment_second_p99_seconds",
            &[EXPERIMENT, VARIANT, RUN],
            "99th percentile of the experiment's request latency in the last 5 seconds",
        ),
        gauge(
            "gcache_experiment_second_p999_seconds",
            &[EXPERIMENT, VARIANT, RUN],
            "99.9th percentile of the experiment's request latency in the last 5 seconds",
        ),
        gauge(
            "gcache_experiment_second_failed_requests",
            &[EXPERIMENT, VARIANT, RUN],
            "Failed requests of the experiment per second, averaged over the last 5 seconds",
        ),
    ],
};
