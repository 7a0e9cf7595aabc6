//! A black-box soak test: one cluster of real processes serves a mixed workload while faults are injected.
//!
//! `GCACHE_SOAK_SEED` selects the [`plan`], and `GCACHE_SOAK_SECONDS` the duration. The [`oracle`] checks every
//! response, and [`resources`] checks the processes. The test collects violations and fails at the end.
//! [`follow`] and [`learning`] have their own clusters, for groups that are invalidated from the WAL.

mod client;
mod clock;
mod cluster;
mod database;
mod faults;
mod follow;
mod groups;
mod learning;
mod limits;
mod logs;
mod oracle;
mod plan;
mod report;
mod resources;
mod workload;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use self::cluster::MonitoredCluster;
use self::plan::Plan;
use self::report::{Kind, Report, Violation};
use self::workload::Workload;
use crate::testkit::wait::PATIENCE;

const DEFAULT_SECONDS: u64 = 60;

/// Seed 0 enables every feature.
const DEFAULT_SEED: u64 = 0;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guarantees_hold_under_mixed_load_and_faults() {
    let seed = variable("GCACHE_SOAK_SEED", DEFAULT_SEED);
    let seconds = variable("GCACHE_SOAK_SECONDS", DEFAULT_SECONDS);
    let plan = Plan::new(seed, Duration::from_secs(seconds));
    let report = Arc::new(Report::new());
    let mut cluster = MonitoredCluster::start(&plan, &report).await;
    report.log(&format!("started: {plan}"));

    let began = Instant::now();
    let workload = Workload::start(&plan, &cluster, &report);
    for (index, step) in plan.steps.iter().enumerate() {
        if index >= plan.required_steps() && began.elapsed() > plan.duration {
            let skipped = plan.steps.len() - index;
            report.log(&format!(
                "behind schedule, skipping the last {skipped} faults"
            ));
            break;
        }
        sleep_until(began + step.at).await;
        faults::inject(step.fault, &mut cluster, &report).await;
    }
    sleep_until(began + plan.duration).await;
    await_coverage(&plan, &report).await;
    workload.stop().await;

    let resources = cluster.monitor.finish();
    report.log(&format!("finished: {plan}\n{report}\n{resources}"));
    let violations = report.violations();
    assert!(violations.is_empty(), "seed {seed}: {violations:?}");
}

/// Extends the run on a slow machine until it has exercised everything in the plan.
async fn await_coverage(plan: &Plan, report: &Report) {
    let deadline = Instant::now() + PATIENCE;
    while !report.counts().gaps(plan).is_empty() && Instant::now() < deadline {
        sleep(Duration::from_secs(1)).await;
    }
    for gap in report.counts().gaps(plan) {
        report.violation("workload", Violation::new(Kind::Coverage, gap));
    }
}

fn variable(name: &str, default: u64) -> u64 {
    let Ok(text) = std::env::var(name) else {
        return default;
    };
    text.parse()
        .unwrap_or_else(|_| panic!("{name} must be a non-negative integer, but is {text:?}"))
}
