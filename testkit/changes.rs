//! Waits for the states of a cluster that follows PostgreSQL's WAL, through its metrics.

use std::time::Duration;

use gcache_core::topology::state::State;

use super::cluster::VOTERS;
use super::http::try_ask;
use super::metrics::sum;
use super::processes::Processes;
use super::wait::{until, until_every};

/// The interval of polls that scrape every node.
const SCRAPE_INTERVAL: Duration = Duration::from_millis(200);

impl Processes {
    /// Waits until a running node streams, and returns it.
    pub(crate) async fn streaming_node(&self) -> usize {
        until_every(SCRAPE_INTERVAL / 4, "a node streams", async || {
            for node in self.running() {
                let metrics = self.node_metrics(node).await;
                if sum(&metrics, "gcache_changes_stream_up", &[]) > 0.0 {
                    return Ok(node);
                }
            }
            Err(())
        })
        .await
    }

    /// Waits until three nodes vote, the running nodes share the partitions evenly, the spare is ready and no node is
    /// behind for any of `groups`. The first frontend must then serve the key `0` of the first group without a mark.
    pub(crate) async fn until_following(&self, groups: &[&str]) {
        let has_voters = |state: &State| {
            let voters = state.quorum().voters.len();
            (voters == VOTERS).then_some(()).ok_or(voters.to_string())
        };
        self.until_state("three nodes vote", has_voters).await;
        self.until_balanced().await;
        until_every(SCRAPE_INTERVAL, "the groups are current", async || {
            let (mut spares, mut lag) = (0.0, 0.0_f64);
            for node in self.running() {
                let metrics = self.node_metrics(node).await;
                spares += sum(&metrics, "gcache_changes_spare_ready", &[]);
                for group in groups {
                    let label = format!("group=\"{group}\"");
                    lag = lag.max(sum(&metrics, "gcache_changes_lag_seconds", &[&label]));
                }
            }
            let is_stable = spares > 0.0 && lag < 1.0;
            is_stable.then_some(()).ok_or((spares, lag))
        })
        .await;
        let path = format!("/v1/{}/0", groups[0]);
        until("the frontend serves the group", async || {
            let answer = try_ask(self.http(0), "GET", &path).await;
            let is_served = answer.as_ref().is_ok_and(|it| {
                let marks = it.cache_status().replace("detail=hot", "");
                it.status == 200 && !marks.contains("detail")
            });
            is_served.then_some(()).ok_or(answer)
        })
        .await;
    }
}
