//! Samples a cluster periodically, and detects when it has stabilized after an action.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::loadgen::experiments::analysis::sight::{Cluster, Look, Node};
use crate::loadgen::experiments::driver::Done;
use crate::loadgen::experiments::scenario::action::Action;

/// The interval between samples.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(400);

/// The timeout for the cluster to stabilize after an action.
const SETTLE_PATIENCE: Duration = Duration::from_secs(120);

/// The timeout for a rolling replacement of all nodes.
const REPLACE_PATIENCE: Duration = Duration::from_secs(600);

/// The timeout for the operator to perform a manual action.
const MANUAL_PATIENCE: Duration = Duration::from_secs(600);

/// The samples of a cluster, and its expected member count.
pub(super) struct Watch<'a, C> {
    pub(super) cluster: &'a C,
    looks: Mutex<Vec<Look>>,
    members: AtomicUsize,
    /// Whether sampling is paused for a CPU measurement.
    rests: AtomicBool,
}

/// Recovery times after an action, in seconds; `None` if the state was not reached.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Settled {
    /// Until the lost members owned no partitions and ownership was balanced.
    pub(super) settled: Option<f64>,
    /// Until the cluster had the expected member count and a leader in contact with all voters.
    pub(super) whole: Option<f64>,
}

impl<'a, C: Cluster> Watch<'a, C> {
    pub(super) fn new(cluster: &'a C) -> Self {
        Self {
            cluster,
            looks: Mutex::default(),
            members: AtomicUsize::new(0),
            rests: AtomicBool::new(false),
        }
    }

