//! ECS task protection: delays a deployment while the cluster depends on this task. Voters release their protection at
//! staggered times, so that ECS cannot stop them all at once. The rules are in [`gcache_core::membership::protection`].

use std::sync::Arc;
use std::time::Duration;

use metrics::{Counter, Gauge};
use tokio::time::{Instant, timeout, timeout_at};

use super::ActiveMember;
use gcache_core::membership::protection::{hold, turn};
use gcache_runtime::identity::protection::Agent;
use gcache_runtime::metrics::Registry;
use gcache_runtime::shutdown::Shutdown;

/// Lifetime of a protection that is not renewed, for example because the task is frozen.
const EXPIRES_MINUTES: u32 = 5;

/// How often a protection is renewed.
const RENEW_INTERVAL: Duration = Duration::from_mins(2);

/// How long the cluster must be stable before protection is released, to avoid a request for each step of a move.
const RELEASE_DELAY: Duration = Duration::from_secs(5);

/// Additional delay per preceding voter. ECS evaluates a deployment several times a minute.
const STAGGER_DELAY: Duration = Duration::from_secs(30);

/// Retry interval after a failed request, which may succeed once another task's protection ends.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum continuous protection. A problem that lasts this long will not resolve itself, and the deployment may be the
/// fix.
const MAX_PROTECTION: Duration = Duration::from_mins(30);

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

/// Protects the task whenever necessary, until shutdown.
pub(super) async fn protect(
    agent: Agent,
    active_member: Arc<ActiveMember>,
    registry: Registry,
    shutdown: Shutdown,
) {
    let mut protection = Protection {
        agent,
        metrics: Metrics::register(&registry),
        since: None,
        last_request: None,
        last_error: None,
    };
    tokio::select! {
        () = protection.run(&active_member) => {}
        () = shutdown.begun() => {}
    }
    // The task is stopping, so protection no longer applies.
    protection.metrics.held.set(0.0);
}

struct Protection {
    agent: Agent,
    metrics: Metrics,
    /// Start of the current protection.
    since: Option<Instant>,
    /// Time of the last request to ECS.
    last_request: Option<Instant>,
    /// Why the last request failed.
    last_error: Option<String>,
}

impl Protection {
    async fn run(&mut self, active_member: &ActiveMember) {
        let mut states = active_member.raft.state();
        let node = active_member.ident.node;
        loop {
            let reason = hold(&states.borrow_and_update(), node);
            let is_overdue = self
                .since
                .is_some_and(|since| since.elapsed() >= MAX_PROTECTION);
            match reason {
                Some(cause) if !is_overdue => {
                    let interval = match self.last_error {
                        None => RENEW_INTERVAL,
                        Some(_) => RETRY_INTERVAL,
                    };
                    let due = self
                        .last_request
                        .map(|last_request| last_request + interval);
                    if self.since.is_none() || due.is_none_or(|due| due <= Instant::now()) {
                        self.update(Some(cause)).await;
                        continue;
                    }
                    // Only a state change can end the need for protection.
                    let _due = timeout_at(due.unwrap_or_else(Instant::now), states.changed()).await;
                }
                Some(cause) => {
                    tracing::warn!(
                        why = cause,
                        "releasing ECS task protection: held for too long"
                    );
                    self.update(None).await;
                    // Do not protect the task again until the cluster has been stable once.
                    let stable = states.wait_for(|state| hold(state, node).is_none());
                    let is_closed = stable.await.is_err();
                    if is_closed {
                        return std::future::pending().await;
                    }
                }
                None => {
                    if self.since.is_some() {
                        let delay = RELEASE_DELAY + STAGGER_DELAY * turn(&states.borrow(), node);
                        let needed_again = states.wait_for(|state| hold(state, node).is_some());
                        if timeout(delay, needed_again).await.is_err() {
                            self.update(None).await;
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

    /// Enables protection for the given reason, or releases it for `None`. Failures are logged and counted.
    async fn update(&mut self, cause: Option<&'static str>) {
        let was_held = self.since.is_some();
        self.since = cause.map(|_| self.since.unwrap_or_else(Instant::now));
        let result = self.agent.protect(cause.map(|_| EXPIRES_MINUTES)).await;
        self.last_request = Some(Instant::now());
        self.metrics.held.set(if cause.is_some() && result.is_ok() {
            1.0
        } else {
            0.0
        });
        match result {
            Ok(()) => {
                self.metrics.done.increment(1);
                self.last_error = None;
                if was_held != cause.is_some() {
                    tracing::info!(
                        why = cause.unwrap_or("no longer needed"),
                        "ECS task protection changed"
                    );
                }
            }
            Err(reason) => {
                self.metrics.failed.increment(1);
                if self.last_error.as_ref() != Some(&reason) {
                    tracing::warn!(
                        reason,
                        "failed to update ECS task protection; deployments will not wait for the cluster"
                    );
                    self.last_error = Some(reason);
                }
            }
        }
    }
}
