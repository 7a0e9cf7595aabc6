//! The released entry point of the load generator.

use std::sync::Arc;

use super::group::Group;
use super::origin::{Origin, import};
use crate::loadgen::plan::Plan;
use crate::loadgen::{GroundTruth, Report, Run, Timeline};
use crate::security::ClientCredentials;
use crate::shutdown::Shutdown;

/// The source of truth for verification.
#[derive(Clone, Debug)]
pub struct Truth {
    /// The origin of the group.
    pub origin: Arc<dyn Origin>,
    /// The group that the run reads.
    pub group: Group,
}

/// Runs a plan until it ends or `shutdown` begins, writing per-second results to `timeline`.
///
/// # Errors
/// No frontend is reachable, or a worker cannot be started. Failed requests are not an error; see [`Report::failure`].
pub async fn run(
    (plan, visitor): (Plan, ClientCredentials),
    truth: Option<Truth>,
    timeline: Option<Timeline>,
    shutdown: Shutdown,
) -> anyhow::Result<Report> {
    let truth = truth.map(|truth| GroundTruth {
        origin: import(truth.origin),
        group: (&truth.group).into(),
    });
    let run = Run {
        truth,
        timeline,
        ..Run::new(plan, visitor, shutdown)
    };
    Ok(run.execute().await?.report)
}
