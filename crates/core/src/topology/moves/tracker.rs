//! The leader's record of the moves in progress.

use std::collections::BTreeMap;

use super::copies::CopyBackoff;
use super::{LEAVE_MOVE_MAX_MS, MOVE_MAX_MS, MoveReport, aborts, activations, has_status, pending};
use crate::topology::commands::Command;
use crate::topology::model::member::MemberStatus;
use crate::topology::state::State;
use gcache_types::ids::{Epoch, Millis, NodeId, Tenure};

/// The leader's per-term state of the moves in progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct MoveTracker {
    /// When the preparation of each tenure's moves became settled.
    settled_at: BTreeMap<Tenure, Millis>,
    reports: BTreeMap<NodeId, MoveReport>,
    copies: CopyBackoff,
}

impl MoveTracker {
    /// Records a member's report.
    pub(crate) fn reported(&mut self, member: NodeId, report: MoveReport) {
        self.reports.insert(member, report);
    }

    /// Returns the next command, if any. In priority order: disable copies, abort moves, activate moves, re-enable
    /// copies.
    pub(crate) fn next(&mut self, now: Millis, state: &State, settled: Epoch) -> Option<Command> {
        let standbys = self.reports.iter().flat_map(|(owner, report)| {
            let reported = report.unheard.into_iter().flatten();
            reported.map(|standby| (*owner, standby))
        });
        if let Some(command) = self.copies.disable(now, state, standbys.collect()) {
            return Some(command);
        }
        let table = state.table();
        let pending = pending(table);
        self.settled_at
            .retain(|tenure, _| pending.keys().any(|(pending, _)| pending == tenure));
        let (mut to_abort, mut ready) = (Vec::new(), Vec::new());
        for ((tenure, to), partitions) in &pending {
            let has_failed = |id: &NodeId| {
                let report = self.reports.get(id);
                report.is_some_and(|report| report.broken >= *tenure)
            };
            for (partition, from) in partitions {
                if has_failed(from) || !state.is_up(*to) {
                    to_abort.push((*partition, *tenure));
                }
            }
            if tenure.0 > settled.0 {
                continue;
            }
            let since = *self.settled_at.entry(*tenure).or_insert(now);
            let report = self.reports.get(to).copied().unwrap_or_default();
            let is_warm = report.warmed >= *tenure;
            let is_ready = |from| is_warm || now.since(since) >= self.timeout_ms(state, from);
            let due = partitions.iter().filter(|(_, from)| is_ready(*from));
            ready.extend(due.map(|(partition, _)| (*partition, *to, *tenure)));
        }
        if !to_abort.is_empty() {
            return Some(Command::AbortMoves(aborts(&mut to_abort)));
        }
        if !ready.is_empty() {
            return Some(Command::ActivateMoves(activations(state, &mut ready)));
        }
        self.copies.reenable(now, state)
    }

    /// The timeout for moves from this member, in milliseconds.
    fn timeout_ms(&self, state: &State, from: NodeId) -> u64 {
        let stops_soon = self
            .reports
            .get(&from)
            .is_some_and(|report| report.stops_soon);
        match has_status(state, from, MemberStatus::Leaving) {
            true if stops_soon => 0,
            true => LEAVE_MOVE_MAX_MS,
            false => MOVE_MAX_MS,
        }
    }
}
