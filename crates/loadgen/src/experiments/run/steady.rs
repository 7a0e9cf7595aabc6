//! Runs the phases of a scenario in order, under a steady load.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::Environment;
use super::caller_pool::CallerPool;
use super::command;
use super::fill;
use super::load_target::{LoadTarget, SKEW, Steady, TIMEOUT};
use super::monitor::Monitor;
use crate::experiments::analysis::disruption::Change;
use crate::experiments::analysis::outcomes::{Outcome, annotate, detection_floor};
use crate::experiments::analysis::record::Minority;
use crate::experiments::analysis::results::Results;
use crate::experiments::analysis::sample::{Cluster, ClusterSample};
use crate::experiments::analysis::steps::{
    Baseline, PhaseEvents, cores, sum_seconds, summarize_steps,
};
use crate::experiments::analysis::windows::{Second, Sums};
use crate::experiments::driver::{self, ActionEffect, ActionError};
use crate::experiments::scenario::action::Action;
use crate::experiments::scenario::action::ZoneFault;
use crate::experiments::scenario::measure::{Measure, Metric};
use crate::experiments::scenario::spec::{Load, Phase, Scenario};
use crate::progress::{Caption, Progress};
use crate::timeline::Lines;
use crate::{Timeline, execute};
use gcache_runtime::clock::unix_ms;
use gcache_runtime::shutdown::Shutdown;

/// The concurrency of the warm-up, which reads each key once.
const WARMUP_CONCURRENCY: usize = 64;

/// How long idle CPU usage is sampled.
const IDLE_SAMPLE_TIME: Duration = Duration::from_secs(6);

/// The minimum measuring time after an action. It exceeds the request timeout, so failures count in the right phase.
const MIN_MEASURE_SECONDS: u64 = 13;

/// The window of the published series: the scrape interval, so that Prometheus misses no second.
const PUBLISHED_SECONDS: usize = 5;

/// Phases that share one load.
struct Run<'a, C> {
    env: &'a Environment<'a, C>,
    monitor: Monitor<'a, C>,
    phases: &'a [Phase],
    /// The load's timeline.
    lines: Lines,
    base: Baseline,
    phase_events: Mutex<Vec<PhaseEvents>>,
    changes: Mutex<Vec<Change>>,
    skipped: Mutex<Vec<String>>,
    /// Whether the cluster failed to recover, in which case no further faults are injected.
    is_broken: AtomicBool,
    /// The text of the progress line.
    caption: Caption,
}

/// Runs all phases and adds their results. After an interrupt, these cover the completed phases.
///
/// # Errors
/// No frontend responds, the cluster does not stabilize, or the driver fails.
pub(super) async fn run<C: Cluster>(
    scenario: &Scenario,
    env: &Environment<'_, C>,
    shutdown: &Shutdown,
    results: &mut Results,
) -> anyhow::Result<()> {
    let load = scenario
        .load
        .as_ref()
        .context("phases require a [load] section")?;
    let mut idle_cores = None;
    for phases in scenario
        .phases
        .chunk_by(|a, b| a.is_cold == b.is_cold && a.load == b.load)
    {
        let segment = match LoadSegment::new(scenario, load, phases, env.place) {
            Ok(segment) => segment,
            Err(reason) => {
                let skipped = phases
                    .iter()
                    .map(|phase| format!("{}: {reason}", phase.what));
                results.record.skipped.extend(skipped);
                continue;
            }
        };
        let prepare = async {
            if segment.load.fill_cache && !phases[0].is_cold {
                fill::until_evicting(
                    &segment.target,
                    segment.group,
                    segment.load.keys,
                    env.cluster,
                )
                .await?;
            } else if !phases[0].is_cold {
                warm_up(&segment.target, segment.group, &segment.load).await?;
            }
            anyhow::Ok(match idle_cores {
                Some(measured) => measured,
                None => measure_idle_cores(env.cluster).await,
            })
        };
        let measured = tokio::select! {
            biased;
            () = shutdown.begun() => break,
            prepared = prepare => prepared?,
        };
        idle_cores = Some(measured);
        let base = Baseline {
            rate: segment.load.rate,
            idle_cores: measured,
        };
        Run::new(env, phases, base)
            .run_phases(&segment, shutdown, results)
            .await?;
    }
    Ok(())
}

