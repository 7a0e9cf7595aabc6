//! Delays pipelines to a starting node until it can load from the primary.
//!
//! According to its own Raft log, a restarted node is still an owner. But its database logins wait for the cluster's
//! timelines, which can take a whole election. Without a pipeline, frontends keep reading its keys from the standbys.

use std::time::Duration;

use tokio::time::timeout;
use tonic::Status;

use crate::origin::Timelines;

/// Long enough for a typical startup, so that frontends connect without a reconnect backoff.
const OPEN_TIMEOUT: Duration = Duration::from_millis(500);

/// Blocks new pipelines until the timelines are released. Always open if the origin has no timelines.
#[derive(Clone, Default)]
pub(in crate::node) struct StartupGate(pub(in crate::node) Option<Timelines>);

impl StartupGate {
    /// Waits briefly until the node can log in to the primary.
    ///
    /// # Errors
    /// `UNAVAILABLE` on timeout.
    pub(super) async fn opened(&self) -> Result<(), Status> {
        let Some(timelines) = &self.0 else {
            return Ok(());
        };
        let released = timeout(OPEN_TIMEOUT, timelines.released()).await;
        released.map_err(|_| Status::unavailable("this node is waiting for the cluster state"))
    }
}
