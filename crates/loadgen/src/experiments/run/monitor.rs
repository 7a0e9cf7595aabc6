//! Samples a cluster periodically, and detects when it has stabilized after an action.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::experiments::analysis::sample::{Cluster, ClusterSample, Node};
use crate::experiments::driver::ActionEffect;
use crate::experiments::scenario::action::Action;

/// The interval between samples.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(400);

/// The timeout for the cluster to stabilize after an action.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The timeout for a rolling replacement of all nodes.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(600);

/// The timeout for the operator to perform a manual action.
const MANUAL_TIMEOUT: Duration = Duration::from_secs(600);

/// The samples of a cluster, and its expected member count.
pub(super) struct Monitor<'a, C> {
    pub(super) cluster: &'a C,
    samples: Mutex<Vec<ClusterSample>>,
    members: AtomicUsize,
    /// Whether sampling is paused for a CPU measurement.
    is_paused: AtomicBool,
}

/// Recovery times after an action, in seconds; `None` if the state was not reached.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecoveryTimes {
    /// Until the lost members owned no partitions and ownership was balanced.
    pub(super) settled: Option<f64>,
    /// Until the cluster had the expected member count and a leader in contact with all voters.
    pub(super) recovered: Option<f64>,
}

impl<'a, C: Cluster> Monitor<'a, C> {
    pub(super) fn new(cluster: &'a C) -> Self {
        Self {
            cluster,
            samples: Mutex::default(),
            members: AtomicUsize::new(0),
            is_paused: AtomicBool::new(false),
        }
    }

