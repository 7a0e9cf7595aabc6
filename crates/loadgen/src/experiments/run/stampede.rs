//! Runs waves of concurrent callers, and measures the origin load of each.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Environment;
use super::caller_pool::{CallerPool, Responses};
use crate::experiments::analysis::record::{FinalState, Record, Wave};
use crate::experiments::analysis::sample::{Cluster, ClusterSample, NodeMetrics, longest_wait};
use crate::experiments::driver;
use crate::experiments::driver::ActionError;
use crate::experiments::scenario::spec::Scenario;
use crate::experiments::scenario::{self, Keys};

/// The range of the first key index, which is random so that each run uses uncached keys.
const FIRST_KEYS: std::ops::Range<u64> = 1_000_000..900_000_000;

/// The timeout for loads to drain and for memory usage to stabilize.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);

/// The interval between memory samples. The allocator returns freed pages after a second.
const MEMORY_INTERVAL: Duration = Duration::from_secs(3);

/// The maximum number of rounds of hits in a wave's latency baseline.
const MAX_BASELINE_ROUNDS: u64 = 20;

/// The timeout for the cluster to regain all members after a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// How long both ends get to close the connections of another group, which would otherwise delay the next wave.
const CLOSE_TIME: Duration = Duration::from_secs(2);

/// The polling interval of these waits.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs all waves and adds their results to `record`.
///
/// # Errors
/// No frontend responds, or the cluster cannot be sampled.
pub(super) async fn run<C: Cluster>(
    scenario: &Scenario,
    env: &Environment<'_, C>,
    record: &mut Record,
) -> anyhow::Result<()> {
    let mut waves = Waves {
        env,
        next: fastrand::u64(FIRST_KEYS),
        pool: None,
    };
    let (mut baseline, mut callers) = (None, 0);
    for (number, wave) in scenario.waves.iter().enumerate() {
        let count = scenario.waves.len();
        driver::note(&format!("wave {} of {count}: {}", number + 1, wave.what));
        if number == 1 {
            baseline = Some(waves.sample().await?);
        }
        let group = wave.group.as_deref();
        let group = group.unwrap_or_else(|| scenario.first_group());
        if env.place.group.is_some() && wave.group.is_some() {
            let reason = "the origin cannot generate rows that fail or load slowly";
            record.skipped.push(format!("{}: {reason}", wave.what));
            continue;
        }
        if wave.action.is_some() && record.afterwards.is_none() {
            // Measure before the fault, because a replacement node starts with fresh counters and memory.
            record.afterwards = Some(waves.final_state(baseline.as_ref(), callers).await?);
        }
        match waves.run_wave(wave, group).await? {
            Ok(result) => record.waves.push(result),
            Err(reason) => record.skipped.push(format!("{}: {reason}", wave.what)),
        }
        callers += wave.callers as u64 * wave.times;
    }
    match &mut record.afterwards {
        Some(earlier) => {
            let unfinished = waves.wait_idle().await?.sum(|metrics| metrics.unfinished);
            earlier.unfinished = earlier.unfinished.max(unfinished);
        }
        None => record.afterwards = Some(waves.final_state(baseline.as_ref(), callers).await?),
    }
    Ok(())
}

/// The resident bytes of all nodes.
fn memory(sample: &ClusterSample) -> f64 {
    sample.sum(|metrics| metrics.resident_bytes)
}

struct Waves<'a, C> {
    env: &'a Environment<'a, C>,
    /// The first unused key index.
    next: u64,
    pool: Option<(String, CallerPool)>,
}

