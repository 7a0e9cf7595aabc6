//! Raft log writes. Each change is one batch, and memory is updated only after the write succeeds.

use std::cmp::Ordering;

use raft::eraftpb::{Entry, HardState, Snapshot};

use crate::disk::{Batch, Column, Disk, DiskError};

use super::invariants::{self, LogBounds, Position};
use super::rows::{self, entry_key};
use super::{Log, applied_from_snapshot};

impl<D: Disk> Log<D> {
    /// Writes the contents of a `Ready` in one batch: the snapshot, which replaces the whole log, then the entries,
    /// which replace the suffix from their first index, then the hard state. Memory is updated only after the write.
    ///
    /// # Errors
    /// A disk error, after which all writes fail. A write is rejected if it would leave a gap, lose a committed entry,
    /// vote twice in one term, or make the log fail validation on open.
    pub fn persist(
        &mut self,
        snapshot: Option<&Snapshot>,
        entries: &[Entry],
        hard: Option<&HardState>,
        is_synced: bool,
    ) -> Result<(), DiskError> {
        let mut batch = Batch::new();
        let mut after = self.bounds();
        if let Some(snapshot) = snapshot {
            self.put_snapshot(&mut batch, &mut after, snapshot)?;
        }
        if !entries.is_empty() {
            self.put_entries(&mut batch, &mut after, entries)?;
        }
        if let Some(hard) = hard {
            invariants::check_vote(&after.hard, hard).map_err(reject)?;
            let commit = after.hard.commit.max(hard.commit);
            after.hard = HardState {
                commit,
                ..hard.clone()
            };
        }
        after.check().map_err(reject)?;
        if hard.is_some() || after.hard != self.hard {
            rows::put_message(&mut batch, rows::HARD_KEY, &after.hard);
        }
        if batch.is_empty() {
            return Ok(());
        }
        self.write(&batch, is_synced)?;

        if let Some(snapshot) = snapshot {
            self.entries.clear();
            self.snapshot = snapshot.clone();
            self.applied = applied_from_snapshot(snapshot);
        }
        self.truncated = after.truncated;
        if let Some(first) = entries.first() {
            self.entries.truncate(self.offset(first.index));
            self.entries.extend_from_slice(entries);
        }
        self.hard = after.hard;
        Ok(())
    }

    /// Writes the commit index without syncing, because Raft can recover it. A lower index is ignored.
    ///
    /// # Errors
    /// As [`Log::persist`].
    pub(crate) fn persist_commit(&mut self, commit: u64) -> Result<(), DiskError> {
        if commit <= self.hard.commit {
            return Ok(());
        }
        let hard = HardState {
            commit,
            ..self.hard.clone()
        };
        self.persist(None, &[], Some(&hard), false)
    }

