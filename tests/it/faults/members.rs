//! Waits for changes of a member in the state that the cluster has committed.

use std::time::Duration;

use gcache_core::topology::model::member::MemberStatus;

use crate::testkit::processes::Processes;
use crate::testkit::processes::name;
use crate::testkit::wait::until_every;

/// Timeout of one request for the state. A frozen node delays a poll by this long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The pause before a command is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until a node has this status.
pub(super) async fn has_status(grown: &Processes, node: usize, status: MemberStatus) {
    let has_status = |member| matches!(member, Some((actual, _)) if actual == status);
    wait(grown, node, &format!("is {status}"), has_status).await;
}

/// Waits until a node owns partitions that can be lost or moved.
pub(super) async fn owns_partitions(grown: &Processes, node: usize) {
    let owns = |member| matches!(member, Some((_, true)));
    wait(grown, node, "owns partitions", owns).await;
}

/// Removes a stopped node with `cluster remove`, unless it has removed itself.
pub(super) async fn remove(grown: &Processes, node: usize) {
    let name = name(node);
    until_every(RETRY_INTERVAL, &format!("{name} is removed"), async || {
        if member(grown, &name).await?.is_none() {
            return Ok(());
        }
        Err(grown.operate(&["cluster", "remove", &name]).await.stderr)
    })
    .await;
}

async fn wait(
    grown: &Processes,
    node: usize,
    claim: &str,
    condition: impl Fn(Option<(MemberStatus, bool)>) -> bool,
) {
    let name = name(node);
    until_every(POLL_INTERVAL, &format!("{name} {claim}"), async || {
        let member = member(grown, &name).await?;
        if condition(member) {
            Ok(())
        } else {
            Err(format!("{member:?}"))
        }
    })
    .await;
}

/// Returns a member's status and whether it owns partitions, or `None` if there is no such member.
async fn member(grown: &Processes, name: &str) -> Result<Option<(MemberStatus, bool)>, String> {
    let state = grown.agreed(REQUEST_TIMEOUT).await?;
    let member = state.members().find(|member| *member.name == *name);
    Ok(member.map(|member| (member.status, state.table().owned_by(member.id) > 0)))
}
