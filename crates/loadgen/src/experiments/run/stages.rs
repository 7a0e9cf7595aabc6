//! Runs a scenario's stages, which measure node throughput and each workload at several cluster sizes.

use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use tokio::time::sleep;

use super::caller_pool::CallerPool;
use super::control::Control;
use super::load_target::Steady;
use super::monitor::Monitor;
use super::{Environment, WorkerSampler, direct};
use crate::experiments::analysis::record::{ClientResults, Record, Stage};
use crate::experiments::analysis::sample::Cluster;
use crate::experiments::analysis::steps::origin_loads;
use crate::experiments::driver;
use crate::experiments::driver::{ActionError, Driver};
use crate::experiments::scenario::action::Action;
use crate::experiments::scenario::spec::Scenario;
use crate::experiments::scenario::{self, Workload};
use crate::run_part;
use gcache_runtime::clock::unix_ms;
use gcache_runtime::shutdown::Shutdown;

/// The concurrency of the warm-up, which reads each key once.
const WARMUP_CONCURRENCY: usize = 64;

/// The number of keys for direct lookups, over all nodes.
const DIRECT_KEYS: u64 = 5_000;

/// Runs all stages and adds their results to `record`.
///
/// # Errors
/// No frontend or node responds, or the driver fails.
pub(super) async fn run<C: Cluster>(
    scenario: &Scenario,
    env: &Environment<'_, C>,
    workers: Option<&dyn WorkerSampler>,
    shutdown: &Shutdown,
    record: &mut Record,
) -> anyhow::Result<()> {
    let monitor = Monitor::new(env.cluster);
    let stages = Stages {
        scenario,
        env,
        workers,
        monitor: &monitor,
    };
    for (number, stage) in scenario.stages.iter().enumerate() {
        let count = scenario.stages.len();
        driver::note(&format!("stage {} of {count}: {}", number + 1, stage.what));
        let result = tokio::select! {
            result = stages.run_stage(stage, record) => result?,
            () = monitor.sample_forever() => None,
            () = shutdown.begun() => return Ok(()),
        };
        record.stages.extend(result);
    }
    Ok(())
}

struct Stages<'a, C> {
    scenario: &'a Scenario,
    env: &'a Environment<'a, C>,
    workers: Option<&'a dyn WorkerSampler>,
    monitor: &'a Monitor<'a, C>,
}