    /// Samples the cluster until cancelled. Failed samples are skipped.
    pub(super) async fn go_on(&self) {
        loop {
            if !self.rests.load(Ordering::Relaxed)
                && let Ok(look) = self.cluster.look().await
            {
                self.looks.lock().push(look);
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Pauses or resumes sampling, which costs a node about 0.01 cores.
    pub(super) fn rest(&self, rests: bool) {
        self.rests.store(rests, Ordering::Relaxed);
    }

    /// Removes and returns all samples.
    pub(super) fn take(&self) -> Vec<Look> {
        std::mem::take(&mut *self.looks.lock())
    }

    /// Passes all samples to a closure, under the lock.
    pub(super) fn with<T>(&self, see: impl FnOnce(&[Look]) -> T) -> T {
        see(&self.looks.lock())
    }

    /// The latest sample, or an empty one if there is none.
    pub(super) fn last(&self) -> Look {
        self.looks.lock().last().cloned().unwrap_or_default()
    }

    /// The time of the last sample before `at`, both in milliseconds of Unix time.
    pub(super) fn before(&self, at: f64) -> Option<f64> {
        let looks = self.looks.lock();
        let mut earlier = looks.iter().rev().map(|look| look.unix_ms);
        earlier.find(|then| *then < at)
    }

    /// Waits until ownership is balanced, and then takes the current member count as the expected one.
    ///
    /// # Errors
    /// The wait timed out.
    pub(super) async fn settled(&self) -> anyhow::Result<()> {
        let settled = self.until(REPLACE_PATIENCE, Look::has_settled).await;
        settled.context("timed out waiting for the cluster to stabilize before the experiment")?;
        self.keep_members();
        Ok(())
    }

    /// Waits until the cluster is balanced with `members` members.
    ///
    /// # Errors
    /// The wait timed out.
    pub(super) async fn has(&self, members: usize) -> anyhow::Result<()> {
        let is_so = |look: &Look| look.has_settled() && look.up().count() == members;
        let found = self.until(REPLACE_PATIENCE, is_so).await;
        found.with_context(|| {
            format!("timed out waiting for the cluster to return to {members} members")
        })?;
        Ok(())
    }

    /// Takes the current member count as the expected one.
    fn keep_members(&self) {
        let members = self.last().up().count();
        self.members.store(members, Ordering::Relaxed);
    }

    /// Waits for a sample that satisfies `is_so`. Returns its Unix time in milliseconds, or `None` on timeout.
    pub(super) async fn until(
        &self,
        patience: Duration,
        is_so: impl Fn(&Look) -> bool,
    ) -> Option<f64> {
        let found = async {
            loop {
                let last = self.last();
                if last.unix_ms > 0.0 && is_so(&last) {
                    return last.unix_ms;
                }
                sleep(LOOK_EVERY / 4).await;
            }
        };
        timeout(patience, found).await.ok()
    }

    /// Returns the start time of an action requested at `asked`, both in milliseconds of Unix time. For a manual
    /// action, waits until a sample shows its effect, and returns `None` on timeout.
    pub(super) async fn begun(
        &self,
        action: Action,
        done: &Done,
        before: &Look,
        asked: f64,
    ) -> Option<f64> {
        let is_there = match action {
            Action::Nodes(count) => before.up().count() == count as usize,
            // Samples do not include frontends. `settle` waits for their count instead.
            Action::Frontends(_) => true,
            _ => false,
        };
        if !done.is_by_hand || is_there {
            return Some(asked);
        }
        let seen = self.until(MANUAL_PATIENCE, |look| has_begun(look, before));
        let seen = seen.await?;
        // The action happened after the preceding sample.
        Some(self.before(seen).unwrap_or(seen))
    }

    /// Waits for the cluster to stabilize after an action that started at `began`, in milliseconds of Unix time.
    pub(super) async fn settle(
        &self,
        action: Action,
        done: &Done,
        before: &Look,
        began: f64,
    ) -> Settled {
        let since = |at: f64| (at - began) / 1e3;
        match action {
            Action::Nodes(count) => {
                self.members.store(count as usize, Ordering::Relaxed);
                if before.up().count() == count as usize {
                    return Settled {
                        settled: Some(0.0),
                        whole: Some(0.0),
                    };
                }
            }
            Action::Frontends(count) => {
                let patience = match done.is_by_hand {
                    true => MANUAL_PATIENCE,
                    false => SETTLE_PATIENCE,
                };
                let whole = self.frontends(count as usize, patience).await.map(since);
                return Settled {
                    settled: whole,
                    whole,
                };
            }
            _ => {}
        }
        let members = self.members.load(Ordering::Relaxed);
        let is_over = |look: &Look| {
            let mut up = look.up();
            let is_still_there = |node: &Node| {
                done.gone.contains(&node.name) && !(done.comes_back && has_begun_since(node, began))
            };
            look.unix_ms > began && look.has_settled() && !up.any(is_still_there)
        };
        let patience = match action {
            Action::Roll | Action::Size(..) => REPLACE_PATIENCE,
            _ => SETTLE_PATIENCE,
        };
        let mut settled = None;
        if !matches!(action, Action::Nodes(_) | Action::Restore) {
            settled = self.until(patience, is_over).await.map(since);
        }
        if !done.is_replaced {
            return Settled {
                settled,
                whole: None,
            };
        }
        let is_whole =
            |look: &Look| is_over(look) && look.up().count() == members && look.is_heard();
        let changed = |look: &Look| look.unix_ms > began && has_begun(look, before);
        let changed = match action {
            // Exclude task startup time, which does not depend on the cluster.
            Action::Nodes(_) => self.until(patience, changed).await,
            _ => None,
        };
        let whole = self.until(patience, is_whole).await;
        let since_change = whole.map(|at| (at - changed.unwrap_or(began)) / 1e3);
        Settled {
            settled: settled.or(since_change),
            whole: whole.map(since),
        }
    }

    /// Waits until `count` frontends watch the topology. Returns the Unix time in milliseconds, or `None` on timeout.
    async fn frontends(&self, count: usize, patience: Duration) -> Option<f64> {
        let found = async {
            while self.cluster.frontends().await != count {
                sleep(LOOK_EVERY).await;
            }
        };
        let found = timeout(patience, found).await;
        found.ok().map(|()| crate::clock::unix_ms() as f64)
    }
}

/// Whether a node's process started after `at`, in milliseconds of Unix time. Start times have 1 s resolution.
fn has_begun_since(node: &Node, at: f64) -> bool {
    let figures = node.figures.as_ref();
    figures.is_some_and(|figures| (figures.started + 1.0) * 1e3 > at)
}

/// Whether the epoch or the set of responding nodes has changed since `before`.
fn has_begun(look: &Look, before: &Look) -> bool {
    let answering = |look: &Look| {
        let nodes = look.nodes.iter().filter(|node| node.figures.is_some());
        nodes.map(|node| node.name.clone()).collect::<Vec<_>>()
    };
    answering(look) != answering(before) || look.epoch != before.epoch
}
