//! Runs waves of concurrent callers, and measures the origin load of each.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Setting;
use super::crowd::{Answers, Crowd};
use crate::loadgen::experiments::analysis::record::{Afterwards, Record, Wave};
use crate::loadgen::experiments::analysis::sight::{Cluster, Figures, Look, longest_wait};
use crate::loadgen::experiments::driver::Undone;
use crate::loadgen::experiments::driver::console;
use crate::loadgen::experiments::scenario::spec::Spec;
use crate::loadgen::experiments::scenario::{self, Keys};

/// The range of the first key index, which is random so that each run uses uncached keys.
const FIRST_KEYS: std::ops::Range<u64> = 1_000_000..900_000_000;

/// The timeout for loads to drain and for memory usage to stabilize.
const END_PATIENCE: Duration = Duration::from_secs(15);

/// The interval between memory samples. The allocator returns freed pages after a second.
const MEMORY_INTERVAL: Duration = Duration::from_secs(3);

/// The maximum number of rounds of hits in a wave's latency baseline.
const BASELINE_ROUNDS_MAX: u64 = 20;

/// The timeout for the cluster to regain all members after a fault.
const WHOLE_PATIENCE: Duration = Duration::from_secs(120);

/// The polling interval of these waits.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Runs all waves and adds their results to `record`.
///
/// # Errors
/// No frontend responds, or the cluster cannot be sampled.
pub(super) async fn run<C: Cluster>(
    scenario: &Spec,
    setting: &Setting<'_, C>,
    record: &mut Record,
) -> anyhow::Result<()> {
    let mut waves = Waves {
        setting,
        next: fastrand::u64(FIRST_KEYS),
        crowd: None,
    };
    let (mut begin, mut callers) = (None, 0);
    for (number, wave) in scenario.waves.iter().enumerate() {
        let count = scenario.waves.len();
        console::note(&format!("wave {} of {count}: {}", number + 1, wave.what));
        if number == 1 {
            begin = Some(waves.look().await?);
        }
        let group = wave.group.as_deref();
        let group = group.unwrap_or_else(|| scenario.first_group());
        if setting.place.group.is_some() && wave.group.is_some() {
            let reason = "the origin cannot generate rows that fail or load slowly";
            record.skipped.push(format!("{}: {reason}", wave.what));
            continue;
        }
        if wave.action.is_some() && record.afterwards.is_none() {
            // Measure before the fault, because a replacement node starts with fresh counters and memory.
            record.afterwards = Some(waves.afterwards(begin.as_ref(), callers).await?);
        }
        match waves.carry_out(wave, group).await? {
            Ok(done) => record.waves.push(done),
            Err(reason) => record.skipped.push(format!("{}: {reason}", wave.what)),
        }
        callers += wave.callers as u64 * wave.times;
    }
    match &mut record.afterwards {
        Some(earlier) => {
            let unfinished = waves.quiet().await?.sum(|figures| figures.unfinished);
            earlier.unfinished = earlier.unfinished.max(unfinished);
        }
        None => record.afterwards = Some(waves.afterwards(begin.as_ref(), callers).await?),
    }
    Ok(())
}

/// The resident bytes of all nodes.
fn memory(look: &Look) -> f64 {
    look.sum(|figures| figures.resident_bytes)
}

struct Waves<'a, C> {
    setting: &'a Setting<'a, C>,
    /// The first unused key index.
    next: u64,
    crowd: Option<(String, Crowd)>,
}

