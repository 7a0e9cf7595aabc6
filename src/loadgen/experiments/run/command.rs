//! Phases with a `command`: the process behind the control socket changes the cluster, and the runner times convergence.
//!
//! The response to a command lists the members that must own all partitions afterwards, separated by spaces. After an
//! empty response, convergence is not awaited. The runner never undoes a command.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::watch::Watch;
use crate::clock::unix_ms;
use crate::ids::NodeId;
use crate::loadgen::experiments::analysis::disruption::{Change, Disruption, Moves, is_converged};
use crate::loadgen::experiments::analysis::sight::{Cluster, Look};
use crate::loadgen::experiments::analysis::steps::timeline;
use crate::loadgen::experiments::analysis::windows::Second;
use crate::loadgen::experiments::driver::{Driver, Undone};
use crate::loadgen::experiments::scenario::spec::PhaseSpec;

/// How long convergence is awaited after a command.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends the phase's command, and waits for convergence and for the end of its `hold_seconds`.
///
/// # Errors
/// [`Undone::Cannot`] without a control socket; [`Undone::Failed`] if the command fails or no member responds.
pub(super) async fn execute<C: Cluster>(
    phase: &PhaseSpec,
    driver: Option<&Driver>,
    watch: &Watch<'_, C>,
) -> Result<Change, Undone> {
    let driver = driver.ok_or_else(|| Undone::Cannot("requires --driver".into()))?;
    let owners_before = owners(watch.cluster).await?;
    let (sent, sent_ms) = (Instant::now(), unix_ms() as f64);
    let answer = driver.command(&phase.command).await?;
    let answered_ms = unix_ms() as f64;
    let mut change = Change {
        what: phase.what.clone(),
        unix_ms: sent_ms,
        members: answer.split_whitespace().map(str::to_owned).collect(),
        ..Change::default()
    };
    if !change.members.is_empty() {
        let is_done =
            |look: &Look| look.unix_ms > answered_ms && is_converged(look, &change.members);
        let converged_ms = watch.until(CONVERGENCE_TIMEOUT, is_done).await;
        change.converged_seconds = converged_ms.map(|at| (at - sent_ms) / 1e3);
        change.moves = Moves::between(&owners_before, &owners(watch.cluster).await?);
    }
    sleep_until(sent + Duration::from_secs(phase.hold_seconds.into())).await;
    Ok(change)
}

/// The effect of all commands of a complete run; `None` if it had none.
pub(super) fn summarize(
    changes: Vec<Change>,
    seconds: &[Second],
    looks: &[Look],
) -> Option<Disruption> {
    let points = timeline(seconds, looks, changes.first()?.unix_ms);
    Some(Disruption::of(changes, &points, looks.last()?))
}

/// The owner of each partition.
async fn owners(cluster: &impl Cluster) -> Result<Vec<Option<NodeId>>, Undone> {
    let failed = |reason| Undone::Failed(format!("failed to read the partition table: {reason}"));
    let (view, _) = cluster.view().await.map_err(failed)?;
    let owners = view
        .routes()
        .map(|route| route.owner.map(|index| view.at(index).id));
    Ok(owners.collect())
}