    /// Samples the cluster until cancelled. Failed samples are skipped.
    pub(super) async fn sample_forever(&self) {
        loop {
            if !self.is_paused.load(Ordering::Relaxed)
                && let Ok(sample) = self.cluster.look().await
            {
                self.samples.lock().push(sample);
            }
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Pauses or resumes sampling, which costs a node about 0.01 cores.
    pub(super) fn set_paused(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Ordering::Relaxed);
    }

    /// Removes and returns all samples.
    pub(super) fn take(&self) -> Vec<ClusterSample> {
        std::mem::take(&mut *self.samples.lock())
    }

    /// Passes all samples to a closure, under the lock.
    pub(super) fn with<T>(&self, read: impl FnOnce(&[ClusterSample]) -> T) -> T {
        read(&self.samples.lock())
    }

    /// The latest sample, or an empty one if there is none.
    pub(super) fn last(&self) -> ClusterSample {
        self.samples.lock().last().cloned().unwrap_or_default()
    }

    /// The time of the last sample before `at`, both in milliseconds of Unix time.
    pub(super) fn sample_time_before(&self, at: f64) -> Option<f64> {
        let samples = self.samples.lock();
        let mut earlier = samples.iter().rev().map(|sample| sample.unix_ms);
        earlier.find(|then| *then < at)
    }

    /// Waits until ownership is balanced, and then takes the current member count as the expected one.
    ///
    /// # Errors
    /// The wait timed out.
    pub(super) async fn wait_until_settled(&self) -> anyhow::Result<()> {
        let settled = self
            .until(REPLACE_TIMEOUT, ClusterSample::has_settled)
            .await;
        settled.context("timed out waiting for the cluster to stabilize before the experiment")?;
        self.expect_current_members();
        Ok(())
    }

    /// Waits until the cluster is balanced with `members` members.
    ///
    /// # Errors
    /// The wait timed out.
    pub(super) async fn wait_for_members(&self, members: usize) -> anyhow::Result<()> {
        let predicate =
            |sample: &ClusterSample| sample.has_settled() && sample.up().count() == members;
        let found = self.until(REPLACE_TIMEOUT, predicate).await;
        found.with_context(|| {
            format!("timed out waiting for the cluster to return to {members} members")
        })?;
        Ok(())
    }

    /// Takes the current member count as the expected one.
    fn expect_current_members(&self) {
        let members = self.last().up().count();
        self.members.store(members, Ordering::Relaxed);
    }

    /// Waits for a sample that satisfies `predicate`. Returns its Unix time in milliseconds, or `None` on timeout.
    pub(super) async fn until(
        &self,
        wait_timeout: Duration,
        predicate: impl Fn(&ClusterSample) -> bool,
    ) -> Option<f64> {
        let found = async {
            loop {
                let last = self.last();
                if last.unix_ms > 0.0 && predicate(&last) {
                    return last.unix_ms;
                }
                sleep(SAMPLE_INTERVAL / 4).await;
            }
        };
        timeout(wait_timeout, found).await.ok()
    }

    /// Returns the start time of an action requested at `requested_ms`, both in milliseconds of Unix time. For a manual
    /// action, waits until a sample shows its effect, and returns `None` on timeout.
    pub(super) async fn action_start(
        &self,
        action: Action,
        effect: &ActionEffect,
        before: &ClusterSample,
        requested_ms: f64,
    ) -> Option<f64> {
        let skips_wait = match action {
            Action::Nodes(count) => before.up().count() == count as usize,
            // Samples do not include frontends. `settle` waits for their count instead.
            Action::Frontends(_) => true,
            _ => false,
        };
        if !effect.is_manual || skips_wait {
            return Some(requested_ms);
        }
        let observed_ms = self.until(MANUAL_TIMEOUT, |sample| has_changed(sample, before));
        let observed_ms = observed_ms.await?;
        // The action happened after the preceding sample.
        Some(self.sample_time_before(observed_ms).unwrap_or(observed_ms))
    }

    /// Waits for the cluster to stabilize after an action that started at `start_ms`, in Unix time.
    pub(super) async fn settle(
        &self,
        action: Action,
        effect: &ActionEffect,
        before: &ClusterSample,
        start_ms: f64,
    ) -> RecoveryTimes {
        let since = |at: f64| (at - start_ms) / 1e3;
        match action {
            Action::Nodes(count) => {
                self.members.store(count as usize, Ordering::Relaxed);
                if before.up().count() == count as usize {
                    return RecoveryTimes {
                        settled: Some(0.0),
                        recovered: Some(0.0),
                    };
                }
            }
            Action::Frontends(count) => {
                let wait_timeout = if effect.is_manual {
                    MANUAL_TIMEOUT
                } else {
                    SETTLE_TIMEOUT
                };
                let recovered = self
                    .frontends(count as usize, wait_timeout)
                    .await
                    .map(since);
                return RecoveryTimes {
                    settled: recovered,
                    recovered,
                };
            }
            _ => {}
        }
        let members = self.members.load(Ordering::Relaxed);
        let is_stable = |sample: &ClusterSample| {
            let mut up = sample.up();
            let is_lost_member = |node: &Node| {
                effect.lost_members.contains(&node.name)
                    && !(effect.restarts_in_place && has_started_since(node, start_ms))
            };
            sample.unix_ms > start_ms && sample.has_settled() && !up.any(is_lost_member)
        };
        let wait_timeout = match action {
            Action::Roll | Action::Size(..) => REPLACE_TIMEOUT,
            _ => SETTLE_TIMEOUT,
        };
        let mut settled = None;
        if !matches!(action, Action::Nodes(_) | Action::Restore) {
            settled = self.until(wait_timeout, is_stable).await.map(since);
        }
        if !effect.is_replaced {
            return RecoveryTimes {
                settled,
                recovered: None,
            };
        }
        let is_recovered = |sample: &ClusterSample| {
            is_stable(sample) && sample.up().count() == members && sample.is_heard()
        };
        let changed =
            |sample: &ClusterSample| sample.unix_ms > start_ms && has_changed(sample, before);
        let changed = match action {
            // Exclude task startup time, which does not depend on the cluster.
            Action::Nodes(_) => self.until(wait_timeout, changed).await,
            _ => None,
        };
        let recovered = self.until(wait_timeout, is_recovered).await;
        let since_change = recovered.map(|at| (at - changed.unwrap_or(start_ms)) / 1e3);
        RecoveryTimes {
            settled: settled.or(since_change),
            recovered: recovered.map(since),
        }
    }

    /// Waits until `count` frontends watch the topology. Returns the Unix time in milliseconds, or `None` on timeout.
    async fn frontends(&self, count: usize, wait_timeout: Duration) -> Option<f64> {
        let found = async {
            while self.cluster.frontends().await != count {
                sleep(SAMPLE_INTERVAL).await;
            }
        };
        let found = timeout(wait_timeout, found).await;
        found.ok().map(|()| gcache_runtime::clock::unix_ms() as f64)
    }
}

/// Whether a node's process started after `at`, in milliseconds of Unix time. Start times have 1 s resolution.
fn has_started_since(node: &Node, at: f64) -> bool {
    let metrics = node.figures.as_ref();
    metrics.is_some_and(|metrics| (metrics.started + 1.0) * 1e3 > at)
}

/// Whether the epoch or the set of responding nodes has changed since `before`.
fn has_changed(sample: &ClusterSample, before: &ClusterSample) -> bool {
    let responding = |sample: &ClusterSample| {
        let nodes = sample.nodes.iter().filter(|node| node.figures.is_some());
        nodes.map(|node| node.name.clone()).collect::<Vec<_>>()
    };
    responding(sample) != responding(before) || sample.epoch != before.epoch
}
