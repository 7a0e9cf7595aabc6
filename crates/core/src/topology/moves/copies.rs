//! The leader's policy for disabling and re-enabling standby copies. Pure.
//!
//! An owner acknowledges an invalidation only after a standby with copies has applied it. If the standby does not
//! respond, the owner reports it to the leader, and waits for the Raft entry that disables its copies.

use crate::topology::commands::{Command, CopiesRun, runs};
use crate::topology::state::State;
use gcache_types::ids::{Epoch, Millis, NodeId, Partition};

/// A standby that may have copies but no longer acknowledges invalidations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnresponsiveStandby {
    /// The standby.
    pub standby: NodeId,
    /// The report applies to copies enabled in or before this epoch.
    pub since: Epoch,
}

/// The initial backoff before copies are re-enabled. It doubles, up to [`COPIES_PAUSE_MAX_MS`], whenever a standby is
/// reported again soon afterwards.
pub(crate) const COPIES_PAUSE_MS: u64 = 10_000;

/// The maximum backoff before copies are re-enabled.
pub(crate) const COPIES_PAUSE_MAX_MS: u64 = 320_000;

/// The leader's per-term backoff state for standby copies.
#[derive(Clone, Debug, Default)]
pub(super) struct CopyBackoff {
    /// The time of the last report of an unresponsive standby, and the resulting backoff in milliseconds.
    last_failure: Option<(Millis, u64)>,
}

impl CopyBackoff {
    /// Disables copies on unresponsive standbys. Each report is paired with the owner that sent it.
    pub(super) fn disable(
        &mut self,
        now: Millis,
        state: &State,
        reports: Vec<(NodeId, UnresponsiveStandby)>,
    ) -> Option<Command> {
        let is_reported = |owner, standby, since| {
            let mut reports = reports.iter();
            reports.any(|(id, report)| {
                (owner, standby) == (Some(*id), Some(report.standby)) && since <= report.since
            })
        };
        if reports.is_empty() {
            return None;
        }
        let table = state.table().iter();
        let to_disable = table.filter(|(_, assignment)| {
            assignment.copies.are_kept
                && is_reported(
                    assignment.owner,
                    assignment.standby,
                    assignment.copies.since,
                )
        });
        let command = set(
            to_disable.map(|(partition, assignment)| (partition, assignment.copies.since)),
            false,
        )?;
        self.last_failure = Some((now, self.backoff_ms(now)));
        Some(command)
    }

    /// Re-enables copies once the backoff has elapsed.
    pub(super) fn reenable(&self, now: Millis, state: &State) -> Option<Command> {
        let is_backing_off = |(failed_at, backoff_ms)| now.since(failed_at) < backoff_ms;
        if self.last_failure.is_some_and(is_backing_off) || !state.has_copies() {
            return None;
        }
        let is_up = |id: Option<NodeId>| id.is_some_and(|id| state.is_up(id));
        let table = state.table().iter();
        let to_enable = table.filter(|(_, assignment)| {
            !assignment.copies.are_kept && is_up(assignment.owner) && is_up(assignment.standby)
        });
        set(
            to_enable.map(|(partition, assignment)| (partition, assignment.copies.since)),
            true,
        )
    }

    /// Returns the backoff for a report received at `now`.
    fn backoff_ms(&self, now: Millis) -> u64 {
        match self
            .last_failure
            .map(|(failed_at, backoff_ms)| (now.since(failed_at), backoff_ms))
        {
            // Part of the same outage.
            Some((elapsed_ms, backoff_ms)) if elapsed_ms < backoff_ms => backoff_ms,
            // Another failure soon after copies were re-enabled.
            Some((elapsed_ms, backoff_ms)) if elapsed_ms < 2 * backoff_ms => {
                (2 * backoff_ms).min(COPIES_PAUSE_MAX_MS)
            }
            _ => COPIES_PAUSE_MS,
        }
    }
}

