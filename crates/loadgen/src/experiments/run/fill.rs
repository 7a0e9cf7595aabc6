//! Warm-up for a working set that is larger than the caches.

use std::time::Duration;

use anyhow::{Context, bail};
use tokio::time::{sleep, timeout};

use super::load_target::LoadTarget;
use super::monitor::SAMPLE_INTERVAL;
use crate::experiments::analysis::sample::{Cluster, ClusterSample};
use crate::experiments::driver;
use crate::run_part;
use gcache_runtime::shutdown::Shutdown;

/// The number of warm-up connections. Each sends its next request as soon as it has a response.
const CONNECTIONS: usize = 24;

/// The maximum duration of the warm-up.
const TIMEOUT: Duration = Duration::from_secs(400);

/// Requests keys with the distribution of the steady load, until the caches have evicted as many entries as they hold.
/// Their content then reflects this load.
///
/// # Errors
/// No frontend responds, or the warm-up exceeds [`TIMEOUT`].
pub(super) async fn until_evicting(
    target: &LoadTarget,
    group: &str,
    keys: u64,
    cluster: &impl Cluster,
) -> anyhow::Result<()> {
    driver::note("warming the caches until they have evicted as many entries as they hold");
    let plan = (
        target.closed_loop(group, keys, CONNECTIONS)?,
        target.visitor.clone(),
    );
    let stop = Shutdown::new();
    // The load's threads must also stop if this future is dropped.
    let guard = StopOnDrop(stop.clone());
    let load = async {
        let report = run_part(plan, stop.clone()).await;
        stop.begin();
        report
    };
    let evicting = async {
        while !cluster
            .look()
            .await
            .is_ok_and(|sample| has_turned_over(&sample))
        {
            if stop.has_begun() {
                bail!("the warm-up load ended early");
            }
            sleep(SAMPLE_INTERVAL).await;
        }
        Ok(())
    };
    let wait = async {
        let _guard = guard;
        timeout(TIMEOUT, evicting).await
    };
    let (report, wait) = tokio::join!(load, wait);
    report?;
    wait.context(
        "timed out waiting for evictions: fill_cache needs more keys than the caches hold",
    )?
}

struct StopOnDrop(Shutdown);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.begin();
    }
}

fn has_turned_over(sample: &ClusterSample) -> bool {
    let entries = sample.sum(|metrics| metrics.counters.entries);
    entries > 0.0 && sample.sum(|metrics| metrics.counters.evicted) >= entries
}
