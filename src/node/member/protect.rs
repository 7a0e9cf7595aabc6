//! Has ECS leave this task alone while the cluster would miss it: a deployment then waits. Voters are let go in turn, so that
//! it does not find all of them free at once. The rules are in [`crate::membership::protection`].

use std::sync::Arc;
use std::time::Duration;

use metrics::{Counter, Gauge};
use tokio::time::{Instant, timeout, timeout_at};

use super::Running;
use crate::identity::protection::Agent;
use crate::membership::protection::{hold, turn};
use crate::metrics::Registry;
use crate::shutdown::Shutdown;

/// How long ECS leaves a task alone that has frozen since it asked for that.
const EXPIRES_MINUTES: u32 = 5;

/// How often a protection is renewed.
const RENEW_EVERY: Duration = Duration::from_mins(2);

/// How long all must have been well before a protection ends, so that a rollout does not ask for each step of a move.
const QUIET: Duration = Duration::from_secs(5);

/// The same for each voter whose turn is before: ECS looks at a deployment several times a minute.
const TURN: Duration = Duration::from_secs(30);

/// How soon a request is repeated that failed: another task's protection may have ended.
const RETRY_EVERY: Duration = Duration::from_secs(10);

/// The longest time that a task is protected in a row. What has not become well by then does not by waiting, and a
/// deployment may be what mends it.
const HELD_MAX: Duration = Duration::from_mins(30);

/// What protection counts.
struct Metrics {
    held: Gauge,
    done: Counter,
    failed: Counter,
}

impl Metrics {
    fn register(registry: &Registry) -> Self {
        let requests = |outcome| {
            let name = "gcache_node_task_protection_requests_total";
            registry.counter(name, &[("outcome", outcome)])
        };
        Self {
            held: registry.gauge("gcache_node_task_protection_info", &[]),
            done: requests("done"),
            failed: requests("failed"),
        }
    }
}

/// Protects the task whenever that is due, until shutdown.
pub(super) async fn protect(
    agent: Agent,
    running: Arc<Running>,
    registry: Registry,
    shutdown: Shutdown,
) {
    let mut protection = Protection {
        agent,
        metrics: Metrics::register(&registry),
        since: None,
        asked: None,
        failed: None,
    };
    tokio::select! {
        () = protection.follow(&running) => {}
        () = shutdown.begun() => {}
    }
    // ECS has ended the task, or somebody else has: nothing is left to protect.
    protection.metrics.held.set(0.0);
}

struct Protection {
    agent: Agent,
    metrics: Metrics,
    /// Since when the task is protected.
    since: Option<Instant>,
    /// When ECS was last asked.
    asked: Option<Instant>,
    /// Why the last request failed.
    failed: Option<String>,
}

impl Protection {
    async fn follow(&mut self, running: &Running) {
        let mut states = running.raft.state();
        let own = running.ident.node;
        loop {
            let reason = hold(&states.borrow_and_update(), own);
            let is_old = self.since.is_some_and(|since| since.elapsed() >= HELD_MAX);
            match reason {
                Some(why) if !is_old => {
                    let every = match self.failed {
                        None => RENEW_EVERY,
                        Some(_) => RETRY_EVERY,
                    };
                    let due = self.asked.map(|asked| asked + every);
                    if self.since.is_none() || due.is_none_or(|due| due <= Instant::now()) {
                        self.ask(Some(why)).await;
                        continue;
                    }
                    // What ends the reason is a change of the state.
                    let _due = timeout_at(due.unwrap_or_else(Instant::now), states.changed()).await;
                }
                Some(why) => {
                    tracing::warn!(why, "releasing ECS task protection: held for too long");
                    self.ask(None).await;
                    // It counts as one hold until all has been well.
                    let well = states.wait_for(|state| hold(state, own).is_none());
                    let is_over = well.await.is_err();
                    if is_over {
                        return std::future::pending().await;
                    }
                }
                None => {
                    if self.since.is_some() {
                        let quiet = QUIET + TURN * turn(&states.borrow(), own);
                        let again = states.wait_for(|state| hold(state, own).is_some());
                        if timeout(quiet, again).await.is_err() {
                            self.ask(None).await;
                        }
                        continue;
                    }
                    if states.changed().await.is_err() {
                        return std::future::pending().await;
                    }
                }
            }
        }
    }

    /// Has the task protected for this reason, or no longer. A failure changes nothing else.
    async fn ask(&mut self, why: Option<&'static str>) {
        let was_held = self.since.is_some();
        self.since = why.map(|_| self.since.unwrap_or_else(Instant::now));
        let asked = self.agent.protect(why.map(|_| EXPIRES_MINUTES)).await;
        self.asked = Some(Instant::now());
        self.metrics.held.set(if why.is_some() && asked.is_ok() {
            1.0
        } else {
            0.0
        });
        match asked {
            Ok(()) => {
                self.metrics.done.increment(1);
                self.failed = None;
                if was_held != why.is_some() {
                    tracing::info!(
                        why = why.unwrap_or("no longer needed"),
                        "ECS task protection changed"
                    );
                }
            }
            Err(reason) => {
                self.metrics.failed.increment(1);
                if self.failed.as_ref() != Some(&reason) {
                    tracing::warn!(
                        reason,
                        "failed to update ECS task protection; deployments will not wait for the cluster"
                    );
                    self.failed = Some(reason);
                }
            }
        }
    }
}
