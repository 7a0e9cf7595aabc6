//! Keeps frontends away from a starting node until it can load from the primary.
//!
//! A restarted node is still an owner by its own Raft log, but its logins wait for the cluster's timelines, which can
//! take a whole election. While it has no pipeline, frontends keep reading its keys from the standbys.

use std::time::Duration;

use tokio::time::timeout;
use tonic::Status;

use crate::origin::Timelines;

/// Covers the usual start, so that frontends connect without a reconnect backoff.
const OPEN_TIMEOUT: Duration = Duration::from_millis(500);

/// Open from the start if the origin has no timelines.
#[derive(Clone, Default)]
pub(in crate::node) struct StartupGate(pub(in crate::node) Option<Timelines>);

impl StartupGate {
    /// Waits briefly until the node can log in to the primary.
    ///
    /// # Errors
    /// `UNAVAILABLE` if it still cannot.
    pub(super) async fn opened(&self) -> Result<(), Status> {
        let Some(timelines) = &self.0 else {
            return Ok(());
        };
        let released = timeout(OPEN_TIMEOUT, timelines.released()).await;
        released.map_err(|_| Status::unavailable("this node is waiting for the cluster state"))
    }
}
