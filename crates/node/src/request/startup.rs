//! Delays pipelines to a starting node until it can load from the primary.
//!
//! According to its own Raft log, a restarted node is still an owner. But its database logins wait for the cluster's
//! timelines, which can take a whole election, and may then fail. Without a pipeline, frontends keep reading its keys
//! from the standbys.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Status;

use gcache_core::membership::origin_gate::Verdict;

/// Long enough for a typical startup, so that frontends connect without a reconnect backoff.
const OPEN_TIMEOUT: Duration = Duration::from_millis(500);

/// Blocks new pipelines until the node's origin gate is open. Always open without a control plane.
#[derive(Clone, Default)]
pub(crate) struct StartupGate(pub(crate) Option<watch::Receiver<Verdict>>);

impl StartupGate {
    /// Waits briefly until the node may serve.
    ///
    /// # Errors
    /// `UNAVAILABLE` on timeout.
    pub(super) async fn opened(&self) -> Result<(), Status> {
        let opened = timeout(OPEN_TIMEOUT, self.wait_until(|it| *it == Verdict::Open)).await;
        opened.map_err(|_| Status::unavailable("this node cannot use the database yet"))
    }

    /// Waits until the node's first attempt to use the database has ended. Cancel-safe.
    pub(crate) async fn decided(&self) {
        self.wait_until(|it| *it != Verdict::Pending).await;
    }

    async fn wait_until(&self, condition: fn(&Verdict) -> bool) {
        if let Some(mut verdicts) = self.0.clone() {
            let _has_stopped = verdicts.wait_for(condition).await.is_err();
        }
    }
}
