//! The storage interface under the Raft log: rows in two columns, written in atomic batches.
//!
//! It is implemented by `RocksDisk` and by the simulated disk in `tests/sim`, which can lose unsynced writes. Rows are
//! interpreted only above this interface, so both run the same code.

use std::fmt;

use gcache_runtime::metrics::Registry;

/// A column family. Keys are ordered bytewise within a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Column {
    /// Entries of the log.
    Log,
    /// Metadata: hard state, snapshot and identity.
    Meta,
}

impl Column {
    /// Every column.
    pub const ALL: [Self; 2] = [Self::Log, Self::Meta];
}

/// One change of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Inserts or overwrites a row.
    Put {
        /// The row's column.
        column: Column,
        /// The row's key.
        key: Vec<u8>,
        /// The row's new value.
        value: Vec<u8>,
    },
    /// Deletes all rows with keys in `[from, to)`.
    DeleteRange {
        /// The rows' column.
        column: Column,
        /// Inclusive start key.
        from: Vec<u8>,
        /// Exclusive end key.
        to: Vec<u8>,
    },
}

/// A sequence of writes that is applied atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    writes: Vec<Write>,
    /// Whether the disk then rewrites its files without the deleted and overwritten rows.
    pub(super) purges: bool,
}

impl Batch {
    /// Creates an empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a row.
    pub fn put(&mut self, column: Column, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.writes.push(Write::Put {
            column,
            key: key.into(),
            value: value.into(),
        });
    }

    /// Deletes the rows of `[from, to)`.
    pub fn delete_range(
        &mut self,
        column: Column,
        from: impl Into<Vec<u8>>,
        to: impl Into<Vec<u8>>,
    ) {
        self.writes.push(Write::DeleteRange {
            column,
            from: from.into(),
            to: to.into(),
        });
    }

    /// The changes, in order.
    #[must_use]
    pub fn writes(&self) -> &[Write] {
        &self.writes
    }

    /// Whether the batch has no writes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }
}

/// A disk failure, after which the disk's content is unknown. The caller must stop writing: a retry after a failed
/// fsync can report success and still lose data (Rebello et al., ATC 2020).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DiskError(pub String);

impl DiskError {
    /// Creates an error with the message `reason`.
    pub fn new(reason: impl fmt::Display) -> Self {
        Self(reason.to_string())
    }
}

/// A row: its key and its value.
pub type Row = (Vec<u8>, Vec<u8>);

/// Persistent key-value storage.
pub trait Disk: Send {
    /// Every row of `column`, in ascending order of the keys. Read once, when the log is opened.
    ///
    /// # Errors
    /// The disk is unreadable or corrupt.
    fn rows(&self, column: Column) -> Result<Vec<Row>, DiskError>;

    /// Writes `batch` atomically. With `is_synced`, this batch and all earlier ones are durable on return. Otherwise a
    /// power loss may discard it, together with all later batches.
    ///
    /// # Errors
    /// The disk failed; whether the batch was written is unknown.
    fn write(&mut self, batch: &Batch, is_synced: bool) -> Result<(), DiskError>;

    /// Registers the disk's metrics, if it has any.
    fn register(&mut self, _registry: &Registry) {}
}
