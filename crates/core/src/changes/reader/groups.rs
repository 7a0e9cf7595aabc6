//! The groups whose changes the reader extracts, and their resets. Pure.

use std::collections::BTreeMap;

use super::interface::{Action, Output};
use super::pending_work::{DependencyTables, PendingWork};
use crate::changes::{GroupStart, Lsn};
use crate::topology::model::follow::ResetReason;
use gcache_types::ids::{Epoch, GroupId, Millis};

/// The shortest time between two resets of a group.
const RESET_INTERVAL_MS: u64 = 1000;

/// A group reset required by visible commits. It is tracked in [`PendingWork`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Reset {
    pub(super) resume_lsn: Lsn,
    pub(super) reason: ResetReason,
}

#[derive(Debug)]
pub(super) struct Group {
    /// The ID of the group's `Started` record. No change has been skipped since that start.
    start: u64,
    /// Whether the view contains that `Started` record, and the group is not suspended.
    is_covered: bool,
    is_suspended: bool,
    /// Whether the group is invalidated without a start, so that barriers never cover it.
    pub(super) is_partial: bool,
    pub(super) mappings: u16,
    pub(super) tables: DependencyTables,
    /// Whether its queued resets of dependencies are meant to let the stream catch up.
    pub(super) is_overloaded: bool,
    /// The number of the first probe that starts after the group's last mapping query ended.
    pub(super) probe_after_mapping: u64,
    /// The reset that is queued but not yet proposed. A commit that becomes visible after a reset was proposed needs
    /// another reset.
    next_reset: Option<Reset>,
    next_reset_at: Millis,
}

#[derive(Debug, Default)]
pub(super) struct Groups {
    groups: BTreeMap<GroupId, Group>,
    /// The resets that are being committed. The value is `None` if the group has since been removed.
    proposed: BTreeMap<GroupId, Option<Reset>>,
    /// The view's epoch. `started` holds the IDs of the view's `Started` records on this stream.
    view_epoch: Epoch,
    started: BTreeMap<GroupId, u64>,
    /// The epoch that a node must apply before it accepts a barrier.
    epoch: Epoch,
}

impl Groups {
    pub(super) fn get(&self, group: GroupId) -> Option<&Group> {
        self.groups.get(&group)
    }

    pub(super) fn get_mut(&mut self, group: GroupId) -> Option<&mut Group> {
        self.groups.get_mut(&group)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = GroupId> {
        self.groups.keys().copied()
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(super) fn insert(&mut self, start: GroupStart, mappings: u16) {
        let group = Group {
            start: start.start,
            is_covered: false,
            is_suspended: false,
            is_partial: false,
            mappings,
            tables: DependencyTables::new(),
            is_overloaded: false,
            probe_after_mapping: 0,
            next_reset: None,
            next_reset_at: Millis(0),
        };
        self.groups.insert(start.group, group);
        self.update_coverage();
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        self.groups.remove(&group);
        self.proposed.entry(group).and_modify(|reset| *reset = None);
    }

    pub(super) fn set_suspended(&mut self, group: GroupId, is_suspended: bool) {
        if let Some(group) = self.get_mut(group) {
            group.is_suspended = is_suspended;
        }
        self.update_coverage();
    }

    pub(super) fn set_view(&mut self, epoch: Epoch, started: &[GroupStart]) {
        self.view_epoch = epoch;
        self.started = started
            .iter()
            .map(|start| (start.group, start.start))
            .collect();
        self.update_coverage();
    }

    fn update_coverage(&mut self) {
        for (id, group) in &mut self.groups {
            let is_covered = self.started.get(id) == Some(&group.start) && !group.is_suspended;
            // This view includes the start, and every reset by an earlier reader.
            if is_covered && !group.is_covered {
                self.epoch = self.epoch.max(self.view_epoch);
            }
            group.is_covered = is_covered;
        }
    }

    /// The ID of the group's `Started` record, if barriers cover the group.
    pub(super) fn covered_start(&self, group: GroupId) -> Option<u64> {
        let group = self.get(group).filter(|group| group.is_covered);
        group.map(|group| group.start)
    }

    pub(super) fn covered(&self) -> impl Iterator<Item = GroupStart> {
        let covered = self.groups.iter().filter(|(_, group)| group.is_covered);
        covered.map(|(id, group)| GroupStart {
            group: *id,
            start: group.start,
        })
    }

    /// Whether the reader covers every group that a successor could continue from a copy of its slot.
    pub(super) fn covers_all_started(&self) -> bool {
        let mut started = self.started.keys();
        started.all(|group| self.covered_start(*group).is_some())
    }

    /// The reason for the group's queued reset, if any.
    pub(super) fn queued_reset(&self, group: GroupId) -> Option<ResetReason> {
        Some(self.get(group)?.next_reset?.reason)
    }

    /// Queues a reset. Two queued resets merge into the older one.
    pub(super) fn queue_reset(
        &mut self,
        id: GroupId,
        mut reset: Reset,
        pending_work: &mut PendingWork,
    ) {
        let group = self
            .get_mut(id)
            .expect("a group's work is dropped when the group is removed");
        if let Some(other) = group.next_reset {
            pending_work.finish_reset(id, reset.resume_lsn.max(other.resume_lsn));
            if other.resume_lsn <= reset.resume_lsn {
                reset = other;
            }
        }
        group.next_reset = Some(reset);
    }

    pub(super) fn reset_finished(
        &mut self,
        id: GroupId,
        epoch: Option<Epoch>,
        pending_work: &mut PendingWork,
    ) {
        let Some(reset) = self.proposed.remove(&id).flatten() else {
            return;
        };
        if let Some(epoch) = epoch {
            self.epoch = self.epoch.max(epoch);
            pending_work.finish_reset(id, reset.resume_lsn);
        } else {
            self.queue_reset(id, reset, pending_work);
        }
    }

    pub(super) fn poll(&mut self, now: Millis, output: &mut Output) {
        for (id, group) in &mut self.groups {
            // A group can have only one pending command, so wait until its start is committed.
            if let Some(reset) = group.next_reset
                && (group.is_covered || group.is_partial)
                && !self.proposed.contains_key(id)
                && output.is_due(group.next_reset_at, now)
            {
                (group.next_reset, group.next_reset_at) = (None, now.plus(RESET_INTERVAL_MS));
                self.proposed.insert(*id, Some(reset));
                output.actions.push(Action::Reset {
                    group: *id,
                    reason: reset.reason,
                });
            }
        }
    }
}