/// Builds the command that enables or disables copies, given each partition's current `since`. Returns `None` if there
/// are no partitions.
fn set(partitions: impl Iterator<Item = (Partition, Epoch)>, are_kept: bool) -> Option<Command> {
    let run = |(first, count, since)| CopiesRun {
        first,
        count,
        since,
        are_kept,
    };
    let runs: Vec<_> = runs(partitions).into_iter().map(run).collect();
    (!runs.is_empty()).then_some(Command::SetCopies(runs))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::commands::Command;
    use crate::topology::fixtures::{cluster, set_groups, table_spec};
    use crate::topology::model::group::GroupDefinition;
    use crate::topology::model::partitions::Assignment;
    use crate::topology::moves::{MoveReport, MoveTracker};
    use gcache_types::hash::PARTITIONS;

    fn apply_plan(state: &mut State, plan: impl FnOnce(&State) -> Option<Command>) {
        let command = plan(state).expect("a command is planned");
        state.apply(&command).unwrap();
    }

    /// A three-member cluster with a group that has `copies = 2`.
    fn cluster_with_copies() -> State {
        let mut state = cluster(3);
        let definition = GroupDefinition {
            copies: 2,
            ..table_spec("t", 60)
        };
        let set = set_groups(0, &[("a", definition)], &[]);
        state.apply(&Command::SetGroups(set)).unwrap();
        state
    }

    /// The number of partitions that member 1 owns and member 2 has copies of.
    fn copies_on_pair(state: &State) -> usize {
        let is_pair = |assignment: &Assignment| {
            (assignment.owner, assignment.standby) == (Some(NodeId(1)), Some(NodeId(2)))
                && assignment.copies.are_kept
        };
        state
            .table()
            .iter()
            .filter(|(_, assignment)| is_pair(assignment))
            .count()
    }

    fn report_member_2(state: &State) -> MoveReport {
        report_unresponsive(&[2], state)
    }

    fn report_unresponsive(standbys: &[u64], state: &State) -> MoveReport {
        let mut report = MoveReport::default();
        for (slot, standby) in report.unheard.iter_mut().zip(standbys) {
            *slot = Some(UnresponsiveStandby {
                standby: NodeId(*standby),
                since: state.epoch(),
            });
        }
        report
    }

    #[test]
    fn all_standbys_of_a_lost_zone_lose_their_copies_in_one_step() {
        let mut state = cluster_with_copies();
        let mut scheduler = MoveTracker::default();
        scheduler.reported(NodeId(1), report_unresponsive(&[2, 3], &state));
        apply_plan(&mut state, |state| {
            scheduler.next(Millis(0), state, state.epoch())
        });
        let has_copies = |assignment: &Assignment| {
            assignment.owner == Some(NodeId(1)) && assignment.copies.are_kept
        };
        assert!(
            !state
                .table()
                .iter()
                .any(|(_, assignment)| has_copies(assignment))
        );
    }

    #[test]
    fn an_unresponsive_standby_loses_only_its_copies_from_that_owner() {
        let mut state = cluster_with_copies();
        let total_copies = |state: &State| {
            let with_copies = state
                .table()
                .iter()
                .filter(|(_, assignment)| assignment.copies.are_kept);
            with_copies.count()
        };
        let (before, pair_count) = (total_copies(&state), copies_on_pair(&state));
        assert!(
            before == PARTITIONS && pair_count > 500,
            "{before} {pair_count}"
        );
        let mut scheduler = MoveTracker::default();
        let next = |scheduler: &mut MoveTracker, state: &State, now_ms| {
            scheduler.next(Millis(now_ms), state, state.epoch())
        };
        assert_eq!(next(&mut scheduler, &state, 0), None);
        let report = report_member_2(&state);
        scheduler.reported(NodeId(1), report);
        apply_plan(&mut state, |state| next(&mut scheduler, state, 0));
        assert_eq!(
            (copies_on_pair(&state), total_copies(&state)),
            (0, before - pair_count)
        );
        assert_eq!(next(&mut scheduler, &state, 9_999), None);
        apply_plan(&mut state, |state| next(&mut scheduler, state, 10_000));
        assert_eq!(
            (copies_on_pair(&state), total_copies(&state)),
            (pair_count, before)
        );
        // The report refers to an earlier copies epoch, and is ignored.
        assert_eq!(next(&mut scheduler, &state, 10_100), None);
    }

    #[test]
    fn a_repeatedly_unresponsive_standby_gets_no_copies_for_longer() {
        let mut state = cluster_with_copies();
        let mut scheduler = MoveTracker::default();
        let mut now = 0;
        let mut next = |state: &mut State, report: Option<MoveReport>, now_ms| {
            scheduler.reported(NodeId(1), report.unwrap_or_default());
            let command = scheduler.next(Millis(now_ms), state, state.epoch());
            command.map(|command| state.apply(&command).unwrap())
        };
        for backoff_ms in [10_000, 20_000, 40_000, 80_000, 160_000, 320_000, 320_000] {
            let report = report_member_2(&state);
            assert!(next(&mut state, Some(report), now).is_some());
            assert!(
                next(&mut state, None, now + backoff_ms - 1).is_none(),
                "{backoff_ms}"
            );
            assert!(
                next(&mut state, None, now + backoff_ms).is_some(),
                "{backoff_ms}"
            );
            now += backoff_ms + 1_000;
        }
        now += 1_000_000;
        let report = report_member_2(&state);
        assert!(next(&mut state, Some(report), now).is_some());
        assert!(next(&mut state, None, now + 10_000).is_some());
    }

    #[test]
    fn a_standby_with_copies_inherits_them_and_one_that_lost_them_does_not() {
        let mut state = cluster_with_copies();
        let inherited_after_failover = |state: &State| {
            let mut state = state.clone();
            apply_plan(&mut state, |state| state.plan_fail_over(NodeId(1)));
            let inheriting = state
                .table()
                .iter()
                .filter(|(_, assignment)| assignment.inherits.is_some());
            inheriting.count()
        };
        let owned = state.table().owned_by(NodeId(1));
        assert_eq!(inherited_after_failover(&state), owned);
        let pair_count = copies_on_pair(&state);
        let mut scheduler = MoveTracker::default();
        let report = report_member_2(&state);
        scheduler.reported(NodeId(1), report);
        apply_plan(&mut state, |state| {
            scheduler.next(Millis(0), state, state.epoch())
        });
        assert_eq!(inherited_after_failover(&state), owned - pair_count);
    }
}
