//! Periodic maintenance of the origin's connection pools.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use gcache_postgres::Backend;
use gcache_runtime::shutdown::Shutdown;

/// Interval between runs, which limits the time to detect a DNS change.
const INTERVAL: Duration = Duration::from_secs(3);

/// Minimum interval between runs, when the database has changed.
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// Timeout for one run.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until shutdown. Failures are logged at debug level, because the next load reports them too.
pub(crate) async fn run(origin: Arc<dyn Backend>, shutdown: Shutdown) {
    let timelines = origin.timelines();
    let maintenance = async {
        loop {
            sleep(MIN_INTERVAL).await;
            let needed = async {
                match &timelines {
                    Some(timelines) => timelines.maintenance_needed().await,
                    None => std::future::pending().await,
                }
            };
            let _elapsed = timeout(INTERVAL.saturating_sub(MIN_INTERVAL), needed).await;
            match timeout(TIMEOUT, origin.maintain()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    tracing::debug!(%error, "origin connection maintenance failed")
                }
                Err(_) => {
                    tracing::debug!("origin connection maintenance timed out")
                }
            }
        }
    };
    tokio::select! {
        () = maintenance => {}
        () = shutdown.begun() => {}
    }
}
