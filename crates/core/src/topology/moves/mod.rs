//! The leader's scheduling of partition moves. Pure.
//!
//! A move has three phases: preparation, transfer of entries from the owner to the target, and activation. It can be
//! activated once every lease holder has applied the preparation. From then on, the owner acknowledges an invalidation
//! only after the target has applied it, so the target never misses an acknowledged invalidation. A stalled move is
//! activated anyway, and the new owner loads missing keys from the previous owner or the origin. A move is aborted if
//! the owner cannot reach the target.
//!
//! A leaving member cannot serve missing keys after it exits. All its partitions therefore move in one wave, and each
//! transfer continues until it completes or the member reports that its deadline is near.

pub mod copies;
pub mod forecast;
mod tracker;

use std::collections::BTreeMap;

pub(crate) use self::tracker::MoveTracker;
use crate::topology::commands::{AbortRun, ActivateRun, Command, MoveRun, PrepareMoves, runs};
use crate::topology::model::member::MemberStatus;
use crate::topology::model::partitions::PartitionTable;
use crate::topology::moves::copies::UnresponsiveStandby;
use crate::topology::placement::place;
use crate::topology::state::State;
use crate::topology::state::apply::epoch::next_epoch;
use gcache_types::ids::{NodeId, Partition, Tenure};

/// The maximum number of partitions in one wave of moves, excluding those of leaving members.
pub(crate) const WAVE_MAX: usize = 1_024;

/// The time limit for a move to transfer its high-priority entries.
pub(crate) const MOVE_MAX_MS: u64 = 2_000;

/// The timeout for moves from a leaving member that never reports its deadline. Equal to the maximum
/// `node.leave_timeout`, which a normal shutdown cannot exceed.
pub(crate) const LEAVE_MOVE_MAX_MS: u64 = 90_000;

/// The maximum number of unresponsive standbys per report. A zone failure affects several at once.
pub const UNHEARD_MAX: usize = 4;

/// A member's status report on its partition moves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MoveReport {
    /// The member has received the high-priority entries of all incoming moves up to this tenure.
    pub warmed: Tenure,
    /// An outgoing transfer failed for a move with this tenure or an earlier one.
    pub broken: Tenure,
    /// The member is about to exit, so its outgoing moves no longer wait for their transfers.
    pub stops_soon: bool,
    /// Standbys that do not acknowledge this member's invalidations. Any others are reported once copies have been
    /// disabled on these.
    pub unheard: [Option<UnresponsiveStandby>; UNHEARD_MAX],
}

fn has_status(state: &State, id: NodeId, status: MemberStatus) -> bool {
    let member = state.member(id);
    member.is_some_and(|member| member.status == status)
}

/// Moving partitions and their current owners, grouped by tenure and target.
type PendingMoves = BTreeMap<(Tenure, NodeId), Vec<(Partition, NodeId)>>;

fn pending(table: &PartitionTable) -> PendingMoves {
    let mut pending = PendingMoves::new();
    for (partition, assignment) in table.iter() {
        if let (Some(from), Some(moving)) = (assignment.owner, assignment.move_to) {
            let moves = pending.entry((moving.tenure, moving.to)).or_default();
            moves.push((partition, from));
        }
    }
    pending
}

fn aborts(failed: &mut [(Partition, Tenure)]) -> Vec<AbortRun> {
    failed.sort_unstable();
    let runs = runs(failed.iter().copied()).into_iter();
    let run = |(first, count, tenure)| AbortRun {
        first,
        count,
        tenure,
    };
    runs.map(run).collect()
}

/// Builds the activations for these moves, with standbys chosen by placement.
fn activations(state: &State, ready: &mut [(Partition, NodeId, Tenure)]) -> Vec<ActivateRun> {
    ready.sort_unstable();
    let mut after = PartitionTable::clone(state.table());
    for (partition, to, _) in ready.iter() {
        let mut assignment = after[*partition];
        assignment.owner = Some(*to);
        assignment.standby = assignment.standby.filter(|standby| standby != to);
        after.set(*partition, assignment);
    }
    let target = place(&state.ring(), Some(&after), next_epoch(state));
    let standbys = ready.iter().map(|(partition, to, tenure)| {
        // If placement now selects a different owner, that member becomes the standby.
        let candidates = [target[*partition].standby, target[*partition].owner];
        let standby = candidates.into_iter().flatten().find(|id| id != to);
        (*partition, (*tenure, standby))
    });
    let run = |(first, count, (tenure, standby))| ActivateRun {
        first,
        count,
        tenure,
        standby,
    };
    runs(standbys).into_iter().map(run).collect()
}

impl State {
    /// Plans a wave of moves toward the target placement: all partitions of leaving members, and up to `max` others.
    ///
    /// Returns `None` if no move is needed or a wave is in progress. Also returns `None` if a partition has no live
    /// owner to transfer it, in which case the caller should use [`plan_assign`](Self::plan_assign).
    #[must_use]
    pub(crate) fn plan_moves(&self, max: usize) -> Option<Command> {
        let ring = self.ring();
        let table = self.table();
        if table.is_moving() || !ring.iter().any(|member| member.may_own()) {
            return None;
        }
        let target = place(&ring, Some(table), next_epoch(self));
        let can_transfer = |id: NodeId| {
            let status = self.member(id).map(|member| member.status);
            matches!(status, Some(MemberStatus::Up | MemberStatus::Leaving))
        };
        let mut planned = Vec::new();
        let mut moved = 0;
        for (partition, assignment) in table.iter() {
            let to = target[partition]
                .owner
                .filter(|to| assignment.owner != Some(*to));
            // A leaving owner has a deadline, and a drained one, which has no weight, delays every request.
            let owner = assignment.owner.and_then(|id| self.member(id));
            let is_urgent = owner
                .is_some_and(|owner| owner.status == MemberStatus::Leaving || owner.weight == 0);
            let Some(to) = to.filter(|_| is_urgent || moved < max) else {
                continue;
            };
            if !assignment.owner.is_some_and(can_transfer) {
                return None;
            }
            moved += usize::from(!is_urgent);
            planned.push((partition, to));
        }
        let run = |(first, count, to)| MoveRun { first, count, to };
        let runs: Vec<_> = runs(planned).into_iter().map(run).collect();
        let expected = self.epoch();
        (!runs.is_empty()).then_some(Command::PrepareMoves(PrepareMoves { expected, runs }))
    }
}

#[cfg(test)]
mod tests;