    /// Stores `snapshot` and drops the entries up to its index, except for the last `keep`, in one synced batch. Its
    /// data must be the state at exactly that index. A snapshot that is not newer than the stored one is ignored.
    ///
    /// # Errors
    /// As [`Log::persist`]. Also fails if the log has no entry at the snapshot's position.
    pub fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), DiskError> {
        let position = Position::of(&snapshot);
        if position.index <= self.snapshot_meta().index {
            return Ok(());
        }
        invariants::check_snapshot(&snapshot).map_err(reject)?;
        if self.term_at(position.index) != Some(position.term) {
            return Err(reject(format!(
                "the log has no entry {position} to compact at"
            )));
        }
        let mut after = self.bounds();
        after.snapshot = position;
        after.hard.commit = after.hard.commit.max(position.index);
        let truncate_index = position
            .index
            .saturating_sub(keep)
            .max(self.truncated.index);
        after.truncated = Position {
            index: truncate_index,
            term: self
                .term_at(truncate_index)
                .expect("the index is between the truncated index and the snapshot"),
        };
        after.check().map_err(reject)?;

        let mut batch = Batch::new();
        rows::put_message(&mut batch, rows::SNAPSHOT_KEY, &snapshot);
        rows::put_message(&mut batch, rows::HARD_KEY, &after.hard);
        rows::put_truncated(&mut batch, after.truncated);
        delete_entries(&mut batch, self.truncated.index, truncate_index);
        self.write(&batch, true)?;

        self.entries.drain(..self.offset(truncate_index + 1));
        self.truncated = after.truncated;
        self.snapshot = snapshot;
        self.hard = after.hard;
        Ok(())
    }

    /// The entries up to the snapshot that compaction has kept.
    pub(crate) fn retained_entries(&self) -> &[Entry] {
        let snapshot = self.snapshot_meta().index;
        &self.entries[..self.entries.partition_point(|it| it.index <= snapshot)]
    }

    /// The entries after `index`.
    pub(crate) fn entries_after(&self, index: u64) -> &[Entry] {
        &self.entries[self.entries.partition_point(|it| it.index <= index)..]
    }

    /// Whether a snapshot has replaced all earlier entries, as it does before a purge. No row can record that the purge
    /// is pending, because older releases reject unknown rows. The bootstrap snapshot at index 1 replaces nothing.
    pub(super) fn may_need_purge(&self) -> bool {
        self.truncated.index > 1 && self.retained_entries().is_empty()
    }

    /// Removes dropped entries and replaced snapshots from the disk's files.
    pub(crate) fn purge(&mut self) -> Result<(), DiskError> {
        let mut batch = Batch::new();
        batch.purges = true;
        self.write(&batch, true)
    }

    fn put_snapshot(
        &self,
        batch: &mut Batch,
        after: &mut LogBounds,
        snapshot: &Snapshot,
    ) -> Result<(), DiskError> {
        invariants::check_snapshot(snapshot).map_err(reject)?;
        let position = Position::of(snapshot);
        if position.index < self.hard.commit {
            return Err(reject(format!(
                "the snapshot at index {} is older than commit index {}",
                position.index, self.hard.commit
            )));
        }
        after.snapshot = position;
        after.truncated = position;
        after.last = position;
        after.hard.commit = position.index;
        if after.hard.term < position.term {
            after.hard.term = position.term;
            after.hard.vote = 0;
        }
        delete_entries(batch, self.truncated.index, self.last().index);
        rows::put_message(batch, rows::SNAPSHOT_KEY, snapshot);
        rows::put_truncated(batch, position);
        Ok(())
    }

    fn put_entries(
        &self,
        batch: &mut Batch,
        after: &mut LogBounds,
        entries: &[Entry],
    ) -> Result<(), DiskError> {
        let first = entries[0].index;
        if first <= after.hard.commit {
            return Err(reject(format!(
                "entry {first} cannot be overwritten: entries up to {} are committed",
                after.hard.commit
            )));
        }
        let before = match first.cmp(&(after.last.index + 1)) {
            Ordering::Less => self.position_at(first - 1),
            Ordering::Equal => Some(after.last),
            Ordering::Greater => None,
        };
        let before = before.ok_or_else(|| {
            reject(format!(
                "entry {first} would leave a gap after entry {}",
                after.last.index
            ))
        })?;
        invariants::check_contiguous(before, entries).map_err(reject)?;
        delete_entries(batch, first - 1, self.last().index);
        for entry in entries {
            rows::put_entry(batch, entry);
            after.last = Position::from_entry(entry);
        }
        Ok(())
    }

    pub(super) fn write(&mut self, batch: &Batch, is_synced: bool) -> Result<(), DiskError> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        if let Err(failed) = self.disk.write(batch, is_synced)
            && !self.ignores_failures
        {
            self.failed = Some(failed.clone());
            return Err(failed);
        }
        self.writes += 1;
        self.syncs += u64::from(is_synced);
        Ok(())
    }
}

/// Deletes the entries above `after` up to `last`, if there are any.
fn delete_entries(batch: &mut Batch, after: u64, last: u64) {
    if after < last {
        batch.delete_range(Column::Log, entry_key(after + 1), entry_key(last + 1));
    }
}

fn reject(reason: impl std::fmt::Display) -> DiskError {
    DiskError::new(format_args!("Raft log write rejected: {reason}"))
}