/// The cores that a node uses without load.
async fn measure_idle_cores(cluster: &impl Cluster) -> f64 {
    let monitor = Monitor::new(cluster);
    tokio::select! {
        () = monitor.sample_forever() => {}
        () = sleep(IDLE_SAMPLE_TIME) => {}
    }
    cores(&monitor.take())
}

/// Parses the load's timeline.
fn parse_timeline(text: &str, allow_not_found: bool) -> anyhow::Result<Vec<Second>> {
    let seconds: Result<Vec<Second>, _> = text.lines().map(serde_json::from_str).collect();
    let mut seconds = seconds.context("failed to parse the load timeline")?;
    if allow_not_found {
        // The keys of an existing group are unknown, so 404 counts as success.
        for second in &mut seconds {
            let absent = second.statuses.remove(&404).unwrap_or(0);
            *second.statuses.entry(200).or_default() += absent;
        }
    }
    Ok(seconds)
}

/// Reads every key once.
async fn warm_up(target: &LoadTarget, group: &str, load: &Load) -> anyhow::Result<()> {
    driver::note(&format!("warming the cache with {} keys", load.keys));
    let mut pool = CallerPool::new(target, group).await?;
    pool.read_each(WARMUP_CONCURRENCY, load.keys).await;
    Ok(())
}

impl<'a, C: Cluster> Run<'a, C> {
    fn new(env: &'a Environment<'a, C>, phases: &'a [Phase], base: Baseline) -> Self {
        Self {
            env,
            monitor: Monitor::new(env.cluster),
            phases,
            lines: Lines::default(),
            base,
            phase_events: Mutex::default(),
            changes: Mutex::default(),
            skipped: Mutex::default(),
            is_broken: AtomicBool::new(false),
            caption: Caption::default(),
        }
    }

    /// Runs all phases under load and adds their results.
    async fn run_phases(
        self,
        segment: &LoadSegment<'_>,
        shutdown: &Shutdown,
        results: &mut Results,
    ) -> anyhow::Result<()> {
        let LoadSegment {
            target,
            group,
            load,
            ..
        } = segment;
        let steady = Steady {
            rate: load.rate,
            keys: load.keys,
            skew: SKEW,
            seconds: None,
            warmup: Duration::ZERO,
        };
        let plan = target.steady(group, &steady)?;
        let timeline = Timeline::in_memory(&self.lines);
        // When either the load or the phases end, stop the other.
        let stop = shutdown.branch();
        let load_run = async {
            let progress = Progress::with_caption(self.caption.clone());
            let run = crate::Run {
                client: load.client,
                timeline: Some(timeline),
                ..crate::Run::new(plan, target.visitor.clone(), stop.clone())
            };
            let report = execute(run, progress).await;
            stop.begin();
            report
        };
        let phases = async {
            let result = tokio::select! {
                result = self.all_phases(segment.should_drain) => result,
                () = self.monitor.sample_forever() => Ok(()),
                result = self.publish() => result,
                () = stop.begun() => Ok(()),
            };
            stop.begin();
            result
        };
        let (report, result) = tokio::join!(load_run, phases);
        self.env.live.publish_recent(&Sums::default());
        report?;
        let seconds = self.seconds()?;
        let outcomes: Result<Vec<Outcome>, _> = self
            .lines
            .lock()
            .lines()
            .map(serde_json::from_str)
            .collect();
        let outcomes = outcomes.context("failed to parse the load timeline")?;
        results.record.skipped.extend(self.skipped.into_inner());
        let samples = self.monitor.take();
        let phase_events = self.phase_events.into_inner();
        if phase_events.len() == self.phases.len() {
            results.disruption = command::summarize(self.changes.into_inner(), &seconds, &samples);
        }
        let (mut steps, series) = summarize_steps(&phase_events, &seconds, &samples, self.base);
        for (step, events) in steps.iter_mut().zip(&phase_events) {
            step.client = Some(load.client.name().into());
            annotate(step, events, &seconds, &outcomes);
        }
        results.record.append(steps, series);
        result
    }

    fn seconds(&self) -> anyhow::Result<Vec<Second>> {
        parse_timeline(&self.lines.lock(), self.env.place.group.is_some())
    }

    /// Publishes the recent load as metrics every second. Returns only on an error.
    async fn publish(&self) -> anyhow::Result<()> {
        loop {
            sleep(Duration::from_secs(1)).await;
            let seconds = self.recent_seconds()?;
            let sums = self.monitor.with(|samples| sum_seconds(&seconds, samples));
            self.env.live.publish_recent(&sums);
        }
    }

