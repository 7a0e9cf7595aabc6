//! Plans partition assignments and failovers for the leader to propose. Pure.
//!
//! The Raft log stores the complete plan, so a later version can change the algorithm without changing the meaning of
//! old entries.

use super::epoch::next_epoch;
use crate::topology::commands::{Assign, Command, FailOver, Run, runs};
use crate::topology::model::member::MemberStatus;
use crate::topology::model::partitions::{Assignment, PartitionTable};
use crate::topology::placement::place;
use crate::topology::state::State;
use gcache_types::ids::{NodeId, Partition};

impl State {
    /// Plans an immediate rebalance across the members that are up. Returns `None` if no change is needed.
    ///
    /// Moving partitions are skipped. If no member is up, there is no plan, and down members keep their partitions.
    #[must_use]
    pub fn plan_assign(&self) -> Option<Command> {
        self.plan_reassignment(|_| true)
    }

    /// Plans the reassignment of partitions whose owner is missing or down. Returns `None` if there are none. This is
    /// the only assignment made while the ring is paused. Such partitions remain if no member was up at the time of
    /// [`plan_fail_over`](Self::plan_fail_over).
    #[must_use]
    pub(crate) fn plan_rescue(&self) -> Option<Command> {
        self.plan_reassignment(|assignment| {
            let owner = assignment.owner.and_then(|id| self.members.get(&id));
            owner.is_none_or(|owner| owner.status == MemberStatus::Down)
        })
    }

    /// Plans the placement of the partitions that `is_selected` accepts and that are not moving.
    fn plan_reassignment(&self, is_selected: impl Fn(&Assignment) -> bool) -> Option<Command> {
        let ring = self.ring();
        if !ring.iter().any(|member| member.may_own()) {
            return None;
        }
        let target = place(&ring, Some(&self.table), next_epoch(self));
        let runs = self.difference(|partition, previous| {
            let is_due = is_selected(previous) && previous.move_to.is_none();
            is_due.then(|| (target[partition].owner, target[partition].standby, false))
        });
        let expected = self.epoch;
        (!runs.is_empty()).then_some(Command::Assign(Assign { expected, runs }))
    }

    /// Plans a member's failover. Each of its partitions goes to the standby or, failing that, to the member chosen by
    /// placement. Partitions for which it was the standby get a new one. Returns `None` if the member does not exist,
    /// or is already down and has no partitions.
    ///
    /// A moving partition goes to the target of its move. Transferred entries and the copies of a promoted standby stay
    /// valid. The ring is then unbalanced until [`plan_assign`](Self::plan_assign).
    #[must_use]
    pub fn plan_fail_over(&self, id: NodeId) -> Option<Command> {
        let record = self.members.get(&id)?;
        let mut ring = self.ring();
        for member in ring.iter_mut().filter(|member| member.id == id) {
            member.status = MemberStatus::Down;
        }
        let mut runs = Vec::new();
        if ring.iter().any(|member| member.may_own()) {
            let is_up = |id: &NodeId| ring.iter().any(|other| other.id == *id && other.may_own());
            let target = place(&ring, Some(&self.table), next_epoch(self));
            runs = self.difference(|partition, previous| {
                // A partition that is moving between two other members keeps its standby.
                let is_unrelated_move = previous.move_to.is_some_and(|moving| moving.to != id);
                let moving_to = previous.move_to.map(|moving| moving.to).filter(is_up);
                if previous.owner == Some(id) {
                    let successor = moving_to.or(previous.standby.filter(is_up));
                    let successor = successor.or(target[partition].owner);
                    let standby = standby_for(successor, &target, partition);
                    let has_copies = previous.copies.are_kept && successor == previous.standby;
                    Some((successor, standby, moving_to.is_some() || has_copies))
                } else if previous.standby == Some(id) && !is_unrelated_move {
                    let standby = standby_for(previous.owner, &target, partition);
                    Some((previous.owner, standby, false))
                } else {
                    None
                }
            });
        }
        if runs.is_empty() && record.status == MemberStatus::Down {
            return None;
        }
        Some(Command::FailOver(FailOver {
            expected: self.epoch,
            id,
            incarnation: record.incarnation,
            runs,
        }))
    }

    /// Returns the assignments from `pick` that differ from the current table, merged into runs. `pick` returns a
    /// partition's owner, its standby, and whether the owner inherits entries.
    fn difference(
        &self,
        pick: impl Fn(Partition, &Assignment) -> Option<(Option<NodeId>, Option<NodeId>, bool)>,
    ) -> Vec<Run> {
        let picked = self.table.iter().filter_map(|(partition, previous)| {
            let picked = pick(partition, previous)?;
            let (owner, standby, _) = picked;
            ((owner, standby) != (previous.owner, previous.standby)).then_some((partition, picked))
        });
        let run = |(first, count, (owner, standby, is_inheriting))| Run {
            first,
            count,
            owner,
            standby,
            is_inheriting,
        };
        runs(picked).into_iter().map(run).collect()
    }
}

/// Selects a standby other than `owner`: the partition's standby in `target`, or else its owner in `target`.
fn standby_for(
    owner: Option<NodeId>,
    target: &PartitionTable,
    partition: Partition,
) -> Option<NodeId> {
    let Assignment {
        owner: placed,
        standby,
        ..
    } = target[partition];
    owner?;
    [standby, placed]
        .into_iter()
        .flatten()
        .find(|id| Some(*id) != owner)
}
