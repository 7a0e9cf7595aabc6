//! Erases learned statements with private literals from the disk, once the change reader has removed them.
//!
//! Only an older release, whose rule was weaker, commits such a statement. Ordinary compaction could keep it for months.

use raft::eraftpb::Entry;

use super::{Driver, Fatal};
use crate::disk::Disk;
use crate::snapshot;
use gcache_core::topology::commands::Command;
use gcache_core::topology::state::State;
use gcache_sql::matching::shape::literals::is_private;

pub(super) fn is_in_command(command: &Command) -> bool {
    matches!(command, Command::LearnStatements(it) if it.update.added.iter().any(|(_, sql)| is_private(sql)))
}

pub(super) fn is_in_state(state: &State) -> bool {
    let mut groups = state.cache_groups().filter_map(|it| it.learned.as_ref());
    groups.any(|it| it.learned().any(|(_, sql)| is_private(sql)))
}

pub(super) fn is_in_entries(entries: &[Entry]) -> bool {
    let mut entries = entries.iter();
    entries.any(|it| Command::decode(&it.data).is_ok_and(|it| is_in_command(&it)))
}

impl<D: Disk> Driver<D> {
    /// Replaces all applied entries with a snapshot, if the disk has a private literal that the state no longer has.
    pub(super) fn purge_if_due(&mut self) -> Result<(), Fatal> {
        if self.purge_after.is_none_or(|index| self.applied <= index) {
            return Ok(());
        }
        self.purge_after = is_in_state(&self.state).then_some(self.applied);
        if self.purge_after.is_none() {
            let snapshot = snapshot::of(&self.state, self.applied, self.applied_term);
            let log = self.raw.mut_store();
            log.compact(snapshot, 0)?;
            log.purge()?;
            self.snapshot_index = self.applied;
        }
        Ok(())
    }
}