impl<C: Cluster> Stages<'_, C> {
    /// Runs one stage. Returns `None` if it was skipped.
    async fn run_stage(
        &self,
        stage: &scenario::Stage,
        record: &mut Record,
    ) -> anyhow::Result<Option<Stage>> {
        self.monitor.wait_until_settled().await?;
        for action in &stage.actions {
            if let Some(reason) = self.act(*action, stage).await? {
                record.skipped.push(format!("{}: {reason}", stage.what));
                return Ok(None);
            }
        }
        let mut result = Stage {
            what: stage.what.clone(),
            members: self.monitor.last().up().count(),
            power: stage.power,
            cores_per_vcpu: self.env.driver.and_then(Driver::cores_per_vcpu),
            ..Stage::default()
        };
        for workload in &self.scenario.workloads {
            let served = self.measure_workload(workload, result.members).await?;
            result.loads.push(served);
        }
        if let Some(seconds) = self.scenario.direct_seconds {
            let group = self.scenario.first_group();
            let mut pool = CallerPool::new(self.env.place, group).await?;
            pool.read_each(WARMUP_CONCURRENCY, DIRECT_KEYS).await;
            let keys = (1..=DIRECT_KEYS).map(|key| Bytes::from(key.to_string()));
            let group = self.env.place.group.as_deref().unwrap_or(group);
            self.monitor.set_paused(true);
            let control = result.cores_per_vcpu.map(|_| Control::start());
            let control = control.transpose().context("failed to start the control")?;
            self.cap_nodes(result.cores_per_vcpu).await?;
            let (cluster, workers) = (self.monitor.cluster, self.workers);
            let throughput =
                direct::drive(cluster, workers, control.as_ref(), group, keys, seconds).await;
            self.cap_nodes(None).await?;
            self.monitor.set_paused(false);
            match throughput {
                Ok(throughput) => result.direct = Some(throughput),
                Err(error) => {
                    let reason = format!("{}: direct node lookups skipped: {error:#}", stage.what);
                    record.skipped.push(reason);
                }
            }
        }
        Ok(Some(result))
    }

    async fn cap_nodes(&self, cores_per_vcpu: Option<f64>) -> anyhow::Result<()> {
        match self.env.driver {
            Some(driver) => driver
                .cap_nodes(cores_per_vcpu)
                .await
                .map_err(anyhow::Error::msg),
            None => Ok(()),
        }
    }

    /// Performs `action` and waits for the cluster to stabilize. Returns the reason if it was skipped.
    async fn act(&self, action: Action, stage: &scenario::Stage) -> anyhow::Result<Option<String>> {
        let Some(driver) = self.env.driver else {
            return Ok(Some("requires --driver".into()));
        };
        let (before, requested_ms) = (self.monitor.last(), unix_ms() as f64);
        let effect = match driver.act(action, &before).await {
            Ok(effect) => effect,
            Err(ActionError::Unsupported(reason)) => return Ok(Some(reason)),
            Err(ActionError::Failed(reason)) => anyhow::bail!("{}: {reason}", stage.what),
        };
        let Some(start_ms) = self
            .monitor
            .action_start(action, &effect, &before, requested_ms)
            .await
        else {
            return Ok(Some("the action was not observed".into()));
        };
        let settled = self
            .monitor
            .settle(action, &effect, &before, start_ms)
            .await;
        let recovered = settled.recovered;
        recovered.with_context(|| {
            format!("the cluster did not reach the expected state after {action}")
        })?;
        Ok(None)
    }

    /// Runs a workload to warm the cache, and then measures it.
    async fn measure_workload(
        &self,
        workload: &Workload,
        members: usize,
    ) -> anyhow::Result<ClientResults> {
        let group = workload.group.as_str();
        let mut pool = CallerPool::new(self.env.place, group).await?;
        pool.read_each(WARMUP_CONCURRENCY, workload.keys).await;
        let warmup = Duration::from_secs(workload.seconds);
        let steady = Steady {
            rate: workload.rate,
            keys: workload.keys,
            skew: workload.skew,
            seconds: Some(workload.seconds),
            warmup,
        };
        let plan = (
            self.env.place.steady(group, &steady)?,
            self.env.place.visitor.clone(),
        );
        let sample = async || {
            let sampled = self.monitor.cluster.look().await;
            sampled.map_err(anyhow::Error::msg)
        };
        let load = run_part(plan, Shutdown::new());
        let (report, before) = tokio::join!(load, async {
            sleep(warmup).await;
            sample().await
        });
        let (report, before) = (report?, before?);
        // Let loads in flight finish, so that the nodes' counters include them.
        sleep(super::stampede::POLL_INTERVAL).await;
        let loads = origin_loads(&before, &sample().await?);
        // The keys of an existing group are unknown, so 404 counts as success.
        let success_statuses = if self.env.place.group.is_some() {
            &[200, 404][..]
        } else {
            &[200]
        };
        let succeeded: u64 = success_statuses
            .iter()
            .filter_map(|status| report.statuses.get(status))
            .sum();
        let latency = report.latency_us.as_ref();
        let ms = |field: fn(&crate::Latency) -> u64| {
            latency.map_or(0.0, |latency| field(latency) as f64 / 1e3)
        };
        let loads_per_thousand = 1e3 * loads / (report.requests.max(1) as f64);
        let usd = self
            .scenario
            .price
            .hourly(members, loads_per_thousand / 1e3);
        Ok(ClientResults {
            workload: workload.what.clone(),
            requests: report.requests,
            failed: report.requests - succeeded,
            hit_ratio: report.hit_ratio.unwrap_or(0.0),
            p50_ms: ms(|latency| latency.p50),
            p99_ms: ms(|latency| latency.p99),
            loads_per_thousand,
            usd_per_hour: usd,
            usd_per_million: usd / (self.scenario.price.rate * 3600.0) * 1e6,
        })
    }
}