impl<C: Cluster> Waves<'_, C> {
    async fn sample(&self) -> anyhow::Result<ClusterSample> {
        self.env.cluster.look().await.map_err(anyhow::Error::msg)
    }

    /// Samples the cluster once no loads or callers are pending, or after [`DRAIN_TIMEOUT`].
    async fn wait_idle(&self) -> anyhow::Result<ClusterSample> {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        loop {
            let sample = self.sample().await?;
            if sample.sum(|metrics| metrics.unfinished) == 0.0 || Instant::now() > deadline {
                return Ok(sample);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Closes all connections and compares the cluster with its state at `baseline`.
    async fn final_state(
        &mut self,
        baseline: Option<&ClusterSample>,
        callers: u64,
    ) -> anyhow::Result<FinalState> {
        let mut state = FinalState {
            callers,
            unfinished: self.wait_idle().await?.sum(|metrics| metrics.unfinished),
            ..FinalState::default()
        };
        self.pool = None;
        match baseline.map(memory) {
            Some(before) if before > 0.0 => {
                let after = self.settled_memory().await?;
                state.memory_growth_percent = 100.0 * (after / before - 1.0);
            }
            Some(_) => {
                state.memory_unmeasured =
                    Some("no node reports its own memory; in gcache dev they share a process with the frontend".into())
            }
            None => {
                state.memory_unmeasured = Some("it needs a first wave as a baseline".into())
            }
        }
        Ok(state)
    }

    /// The resident memory of all nodes once it has stopped falling, or after [`DRAIN_TIMEOUT`].
    async fn settled_memory(&self) -> anyhow::Result<f64> {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        let mut last = memory(&self.sample().await?);
        loop {
            sleep(MEMORY_INTERVAL).await;
            let now = memory(&self.sample().await?);
            if now > last * 0.995 || Instant::now() > deadline {
                return Ok(now);
            }
            last = now;
        }
    }

    /// Injects the wave's fault while its callers wait. Returns the reason if it was skipped.
    async fn act(
        &self,
        wave: &scenario::Wave,
        before: &ClusterSample,
    ) -> anyhow::Result<Option<String>> {
        let Some(action) = wave.action else {
            return Ok(None);
        };
        let Some(driver) = self.env.driver else {
            return Ok(Some("requires --driver".into()));
        };
        if driver.is_manual() {
            return Ok(Some("too time-critical for --driver manual".into()));
        }
        sleep(Duration::from_millis(wave.after_ms)).await;
        match driver.act(action, before).await {
            Ok(effect) => {
                self.env.live.set_fault_active(action, &effect);
                Ok(None)
            }
            Err(ActionError::Unsupported(reason)) => Ok(Some(reason)),
            Err(ActionError::Failed(reason)) => anyhow::bail!("{}: {reason}", wave.what),
        }
    }

    /// Waits until the cluster has as many members as before.
    async fn wait_recovered(&self, before: &ClusterSample) -> anyhow::Result<()> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            let sample = self.sample().await?;
            let has_all_members = sample.up().count() == before.up().count();
            if has_all_members && sample.has_settled() && sample.is_heard() {
                return Ok(());
            }
            anyhow::ensure!(
                Instant::now() < deadline,
                "timed out waiting for the cluster to recover"
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs one wave. The outer error ends the experiment; the inner one is the reason for skipping the wave.
    async fn run_wave(
        &mut self,
        wave: &scenario::Wave,
        group: &str,
    ) -> anyhow::Result<Result<Wave, String>> {
        let (first, keys) = (self.next, wave.keys);
        self.next += keys * wave.times;
        if self.pool.take_if(|(name, _)| name != group).is_some() {
            sleep(CLOSE_TIME).await;
        }
        let mut pool = match self.pool.take() {
            Some((_, pool)) => pool,
            None => CallerPool::new(self.env.place, group).await?,
        };
        pool.grow(wave.callers).await;
        let total_keys = keys * wave.times;
        if wave.state != Keys::Cold {
            for at in (first..first + total_keys).step_by(wave.callers.max(1)) {
                let count = (first + total_keys - at).min(wave.callers as u64);
                let callers = usize::try_from(count)?;
                pool.send_wave(callers, at, count).await;
            }
            let is_expired = wave.state == Keys::Expired;
            pool.delete(first, total_keys, is_expired).await?;
        }
        let before = self.wait_idle().await?;
        let mut responses = Responses::default();
        for round_index in 0..wave.times {
            let first = first + round_index * keys;
            let round = pool.send_wave(wave.callers, first, keys);
            let (round, skip_reason) = tokio::join!(round, self.act(wave, &before));
            if let Some(reason) = skip_reason? {
                return Ok(Err(reason));
            }
            responses.add(round);
        }
        let after = self.wait_idle().await?;
        let last = first + total_keys - keys;
        // The p99 of many rounds is close to their slowest, so a baseline of one round would be too low.
        let rounds = if wave.fails {
            1
        } else {
            wave.times.min(MAX_BASELINE_ROUNDS)
        };
        let mut warm = Responses::default();
        for _ in 0..rounds {
            warm.add(pool.send_wave(wave.callers, last, keys).await);
        }
        self.pool = Some((group.to_owned(), pool));
        if wave.action.is_some() {
            self.wait_recovered(&before).await?;
            self.env.live.clear_faults();
        }
        let group = self.env.place.group.as_deref().unwrap_or(group);
        Ok(Ok(summarize(
            wave,
            group,
            (responses, warm),
            (&before, &after),
        )))
    }
}

/// Computes a wave's results.
fn summarize(
    wave: &scenario::Wave,
    group: &str,
    (mut responses, mut warm): (Responses, Responses),
    (before, after): (&ClusterSample, &ClusterSample),
) -> Wave {
    let pairs = after.nodes.iter().filter_map(|node| {
        let earlier = before
            .nodes
            .iter()
            .find(|earlier| earlier.name == node.name)?;
        Some((earlier.figures.as_ref()?, node.figures.as_ref()?))
    });
    let pairs: Vec<(&NodeMetrics, &NodeMetrics)> = pairs.collect();
    let increase = |metric: &dyn Fn(&NodeMetrics) -> f64| -> f64 {
        pairs
            .iter()
            .map(|(before, after)| metric(after) - metric(before))
            .sum()
    };
    let loaded = |metrics: &NodeMetrics| metrics.loaded_keys.get(group).copied().unwrap_or(0.0);
    let calls = increase(&|metrics| metrics.counters.calls);
    let call_seconds = increase(&|metrics| metrics.counters.call_seconds);
    let (min_wait, max_wait) = pairs
        .iter()
        .map(|(before, after)| longest_wait(before, after))
        .max_by(|a, b| a.1.total_cmp(&b.1))
        .unwrap_or_default();
    Wave {
        what: wave.what.clone(),
        callers: wave.callers,
        action: wave
            .action
            .map_or_else(String::new, |action| action.to_string()),
        keys: wave.keys,
        state: wave.state,
        times: wave.times,
        is_answered: !wave.fails,
        served: responses.latencies_us.len() as u64,
        refused: responses.refused,
        failed: responses.failed,
        loaded_keys: increase(&loaded),
        load_ms: 1e3 * call_seconds / calls.max(1.0),
        p50_ms: responses.quantile_ms(0.5),
        p99_ms: responses.quantile_ms(0.99),
        warm_p99_ms: warm.quantile_ms(0.99),
        connections: after.sum(|metrics| metrics.connections),
        max_connections: after.sum(|metrics| metrics.max_connections),
        connection_wait_ms: 1e3 * max_wait,
        min_connection_wait_ms: 1e3 * min_wait,
    }
}
