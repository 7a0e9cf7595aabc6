//! Loads and validates the Raft log.
//!
//! Invalid rows are never repaired or skipped, because a lost vote or acknowledged entry can produce two leaders in one
//! term. The caller quarantines the directory and rejoins with a new ID.

use std::collections::BTreeMap;

use raft::eraftpb::{Entry, HardState, Snapshot};

use crate::disk::{Column, Disk, DiskError, Row};
use gcache_core::membership::open_log::OpenOutcome;

use super::Ident;
use super::invariants::{self, LogBounds, Position};
use super::rows::{self, BadRow, FORMAT};

/// A Raft log cannot be opened or created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The disk failed.
    #[error("disk failure: {0}")]
    Disk(#[from] DiskError),
    /// The log is damaged or inconsistent, and must not be repaired.
    #[error("the Raft log is corrupt: {0}")]
    Corrupt(String),
    /// Written by another version of gcache.
    #[error("the Raft log has format {found}, but this version of gcache supports format {known}")]
    Format {
        /// The log's format version.
        found: u32,
        /// The supported format version.
        known: u32,
    },
    /// A newer version of gcache wrote the state. The log is intact, and that version can use it.
    #[error(
        "the Raft log was written by a newer version of gcache: version {found} is in use there, but this \
         executable supports versions up to {known}. Nothing was changed: start the newer version again"
    )]
    Newer {
        /// The version of the state.
        found: u32,
        /// The highest supported version.
        known: u32,
    },
    /// The disk contains no log.
    #[error("no Raft log exists")]
    Empty,
    /// The disk already contains a log.
    #[error("a Raft log already exists")]
    Occupied,
    /// The bootstrap snapshot is invalid.
    #[error("failed to bootstrap a cluster: {0}")]
    Unfit(String),
}

impl<L> From<OpenError> for OpenOutcome<L> {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Empty => Self::Nothing,
            OpenError::Corrupt(_) => Self::Corrupt(error.to_string()),
            OpenError::Disk(_)
            | OpenError::Format { .. }
            | OpenError::Newer { .. }
            | OpenError::Occupied
            | OpenError::Unfit(_) => Self::Unusable(error.to_string()),
        }
    }
}

/// The persisted contents of a log.
#[derive(Debug)]
pub(super) struct Loaded {
    pub(super) ident: Ident,
    pub(super) hard: HardState,
    pub(super) snapshot: Snapshot,
    pub(super) truncated: Position,
    pub(super) entries: Vec<Entry>,
}

/// Whether the disk has no rows at all.
pub(super) fn is_empty(disk: &impl Disk) -> Result<bool, DiskError> {
    for column in Column::ALL {
        if !disk.rows(column)?.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Reads and validates all rows.
pub(super) fn load(disk: &impl Disk) -> Result<Loaded, OpenError> {
    let log = disk.rows(Column::Log)?;
    let mut meta = Meta(disk.rows(Column::Meta)?.into_iter().collect());
    if log.is_empty() && meta.0.is_empty() {
        return Err(OpenError::Empty);
    }
    // Check the format first, because decoding the other rows depends on it.
    let found = meta.take(rows::FORMAT_KEY, rows::format)?;
    if found != FORMAT {
        return Err(OpenError::Format {
            found,
            known: FORMAT,
        });
    }
    let loaded = Loaded {
        ident: meta.take(rows::IDENT_KEY, rows::ident)?,
        hard: meta.take(rows::HARD_KEY, |value| rows::message(rows::HARD_KEY, value))?,
        snapshot: meta
            .take_optional(rows::SNAPSHOT_KEY, |value| {
                rows::message(rows::SNAPSHOT_KEY, value)
            })?
            .unwrap_or_default(),
        truncated: meta.take(rows::TRUNCATED_KEY, rows::truncated)?,
        entries: log.iter().map(entry).collect::<Result<_, _>>()?,
    };
    if let Some(key) = meta.0.keys().next() {
        return Err(corrupt(format!("unknown row {}", escape_key(key))));
    }
    loaded.check().map_err(OpenError::Corrupt)?;
    Ok(loaded)
}

impl Loaded {
    fn check(&self) -> Result<(), String> {
        let snapshot = Position::of(&self.snapshot);
        // A joining node has no snapshot until the leader sends one.
        if self.snapshot != Snapshot::default() {
            invariants::check_snapshot(&self.snapshot)?;
        }
        invariants::check_contiguous(self.truncated, &self.entries)?;
        let last = self.entries.last().map(Position::from_entry);
        let bounds = LogBounds {
            truncated: self.truncated,
            snapshot,
            last: last.unwrap_or(self.truncated),
            hard: self.hard.clone(),
        };
        bounds.check()?;
        let mut positions = self.entries.iter().map(Position::from_entry);
        let at_snapshot = positions.find(|position| position.index == snapshot.index);
        // If no entry has the snapshot's index, the log must start right after the snapshot.
        let at_snapshot = at_snapshot.unwrap_or(self.truncated);
        if at_snapshot != snapshot {
            return Err(format!(
                "the snapshot is at {snapshot}, but the log has {at_snapshot} at that position"
            ));
        }
        Ok(())
    }
}

/// The metadata rows that have not been decoded yet.
struct Meta(BTreeMap<Vec<u8>, Vec<u8>>);

impl Meta {
    fn take<T>(
        &mut self,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> Result<T, BadRow>,
    ) -> Result<T, OpenError> {
        self.take_optional(key, read)?
            .ok_or_else(|| corrupt(format!("row {} is missing", escape_key(key))))
    }

    fn take_optional<T>(
        &mut self,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> Result<T, BadRow>,
    ) -> Result<Option<T>, OpenError> {
        let Some(value) = self.0.remove(key) else {
            return Ok(None);
        };
        match read(&value) {
            Ok(read) => Ok(Some(read)),
            Err(error) => Err(corrupt(format!(
                "row {} has {}",
                escape_key(key),
                error.describe()
            ))),
        }
    }
}

fn entry(row: &Row) -> Result<Entry, OpenError> {
    rows::entry(row).map_err(|error| {
        let index = match row.0[..].try_into() {
            Ok(bytes) => u64::from_be_bytes(bytes).to_string(),
            Err(_) => escape_key(&row.0),
        };
        corrupt(format!("entry {index} has {}", error.describe()))
    })
}

fn corrupt(reason: String) -> OpenError {
    OpenError::Corrupt(reason)
}

fn escape_key(key: &[u8]) -> String {
    key.escape_ascii().to_string()
}