impl<C: Cluster> Waves<'_, C> {
    async fn look(&self) -> anyhow::Result<Look> {
        self.setting
            .cluster
            .look()
            .await
            .map_err(anyhow::Error::msg)
    }

    /// Samples the cluster once no loads or callers are pending, or after [`END_PATIENCE`].
    async fn quiet(&self) -> anyhow::Result<Look> {
        let deadline = Instant::now() + END_PATIENCE;
        loop {
            let look = self.look().await?;
            if look.sum(|figures| figures.unfinished) == 0.0 || Instant::now() > deadline {
                return Ok(look);
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Closes all connections and compares the cluster with its state at `begin`.
    async fn afterwards(
        &mut self,
        begin: Option<&Look>,
        callers: u64,
    ) -> anyhow::Result<Afterwards> {
        let mut afterwards = Afterwards {
            callers,
            unfinished: self.quiet().await?.sum(|figures| figures.unfinished),
            ..Afterwards::default()
        };
        self.crowd = None;
        match begin.map(memory) {
            Some(before) if before > 0.0 => {
                let after = self.settled_memory().await?;
                afterwards.memory_growth_percent = 100.0 * (after / before - 1.0);
            }
            Some(_) => {
                afterwards.memory_unmeasured =
                    Some("no node reports its own memory; in gcache dev they share a process with the frontend".into())
            }
            None => {
                afterwards.memory_unmeasured = Some("it needs a first wave as a baseline".into())
            }
        }
        Ok(afterwards)
    }

    /// The resident memory of all nodes once it has stopped falling, or after [`END_PATIENCE`].
    async fn settled_memory(&self) -> anyhow::Result<f64> {
        let deadline = Instant::now() + END_PATIENCE;
        let mut last = memory(&self.look().await?);
        loop {
            sleep(MEMORY_INTERVAL).await;
            let now = memory(&self.look().await?);
            if now > last * 0.995 || Instant::now() > deadline {
                return Ok(now);
            }
            last = now;
        }
    }

    /// Injects the wave's fault while its callers wait. Returns the reason if it was skipped.
    async fn act(&self, wave: &scenario::Wave, before: &Look) -> anyhow::Result<Option<String>> {
        let Some(action) = wave.action else {
            return Ok(None);
        };
        let Some(driver) = self.setting.driver else {
            return Ok(Some("requires --driver".into()));
        };
        if driver.is_manual() {
            return Ok(Some("too time-critical for --driver manual".into()));
        }
        sleep(Duration::from_millis(wave.after_ms)).await;
        match driver.act(action, before).await {
            Ok(done) => {
                self.setting.live.begins(action, &done);
                Ok(None)
            }
            Err(Undone::Cannot(reason)) => Ok(Some(reason)),
            Err(Undone::Failed(reason)) => anyhow::bail!("{}: {reason}", wave.what),
        }
    }

    /// Waits until the cluster has as many members as before.
    async fn whole(&self, before: &Look) -> anyhow::Result<()> {
        let deadline = Instant::now() + WHOLE_PATIENCE;
        loop {
            let look = self.look().await?;
            let is_whole = look.up().count() == before.up().count();
            if is_whole && look.has_settled() && look.is_heard() {
                return Ok(());
            }
            anyhow::ensure!(
                Instant::now() < deadline,
                "timed out waiting for the cluster to recover"
            );
            sleep(LOOK_EVERY).await;
        }
    }

    /// Runs one wave. The outer error ends the experiment; the inner one is the reason for skipping the wave.
    async fn carry_out(
        &mut self,
        wave: &scenario::Wave,
        group: &str,
    ) -> anyhow::Result<Result<Wave, String>> {
        let (first, keys) = (self.next, wave.keys);
        self.next += keys * wave.times;
        // Connections of another group are closed first.
        let known = self.crowd.take().filter(|(known, _)| known == group);
        let mut crowd = match known {
            Some((_, known)) => known,
            None => Crowd::new(self.setting.place, group).await?,
        };
        crowd.gather(wave.callers).await;
        let all = keys * wave.times;
        if wave.state != Keys::Cold {
            for at in (first..first + all).step_by(wave.callers.max(1)) {
                let count = (first + all - at).min(wave.callers as u64);
                let callers = usize::try_from(count)?;
                crowd.ask(callers, at, count).await;
            }
            let is_expired = wave.state == Keys::Expired;
            crowd.delete(first, all, is_expired).await?;
        }
        let before = self.quiet().await?;
        let mut answers = Answers::default();
        for time in 0..wave.times {
            let first = first + time * keys;
            let asked = crowd.ask(wave.callers, first, keys);
            let (asked, undone) = tokio::join!(asked, self.act(wave, &before));
            if let Some(reason) = undone? {
                return Ok(Err(reason));
            }
            answers.add(asked);
        }
        let after = self.quiet().await?;
        let last = first + all - keys;
        // The p99 of many rounds is close to their slowest, so a baseline of one round would be too low.
        let rounds = if wave.fails {
            1
        } else {
            wave.times.min(BASELINE_ROUNDS_MAX)
        };
        let mut warm = Answers::default();
        for _ in 0..rounds {
            warm.add(crowd.ask(wave.callers, last, keys).await);
        }
        self.crowd = Some((group.to_owned(), crowd));
        if wave.action.is_some() {
            self.whole(&before).await?;
            self.setting.live.is_over();
        }
        let group = self.setting.place.group.as_deref().unwrap_or(group);
        Ok(Ok(told(wave, group, (answers, warm), (&before, &after))))
    }
}

/// Computes a wave's results.
fn told(
    wave: &scenario::Wave,
    group: &str,
    (mut answers, mut warm): (Answers, Answers),
    (before, after): (&Look, &Look),
) -> Wave {
    let both = after.nodes.iter().filter_map(|node| {
        let earlier = before
            .nodes
            .iter()
            .find(|earlier| earlier.name == node.name)?;
        Some((earlier.figures.as_ref()?, node.figures.as_ref()?))
    });
    let both: Vec<(&Figures, &Figures)> = both.collect();
    let grown = |of: &dyn Fn(&Figures) -> f64| -> f64 {
        both.iter()
            .map(|(before, after)| of(after) - of(before))
            .sum()
    };
    let loaded = |figures: &Figures| figures.loaded_keys.get(group).copied().unwrap_or(0.0);
    let calls = grown(&|figures| figures.counters.calls);
    let call_seconds = grown(&|figures| figures.counters.call_seconds);
    let waits = both
        .iter()
        .map(|(before, after)| longest_wait(before, after));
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
        served: answers.waits_us.len() as u64,
        refused: answers.refused,
        failed: answers.failed,
        loaded_keys: grown(&loaded),
        load_ms: 1e3 * call_seconds / calls.max(1.0),
        p50_ms: answers.quantile_ms(0.5),
        p99_ms: answers.quantile_ms(0.99),
        warm_p99_ms: warm.quantile_ms(0.99),
        connections: after.sum(|figures| figures.connections),
        max_connections: after.sum(|figures| figures.max_connections),
        connection_wait_ms: 1e3 * waits.fold(0.0, f64::max),
    }
}
