//! Invariants of the Raft log, which hold after every write and therefore after every crash.
//!
//! The same checks run before writing and after loading, so an accepted write never prevents reopening the log.

use raft::eraftpb::{Entry, HardState, Snapshot};

/// Maximum snapshot index. No real cluster reaches it, and it keeps a bogus index from overflowing.
const MAX_SNAPSHOT_INDEX: u64 = u64::MAX / 2;

/// A position in the Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The entry's index.
    pub index: u64,
    /// The entry's term.
    pub term: u64,
}

impl std::fmt::Display for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "index {} (term {})", self.index, self.term)
    }
}

impl Position {
    /// Returns the position of `snapshot`.
    #[must_use]
    pub fn of(snapshot: &Snapshot) -> Self {
        let metadata = snapshot.get_metadata();
        Self {
            index: metadata.index,
            term: metadata.term,
        }
    }

    /// Returns the position of `entry`.
    pub(super) fn from_entry(entry: &Entry) -> Self {
        Self {
            index: entry.index,
            term: entry.term,
        }
    }
}

/// The boundary positions and hard state of a log.
#[derive(Clone, Debug)]
pub(super) struct LogBounds {
    /// The last compacted entry.
    pub(super) truncated: Position,
    /// The latest snapshot.
    pub(super) snapshot: Position,
    /// The last entry, or `truncated` if the log is empty.
    pub(super) last: Position,
    /// Raft's hard state.
    pub(super) hard: HardState,
}

impl LogBounds {
    /// Checks that the positions and the hard state are consistent.
    pub(super) fn check(&self) -> Result<(), String> {
        let Self {
            truncated,
            snapshot,
            last,
            hard,
        } = self;
        if truncated.index > snapshot.index || truncated.term > snapshot.term {
            return Err(format!(
                "the log is truncated up to {truncated}, beyond its snapshot at {snapshot}"
            ));
        }
        if snapshot.index > last.index || snapshot.term > last.term {
            return Err(format!(
                "the log ends at {last}, before its snapshot at {snapshot}"
            ));
        }
        if hard.commit < snapshot.index || hard.commit > last.index {
            return Err(format!(
                "commit index {} is outside the range from the snapshot at {} to the last entry at {}",
                hard.commit, snapshot.index, last.index
            ));
        }
        if hard.term < last.term {
            return Err(format!(
                "the current term {} is lower than the last entry's term {}",
                hard.term, last.term
            ));
        }
        Ok(())
    }
}

/// Checks that the term does not decrease, and that a vote does not change within a term.
pub(super) fn check_vote(before: &HardState, after: &HardState) -> Result<(), String> {
    if after.term < before.term {
        return Err(format!(
            "term {} is lower than the previous term {}",
            after.term, before.term
        ));
    }
    if after.term == before.term && before.vote != 0 && after.vote != before.vote {
        return Err(format!(
            "a vote for member {} conflicts with the earlier vote for member {} in term {}",
            after.vote, before.vote, before.term
        ));
    }
    Ok(())
}

/// Checks that `entries` follow `before` without gaps and with non-decreasing terms.
pub(super) fn check_contiguous(before: Position, entries: &[Entry]) -> Result<(), String> {
    let mut last = before;
    for entry in entries {
        let next = Position::from_entry(entry);
        if last.index.checked_add(1) != Some(next.index) {
            return Err(format!(
                "entry {} is out of order after entry {}",
                next.index, last.index
            ));
        }
        if next.term < last.term {
            return Err(format!(
                "entry {} has term {}, lower than the previous entry's term {}",
                next.index, next.term, last.term
            ));
        }
        last = next;
    }
    Ok(())
}

/// Checks that `snapshot` has voters and a valid index. In raft-rs, index 0 means no snapshot.
pub(super) fn check_snapshot(snapshot: &Snapshot) -> Result<(), String> {
    let metadata = snapshot.get_metadata();
    if metadata.index == 0 || metadata.index > MAX_SNAPSHOT_INDEX {
        return Err(format!("the snapshot has invalid index {}", metadata.index));
    }
    if metadata.get_conf_state().voters.is_empty() {
        return Err(format!(
            "the snapshot at index {} has no voters",
            metadata.index
        ));
    }
    Ok(())
}
