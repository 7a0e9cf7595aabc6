//! Phases with a `command`: the process behind the control socket changes the cluster, and the runner times convergence.
//!
//! The response to a command lists the members that must own all partitions afterwards, separated by spaces. After an
//! empty response, convergence is not awaited. The runner never undoes a command.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::monitor::Monitor;
use crate::experiments::analysis::disruption::{Change, Disruption, Moves, is_converged};
use crate::experiments::analysis::sample::{Cluster, ClusterSample};
use crate::experiments::analysis::steps::timeline;
use crate::experiments::analysis::windows::Second;
use crate::experiments::driver::{ActionError, Driver};
use crate::experiments::scenario::spec::Phase;
use gcache_runtime::clock::unix_ms;
use gcache_types::ids::NodeId;

/// How long convergence is awaited after a command.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends the phase's command, and waits for convergence and for the end of its `hold_seconds`.
///
/// # Errors
/// [`ActionError::Unsupported`] without a control socket; [`ActionError::Failed`] if the command fails or no member responds.
pub(super) async fn execute<C: Cluster>(
    phase: &Phase,
    driver: Option<&Driver>,
    monitor: &Monitor<'_, C>,
) -> Result<Change, ActionError> {
    let driver = driver.ok_or_else(|| ActionError::Unsupported("requires --driver".into()))?;
    let owners_before = owners(monitor.cluster).await?;
    let (sent, sent_ms) = (Instant::now(), unix_ms() as f64);
    let response = driver.command(&phase.command).await?;
    let responded_ms = unix_ms() as f64;
    let mut change = Change {
        what: phase.what.clone(),
        unix_ms: sent_ms,
        members: response.split_whitespace().map(str::to_owned).collect(),
        ..Change::default()
    };
    if !change.members.is_empty() {
        let is_done = |sample: &ClusterSample| {
            sample.unix_ms > responded_ms && is_converged(sample, &change.members)
        };
        let converged_ms = monitor.until(CONVERGENCE_TIMEOUT, is_done).await;
        change.converged_seconds = converged_ms.map(|at| (at - sent_ms) / 1e3);
        change.moves = Moves::between(&owners_before, &owners(monitor.cluster).await?);
    }
    sleep_until(sent + Duration::from_secs(phase.hold_seconds.into())).await;
    Ok(change)
}

/// The effect of all commands of a complete run; `None` if it had none.
pub(super) fn summarize(
    changes: Vec<Change>,
    seconds: &[Second],
    samples: &[ClusterSample],
) -> Option<Disruption> {
    let points = timeline(seconds, samples, changes.first()?.unix_ms);
    Some(Disruption::new(changes, &points, samples.last()?))
}

/// The owner of each partition.
async fn owners(cluster: &impl Cluster) -> Result<Vec<Option<NodeId>>, ActionError> {
    let failed =
        |reason| ActionError::Failed(format!("failed to read the partition table: {reason}"));
    let (view, _) = cluster.view().await.map_err(failed)?;
    let owners = view
        .routes()
        .map(|route| route.owner.map(|index| view.at(index).id));
    Ok(owners.collect())
}
