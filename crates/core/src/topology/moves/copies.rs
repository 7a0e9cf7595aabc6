//! The leader's policy for disabling and re-enabling standby copies. Pure.
//!
//! An owner acknowledges an invalidation only after a standby with copies has applied it. If the standby does not
//! respond, the owner reports it to the leader, and waits for the Raft entry that disables its copies.

mod unresponsive;

pub use self::unresponsive::UnresponsiveStandby;
use crate::topology::commands::runs::runs;
use crate::topology::commands::{Command, CopiesRun};
use crate::topology::state::State;
use gcache_types::ids::{Epoch, Millis, NodeId, Partition};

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
mod tests;
