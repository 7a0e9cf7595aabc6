//! Runs a scenario's stages, which measure node throughput and each workload at several cluster sizes.

use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use tokio::time::sleep;

use super::crowd::Crowd;
use super::place::Steady;
use super::watch::Watch;
use super::{Setting, direct};
use crate::clock::unix_ms;
use crate::loadgen::experiments::analysis::record::{Record, Served, Stage};
use crate::loadgen::experiments::analysis::sight::Cluster;
use crate::loadgen::experiments::analysis::steps::spent_on_origin;
use crate::loadgen::experiments::driver::console;
use crate::loadgen::experiments::driver::{Driver, Undone};
use crate::loadgen::experiments::scenario::action::Action;
use crate::loadgen::experiments::scenario::spec::Spec;
use crate::loadgen::experiments::scenario::{self, Workload};
use crate::loadgen::progress::Progress;
use crate::loadgen::run_part;
use crate::shutdown::Shutdown;

/// The concurrency of the warm-up, which reads each key once.
const WARMERS: usize = 64;

/// The number of keys for direct lookups, over all nodes.
const DIRECT_KEYS: u64 = 5_000;

/// Runs all stages and adds their results to `record`.
///
/// # Errors
/// No frontend or node responds, or the driver fails.
pub(super) async fn run<C: Cluster>(
    scenario: &Spec,
    setting: &Setting<'_, C>,
    shutdown: &Shutdown,
    record: &mut Record,
) -> anyhow::Result<()> {
    let watch = Watch::new(setting.cluster);
    let stages = Stages {
        scenario,
        setting,
        watch: &watch,
    };
    for (number, stage) in scenario.stages.iter().enumerate() {
        let count = scenario.stages.len();
        console::note(&format!("stage {} of {count}: {}", number + 1, stage.what));
        let done = tokio::select! {
            done = stages.carry_out(stage, record) => done?,
            () = watch.go_on() => None,
            () = shutdown.begun() => return Ok(()),
        };
        record.stages.extend(done);
    }
    Ok(())
}

struct Stages<'a, C> {
    scenario: &'a Spec,
    setting: &'a Setting<'a, C>,
    watch: &'a Watch<'a, C>,
}

impl<C: Cluster> Stages<'_, C> {
    /// Runs one stage. Returns `None` if it was skipped.
    async fn carry_out(
        &self,
        stage: &scenario::Stage,
        record: &mut Record,
    ) -> anyhow::Result<Option<Stage>> {
        self.watch.settled().await?;
        for action in &stage.actions {
            if let Some(reason) = self.act(*action, stage).await? {
                record.skipped.push(format!("{}: {reason}", stage.what));
                return Ok(None);
            }
        }
        let mut told = Stage {
            what: stage.what.clone(),
            members: self.watch.last().up().count(),
            power: stage.power,
            cores_per_vcpu: self.setting.driver.and_then(Driver::cores_per_vcpu),
            ..Stage::default()
        };
        for workload in &self.scenario.workloads {
            let served = self.serve(workload, told.members).await?;
            told.loads.push(served);
        }
        if let Some(seconds) = self.scenario.direct_seconds {
            let group = self.scenario.first_group();
            let mut crowd = Crowd::new(self.setting.place, group).await?;
            crowd.ask_each(WARMERS, DIRECT_KEYS).await;
            let keys = (1..=DIRECT_KEYS).map(|key| Bytes::from(key.to_string()));
            let group = self.setting.place.group.as_deref().unwrap_or(group);
            self.watch.rest(true);
            let driven = direct::drive(self.watch.cluster, group, keys, seconds).await;
            self.watch.rest(false);
            match driven {
                Ok(done) => told.direct = Some(done),
                Err(error) => {
                    let reason = format!("{}: direct node lookups skipped: {error:#}", stage.what);
                    record.skipped.push(reason);
                }
            }
        }
        Ok(Some(told))
    }

    /// Performs `action` and waits for the cluster to stabilize. Returns the reason if it was skipped.
    async fn act(&self, action: Action, stage: &scenario::Stage) -> anyhow::Result<Option<String>> {
        let Some(driver) = self.setting.driver else {
            return Ok(Some("requires --driver".into()));
        };
        let (before, asked) = (self.watch.last(), unix_ms() as f64);
        let done = match driver.act(action, &before).await {
            Ok(done) => done,
            Err(Undone::Cannot(reason)) => return Ok(Some(reason)),
            Err(Undone::Failed(reason)) => anyhow::bail!("{}: {reason}", stage.what),
        };
        let Some(began) = self.watch.begun(action, &done, &before, asked).await else {
            return Ok(Some("the action was not observed".into()));
        };
        let settled = self.watch.settle(action, &done, &before, began).await;
        let whole = settled.whole;
        whole.with_context(|| {
            format!("the cluster did not reach the expected state after {action}")
        })?;
        Ok(None)
    }

    /// Runs a workload to warm the cache, and then measures it.
    async fn serve(&self, workload: &Workload, members: usize) -> anyhow::Result<Served> {
        let group = workload.group.as_str();
        let mut crowd = Crowd::new(self.setting.place, group).await?;
        crowd.ask_each(WARMERS, workload.keys).await;
        let warmup = Duration::from_secs(workload.seconds);
        let steady = Steady {
            rate: workload.rate,
            keys: workload.keys,
            skew: workload.skew,
            seconds: Some(workload.seconds),
            warmup,
        };
        let plan = (
            self.setting.place.steady(group, &steady)?,
            self.setting.place.visitor.clone(),
        );
        let look = async || {
            let looked = self.watch.cluster.look().await;
            looked.map_err(anyhow::Error::msg)
        };
        let asked = run_part(plan, None, (None, Progress::silent()), Shutdown::new());
        let (report, before) = tokio::join!(asked, async {
            sleep(warmup).await;
            look().await
        });
        let (report, before) = (report?, before?);
        // Let loads in flight finish, so that the nodes' counters include them.
        sleep(super::stampede::LOOK_EVERY).await;
        let loads = spent_on_origin(&before, &look().await?);
        // The keys of an existing group are unknown, so 404 counts as success.
        let right = if self.setting.place.group.is_some() {
            &[200, 404][..]
        } else {
            &[200]
        };
        let answered: u64 = right
            .iter()
            .filter_map(|status| report.statuses.get(status))
            .sum();
        let latency = report.latency_us.as_ref();
        let ms =
            |of: fn(&crate::loadgen::Latency) -> u64| latency.map_or(0.0, |it| of(it) as f64 / 1e3);
        let loads_per_thousand = 1e3 * loads / (report.requests.max(1) as f64);
        let usd = self
            .scenario
            .price
            .hourly(members, loads_per_thousand / 1e3);
        Ok(Served {
            workload: workload.what.clone(),
            requests: report.requests,
            failed: report.requests - answered,
            hit_ratio: report.hit_ratio.unwrap_or(0.0),
            p50_ms: ms(|latency| latency.p50),
            p99_ms: ms(|latency| latency.p99),
            loads_per_thousand,
            usd_per_hour: usd,
            usd_per_million: usd / (self.scenario.price.rate * 3600.0) * 1e6,
        })
    }
}
