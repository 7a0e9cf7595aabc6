//! Runs a scenario: sends the load, applies the actions through a driver and samples the cluster.

mod caller_pool;
mod command;
mod control;
mod direct;
mod fill;
pub(super) mod live;
pub(super) mod load_target;
mod monitor;
mod stages;
mod stampede;
mod steady;

use tokio::time::Instant;

pub use self::direct::{WorkerSample, WorkerSampler};
use self::live::LiveMetrics;
use self::load_target::LoadTarget;
use self::monitor::Monitor;
use crate::experiments::analysis::judge::evaluate_hypotheses;
use crate::experiments::analysis::results::Results;
use crate::experiments::analysis::ring;
use crate::experiments::analysis::sample::Cluster;
use crate::experiments::driver::Driver;
use crate::experiments::scenario::spec::Scenario;
use gcache_runtime::shutdown::Shutdown;

/// The environment in which an experiment runs.
#[derive(Debug)]
pub struct Environment<'a, C> {
    /// The frontends and client credentials.
    pub place: &'a LoadTarget,
    /// The cluster to sample.
    pub cluster: &'a C,
    /// The driver for actions. Without one, actions are skipped.
    pub driver: Option<&'a Driver>,
    /// The metrics that are published during the run.
    pub live: &'a LiveMetrics,
}

/// Runs an experiment and adds its measurements and verdicts to `results`, which must already describe the environment.
/// After an interrupt or an error, they are partial. The driver's actions are undone in every case.
///
/// # Errors
/// No frontend responds, the cluster cannot be sampled, or an action could not be undone.
pub async fn run<C: Cluster>(
    scenario: &Scenario,
    env: &Environment<'_, C>,
    workers: Option<&dyn WorkerSampler>,
    results: &mut Results,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    let started_at = Instant::now();
    let omitted = scenario
        .omitted
        .iter()
        .map(|omission| omission.text.clone());
    results.record.skipped.extend(omitted);
    env.live.start_run();
    if scenario.has_rings {
        results.record.rings = ring::rings();
    }
    let mut result = Ok(());
    if !scenario.phases.is_empty() {
        result = steady::run(scenario, env, shutdown, results).await;
    }
    let record = &mut results.record;
    if !scenario.waves.is_empty() {
        result = tokio::select! {
            result = stampede::run(scenario, env, record) => result,
            () = shutdown.begun() => Ok(()),
        };
    }
    if result.is_ok() && !scenario.stages.is_empty() && !shutdown.has_begun() {
        result = stages::run(scenario, env, workers, shutdown, record).await;
    }
    let restored = match env.driver {
        Some(driver) => driver.end().await,
        None => Ok(()),
    };
    env.live.clear_faults();
    record.is_interrupted = shutdown.has_begun();
    record.seconds = started_at.elapsed().as_secs_f64().round();
    evaluate_hypotheses(scenario, results);
    restored.map_err(anyhow::Error::msg)?;
    result
}

/// Waits until the cluster is stable with `members` members, so that cleanup does not affect the next run.
///
/// # Errors
/// The wait timed out.
pub async fn calm<C: Cluster>(env: &Environment<'_, C>, members: usize) -> anyhow::Result<()> {
    if let Some(driver) = env.driver {
        driver.wait_steady().await.map_err(anyhow::Error::msg)?;
    }
    let monitor = Monitor::new(env.cluster);
    tokio::select! {
        result = monitor.wait_for_members(members) => result,
        () = monitor.sample_forever() => Ok(()),
    }
}
