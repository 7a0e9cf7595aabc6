//! Periodic maintenance of the origin's connection pools.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::origin::Origin;
use crate::shutdown::Shutdown;

/// Interval between runs, which bounds the time to detect a DNS change.
const EVERY: Duration = Duration::from_secs(3);

/// Timeout for one run.
const PATIENCE: Duration = Duration::from_secs(5);

/// Runs until shutdown. Failures are logged at debug level, because the next load reports them too.
pub(in crate::node) async fn care(origin: Arc<dyn Origin>, shutdown: Shutdown) {
    let caring = async {
        loop {
            sleep(EVERY).await;
            match timeout(PATIENCE, origin.tend()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::debug!(%error, "origin connection maintenance failed"),
                Err(_) => tracing::debug!("origin connection maintenance timed out"),
            }
        }
    };
    tokio::select! {
        () = caring => {}
        () = shutdown.begun() => {}
    }
}