    /// Returns the most recent seconds of the timeline, except the newest, for which the nodes' counters may not have
    /// been sampled yet.
    fn recent_seconds(&self) -> anyhow::Result<Vec<Second>> {
        let text = self.lines.lock();
        let mut lines: Vec<&str> = text.lines().rev().skip(1).take(PUBLISHED_SECONDS).collect();
        lines.reverse();
        parse_timeline(&lines.join("\n"), self.env.place.group.is_some())
    }

    async fn all_phases(&self, should_drain: bool) -> anyhow::Result<()> {
        self.monitor.wait_until_settled().await?;
        for (number, phase) in self.phases.iter().enumerate() {
            let count = self.phases.len();
            driver::note(&format!("phase {} of {count}: {}", number + 1, phase.what));
            let remaining: u64 = self.phases[number..]
                .iter()
                .map(|phase| phase.seconds)
                .sum();
            *self.caption.lock() = format!(
                "phase {} of {count}, at least {remaining} s left",
                number + 1
            );
            self.phase(phase).await?;
            // Publishing takes CPU time, which would distort the tail latency that is measured after a command.
            if phase.command.is_empty() {
                self.publish_last_step()?;
            }
        }
        if should_drain {
            // A request that started in the last phase may still time out.
            *self.caption.lock() = "waiting for outstanding requests".into();
            sleep(TIMEOUT + Duration::from_secs(1)).await;
        }
        Ok(())
    }

    /// Publishes the results of the last phase as metrics.
    fn publish_last_step(&self) -> anyhow::Result<()> {
        let phase_events = self.phase_events.lock();
        let Some(last) = phase_events
            .last()
            .filter(|events| !events.action.is_empty())
        else {
            return Ok(());
        };
        let (phase_events, seconds) = (std::slice::from_ref(last), self.seconds()?);
        let summary = self
            .monitor
            .with(|samples| summarize_steps(phase_events, &seconds, samples, self.base));
        summary
            .0
            .iter()
            .for_each(|step| self.env.live.publish_step(step));
        Ok(())
    }

    async fn phase(&self, phase: &Phase) -> anyhow::Result<()> {
        let before = self.monitor.last();
        let mut events = PhaseEvents {
            description: phase.what.clone(),
            action: phase.action_name(),
            is_cold: phase.is_cold,
            start_ms: unix_ms() as f64,
            members: before.up().count(),
            ..PhaseEvents::default()
        };
        if phase.action == Some(Action::AwaitFailover) {
            let Some(fault) = self.last_primary_fault() else {
                self.skip_phase(phase, "the fault in the primary's zone was skipped");
                return Ok(());
            };
            events.fault_start_ms = Some(fault.start_ms);
            (events.zone, events.detection_floor) = (fault.zone, fault.detection_floor);
        }
        if let Some(action) = phase.action {
            let Some(effect) = self.act(phase, action, &before).await? else {
                return Ok(());
            };
            if !self.observe(action, &effect, &before, &mut events).await {
                self.skip_phase(phase, "the action was not observed");
                return Ok(());
            }
        }
        if !phase.command.is_empty() {
            match command::execute(phase, self.env.driver, &self.monitor).await {
                Ok(change) => {
                    (events.start_ms, events.settled) = (change.unix_ms, change.converged_seconds);
                    self.changes.lock().push(change);
                }
                Err(ActionError::Unsupported(reason)) => {
                    self.skip_phase(phase, &reason);
                    return Ok(());
                }
                Err(ActionError::Failed(reason)) => anyhow::bail!("{}: {reason}", phase.what),
            }
        }
        let seconds = match phase.action {
            Some(_) => phase.seconds.max(MIN_MEASURE_SECONDS),
            None => phase.seconds,
        };
        sleep(Duration::from_secs(seconds)).await;
        events.end_ms = unix_ms() as f64;
        self.phase_events.lock().push(events);
        Ok(())
    }

    /// The last completed phase, if it was a fault in the primary database's zone.
    fn last_primary_fault(&self) -> Option<PhaseEvents> {
        let last = self.phase_events.lock().last().cloned()?;
        matches!(last.action.parse(), Ok(Action::PrimaryZone(_))).then_some(last)
    }

