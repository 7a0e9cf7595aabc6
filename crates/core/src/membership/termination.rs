//! Decides how a node proceeds after its membership ends or its Raft log fails. Pure.
//!
//! A node whose Raft log has failed keeps serving in degraded mode, as an isolated node, and exits once other members
//! own its partitions. A fault in shared storage therefore does not empty every cache at once.
//!
//! If no member takes over within a minute, there is no leader. The node then reopens its log as soon as the disk is
//! healthy, in the same process and as the same member, with an empty cache. Where nodes are named after their tasks, a
//! new process would be a new member, and replacing a majority of voters that way would lose the cluster.

use super::Reason;
use super::obsolete_log::ObsoleteReason;
use crate::topology::model::member::MemberStatus;
use crate::topology::state::State;
use gcache_types::ids::{Millis, NodeId};

/// The interval between polls of other nodes' states, in milliseconds.
pub const LOOK_EVERY_MS: u64 = 1_000;

/// How long to wait for a takeover before reopening a failed Raft log, in milliseconds. A leader needs half of this to
/// mark members down when most are unresponsive.
pub const REOPEN_AFTER_MS: u64 = 60_000;

/// How a membership ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// The process is shutting down. A leader first transfers its leadership if other nodes remain.
    Stopped,
    /// The member was removed or its cluster superseded. The data directory is assigned to any successor cluster, the
    /// Raft log is quarantined, and the node starts over without one.
    Sealed(ObsoleteReason),
    /// Raft has failed, which stops the control plane.
    Failed(Reason),
}

impl From<ObsoleteReason> for EndReason {
    /// Converts the reason why a running member's Raft log is obsolete. A stale member may share its directory with a
    /// later incarnation, so it exits without modifying anything. The next process validates the Raft log before using
    /// it.
    fn from(reason: ObsoleteReason) -> Self {
        match reason {
            ObsoleteReason::Superseded { .. } | ObsoleteReason::Removed(_) => Self::Sealed(reason),
            ObsoleteReason::Stale { .. } => Self::Failed(reason.to_string()),
        }
    }
}

/// A node's action after its control plane has stopped. `M` is its membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndAction<M> {
    /// Keep serving as that member, and check [`is_relieved`] every [`LOOK_EVERY_MS`].
    ServesOn(M),
    /// Exit immediately.
    Stops,
}

/// Decides how to proceed after the control plane has stopped. A non-member can no longer join, so it exits to make the
/// failure visible. A member keeps serving its cached values.
#[must_use]
pub fn after<M>(membership: Option<M>) -> EndAction<M> {
    match membership {
        Some(membership) => EndAction::ServesOn(membership),
        None => EndAction::Stops,
    }
}

/// The next step of a node in degraded mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DegradedStep {
    /// Exit, because other members own its partitions.
    Stops,
    /// Check again after [`LOOK_EVERY_MS`].
    Waits,
    /// Probe the disk, and reopen the Raft log if it is healthy.
    Probes,
}

/// The degraded mode of a node that keeps serving after a Raft log failure.
#[derive(Clone, Copy, Debug)]
pub struct DegradedMode {
    since: Millis,
}

impl DegradedMode {
    /// Enters degraded mode at `now`.
    #[must_use]
    pub fn new(now: Millis) -> Self {
        Self { since: now }
    }

    /// Returns the next step, given the result of [`is_relieved`].
    #[must_use]
    pub fn next(&self, now: Millis, is_relieved: bool) -> DegradedStep {
        match is_relieved {
            true => DegradedStep::Stops,
            false if now.since(self.since) < REOPEN_AFTER_MS => DegradedStep::Waits,
            false => DegradedStep::Probes,
        }
    }
}

/// Whether a degraded node may exit, because member `node_id` is no longer needed in a state reported by a seed or
/// member. `local_state` is the last state that this node applied.
pub fn is_relieved<'a>(
    local_state: &State,
    node_id: NodeId,
    reported: impl IntoIterator<Item = &'a State>,
) -> bool {
    let mut reported = reported.into_iter();
    reported.any(|reported| is_unneeded(reported, local_state, node_id))
}

/// Whether member `node_id` is no longer needed in the state `reported`. That is the case if the cluster was
/// superseded, or if the member owns no partitions and either is down or removed, or `reported` is newer than
/// `local_state`.
fn is_unneeded(reported: &State, local_state: &State, node_id: NodeId) -> bool {
    let old = local_state.cluster();
    if reported.cluster() != old {
        return reported.supersedes().contains(&old);
    }
    let record = reported.member(node_id);
    let is_down = record.is_none_or(|record| record.status == MemberStatus::Down);
    let is_conclusive = is_down && reported.epoch() >= local_state.epoch()
        || reported.epoch() > local_state.epoch();
    is_conclusive && reported.table().owned_by(node_id) == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::fixtures::{cluster, named, status};
    use crate::topology::state::BootstrapParams;
    use gcache_types::ids::ClusterId;

    #[test]
    fn a_node_is_released_by_a_topology_that_continues_without_it() {
        let local_state = cluster(3);
        let node_id = NodeId(3);
        let mut other = local_state.clone();
        other.apply(&status(2, MemberStatus::Leaving)).unwrap();
        let mut down = local_state.clone();
        down.apply(&local_state.plan_fail_over(node_id).unwrap())
            .unwrap();
        let recovered = |supersedes| {
            State::found(BootstrapParams {
                cluster: ClusterId(9),
                supersedes,
                settings: named("x").settings,
                first: named("x"),
            })
        };
        let successor = recovered(vec![local_state.cluster()]);
        let unrelated = recovered(Vec::new());
        for (case, reported, local_state, is_expected) in [
            // The absence of responses never permits an exit.
            ("no response", vec![], &local_state, false),
            (
                "up, with partitions",
                vec![&local_state],
                &local_state,
                false,
            ),
            (
                "a newer state, with partitions",
                vec![&other],
                &local_state,
                false,
            ),
            ("marked down", vec![&local_state, &down], &local_state, true),
            (
                "marked down before the log failed",
                vec![&down],
                &down,
                true,
            ),
            (
                "an older topology proves nothing",
                vec![&local_state],
                &down,
                false,
            ),
            ("cluster recovered", vec![&successor], &local_state, true),
            ("another cluster", vec![&unrelated], &local_state, false),
        ] {
            assert_eq!(
                is_relieved(local_state, node_id, reported),
                is_expected,
                "{case}"
            );
        }
    }

    #[test]
    fn a_failed_log_is_reopened_once_others_had_time_to_take_over() {
        let degraded = DegradedMode::new(Millis(5));
        for (now, is_relieved, next) in [
            (5, false, DegradedStep::Waits),
            (60_004, false, DegradedStep::Waits),
            (60_004, true, DegradedStep::Stops),
            (60_005, false, DegradedStep::Probes),
            (90_000, true, DegradedStep::Stops),
        ] {
            assert_eq!(degraded.next(Millis(now), is_relieved), next, "{now}");
        }
    }

    #[test]
    fn only_a_member_keeps_serving_without_a_control_plane() {
        assert_eq!(after(Some(NodeId(3))), EndAction::ServesOn(NodeId(3)));
        assert_eq!(after(None::<NodeId>), EndAction::Stops);
    }
}