    /// Waits until the cluster is stable after `action`, and records the timings. Returns `false` if it had no
    /// effect.
    async fn observe(
        &self,
        action: Action,
        effect: &ActionEffect,
        before: &ClusterSample,
        events: &mut PhaseEvents,
    ) -> bool {
        let Some(equivalent) = action.equivalent() else {
            return true;
        };
        let Some(start_ms) = self
            .monitor
            .action_start(equivalent, effect, before, events.start_ms)
            .await
        else {
            return false;
        };
        events.start_ms = start_ms;
        let recovery = self
            .monitor
            .settle(equivalent, effect, before, events.start_ms)
            .await;
        (events.settled, events.recovered) = (recovery.settled, recovery.recovered);
        events.is_replaced = effect.is_replaced;
        if effect.is_replaced {
            self.is_broken
                .store(recovery.recovered.is_none(), Ordering::Relaxed);
        }
        if recovery.recovered.is_some() {
            self.env.live.clear_faults();
        }
        let fault = action.zone_fault();
        events.zone.clone_from(&effect.zone);
        events.detection_floor = fault.map(detection_floor);
        if matches!(fault, Some(ZoneFault::Cut | ZoneFault::Mute)) {
            events.minority = Some(self.probe_minority(&effect.lost_members).await);
        }
        true
    }

    /// Performs the phase's action. Returns `None` if it was skipped.
    async fn act(
        &self,
        phase: &Phase,
        action: Action,
        before: &ClusterSample,
    ) -> anyhow::Result<Option<ActionEffect>> {
        let injects_fault = !matches!(action, Action::Restore | Action::AwaitFailover);
        let reason = match self.env.driver {
            None => "requires --driver".to_owned(),
            Some(_) if self.is_broken.load(Ordering::Relaxed) && injects_fault => {
                "the cluster did not recover from an earlier fault".to_owned()
            }
            Some(driver) => match driver.act(action, before).await {
                Ok(effect) => {
                    self.env.live.set_fault_active(action, &effect);
                    return Ok(Some(effect));
                }
                Err(ActionError::Unsupported(reason)) => reason,
                Err(ActionError::Failed(reason)) => anyhow::bail!("{}: {reason}", phase.what),
            },
        };
        self.skip_phase(phase, &reason);
        Ok(None)
    }

    fn skip_phase(&self, phase: &Phase, reason: &str) {
        let skipped = format!("{}: {reason}", phase.what);
        driver::note(&format!("skipped: {skipped}"));
        self.skipped.lock().push(skipped);
    }

    /// Proposes a change to each isolated member, and counts the commits.
    async fn probe_minority(&self, members: &[String]) -> Minority {
        let proposals = members
            .iter()
            .map(|member| self.monitor.cluster.commits(member));
        let committed = join_all(proposals)
            .await
            .into_iter()
            .filter(|committed| *committed);
        Minority {
            asked: members.len(),
            committed: committed.count(),
        }
    }
}

/// Consecutive phases with the same load.
struct LoadSegment<'a> {
    target: LoadTarget,
    group: &'a str,
    load: Load,
    /// Whether to wait for the requests that are outstanding when the last phase ends.
    should_drain: bool,
}

impl<'a> LoadSegment<'a> {
    /// Resolves the load of `phases`. The error is the reason for skipping them.
    fn new(
        scenario: &'a Scenario,
        load: &Load,
        phases: &'a [Phase],
        target: &LoadTarget,
    ) -> Result<Self, &'static str> {
        let phase_load = phases[0].load.as_ref();
        if phase_load.is_some() && target.group.is_some() {
            return Err("requires the scenario's own groups");
        }
        let target = if phases[0].is_cold {
            target
                .with_cold_keys()
                .ok_or("an existing group has no keys that are known to be uncached")?
        } else {
            target.clone()
        };
        let recovery = Metric::Basic(Measure::RecoverySeconds);
        Ok(Self {
            target,
            group: phase_load
                .map_or_else(|| scenario.first_group(), |phase_load| &phase_load.group),
            load: Load {
                rate: phase_load.map_or(load.rate, |phase_load| phase_load.rate),
                keys: phase_load.map_or(load.keys, |phase_load| phase_load.keys),
                ..load.clone()
            },
            should_drain: scenario
                .hypotheses
                .iter()
                .any(|hypothesis| hypothesis.measure == recovery),
        })
    }
}
