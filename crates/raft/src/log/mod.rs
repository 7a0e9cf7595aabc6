//! The Raft log, held in memory and written through to disk.
//!
//! It contains a few MiB of metadata at most, so the disk is read only when the log is opened. raft-rs owns the log
//! (`RawNode<Log<D>>`) and reads it through `Storage`. The driver writes through `mut_store()`, one atomic batch per
//! `Ready`. A rejected write indicates a bug in the caller and is reported as a disk failure, which stops the Raft
//! thread.

#[cfg(any(test, feature = "simulation"))]
pub mod conformance;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod invariants;
mod load;
mod persist;
mod rows;
mod storage;
#[cfg(test)]
mod tests;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};

use gcache_runtime::metrics::Registry;
use gcache_types::ids::{ClusterId, Incarnation, NodeId};

use super::disk::{Batch, Disk, DiskError};
use invariants::LogBounds;
use load::Loaded;

pub(crate) use invariants::Position;
pub use load::OpenError;

/// Lazily encodes the state machine as of a fixed applied index.
pub(crate) type EncodeState = Box<dyn Fn() -> Vec<u8> + Send>;

/// The applied state, from which snapshots for peers are built.
struct Applied {
    index: u64,
    conf_state: ConfState,
    encode: EncodeState,
}

/// The log of one node on one disk.
pub struct Log<D: Disk> {
    disk: D,
    ident: Ident,
    hard: HardState,
    snapshot: Snapshot,
    truncated: Position,
    entries: Vec<Entry>,
    applied: Option<Applied>,
    failed: Option<DiskError>,
    /// Injected bug for the simulator: ignore write failures.
    ignores_failures: bool,
    writes: u64,
    syncs: u64,
}

impl<D: Disk> Log<D> {
    /// Registers the disk's metrics.
    pub fn register(&mut self, registry: &Registry) {
        self.disk.register(registry);
    }

    /// Creates the bootstrap node's log on an empty disk, in one synced batch. The log starts with `snapshot`
    /// committed, so joining nodes also receive the initial state as a snapshot.
    ///
    /// # Errors
    /// [`OpenError::Occupied`], a disk error, or [`OpenError::Unfit`] if the snapshot has index 0, term 0 or no voters.
    pub fn found(disk: &mut D, ident: &Ident, snapshot: &Snapshot) -> Result<(), OpenError> {
        invariants::check_snapshot(snapshot).map_err(OpenError::Unfit)?;
        let position = Position::of(snapshot);
        if position.term == 0 {
            return Err(OpenError::Unfit("the snapshot has term 0".to_owned()));
        }
        let hard = HardState {
            term: position.term,
            vote: 0,
            commit: position.index,
        };
        initialize(disk, ident, &hard, Some(snapshot), position)
    }

    /// Creates a joining node's log on an empty disk, in one synced batch. It stays empty until a snapshot arrives.
    ///
    /// # Errors
    /// [`OpenError::Occupied`] or a disk error.
    pub fn join(disk: &mut D, ident: &Ident) -> Result<(), OpenError> {
        initialize(
            disk,
            ident,
            &HardState::default(),
            None,
            Position::default(),
        )
    }

    /// Reads and validates the log, and increments the incarnation.
    ///
    /// # Errors
    /// [`OpenError::Empty`] if [`Log::found`] or [`Log::join`] must be called first. Any other error means that the log
    /// must not be used.
    pub fn open(disk: D) -> Result<Self, OpenError> {
        let mut log = Self::read(disk)?;
        log.count_start()?;
        Ok(log)
    }

    /// Increments the incarnation and syncs it to disk. Repeats a purge that a crash may have interrupted.
    ///
    /// # Errors
    /// The disk failed, or the counter overflowed.
    pub(crate) fn count_start(&mut self) -> Result<(), OpenError> {
        let incarnation = self.ident.incarnation.0.checked_add(1);
        let incarnation = incarnation
            .ok_or_else(|| OpenError::Corrupt("the incarnation counter overflowed".to_owned()))?;
        self.ident.incarnation = Incarnation(incarnation);
        let mut batch = Batch::new();
        rows::put_ident(&mut batch, &self.ident);
        batch.purges = self.may_need_purge();
        self.write(&batch, true)?;
        Ok(())
    }

    /// Read-only variant of [`Log::open`]. The incarnation must be incremented before a node runs on the log.
    ///
    /// # Errors
    /// Same as [`Log::open`].
    pub fn read(disk: D) -> Result<Self, OpenError> {
        let Loaded {
            ident,
            hard,
            snapshot,
            truncated,
            entries,
        } = load::load(&disk)?;
        Ok(Self {
            disk,
            ident,
            hard,
            applied: applied_from_snapshot(&snapshot),
            snapshot,
            truncated,
            entries,
            failed: None,
            ignores_failures: false,
            writes: 0,
            syncs: 0,
        })
    }

    /// Injects a bug for the simulator: failed writes are treated as successful.
    pub(super) fn ignore_failures(&mut self) {
        self.ignores_failures = true;
    }

    /// Returns the position of the last entry.
    #[must_use]
    pub fn end(&self) -> Position {
        self.last()
    }

    /// The log's cluster, node and incarnation.
    #[must_use]
    pub fn ident(&self) -> &Ident {
        &self.ident
    }

    /// The persisted hard state.
    #[must_use]
    pub fn hard_state(&self) -> &HardState {
        &self.hard
    }

    /// Returns the metadata of the last snapshot taken or received. Replay starts after its index, which is 0 on a
    /// joining node that has no snapshot yet.
    #[must_use]
    pub fn snapshot_meta(&self) -> &SnapshotMetadata {
        self.snapshot.get_metadata()
    }

    /// The state machine at [`Log::snapshot_meta`].
    #[must_use]
    pub fn snapshot_data(&self) -> &[u8] {
        &self.snapshot.data
    }

    /// Number of batches written since the log was opened, including the incarnation update.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.writes
    }

    /// Number of [`Log::writes`] that were synced.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.syncs
    }

    /// Sets the applied state from which snapshots for peers are built. Call it after every apply.
    ///
    /// `encode` runs only when a snapshot is requested, so it must capture the current state. An `index` lower than the
    /// previous one is ignored.
    pub(crate) fn set_applied(&mut self, index: u64, conf_state: ConfState, encode: EncodeState) {
        if self.applied.as_ref().is_none_or(|old| old.index <= index) {
            self.applied = Some(Applied {
                index,
                conf_state,
                encode,
            });
        }
    }

    /// Returns a snapshot of the applied state, for a peer or for [`Log::compact`]. Until [`Log::set_applied`] is
    /// called, this is the stored snapshot. `None` on a joining node that has no snapshot yet.
    #[must_use]
    pub(crate) fn applied_snapshot(&self) -> Option<Snapshot> {
        let applied = self.applied.as_ref()?;
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = applied.index;
        metadata.term = self.term_at(applied.index)?;
        metadata.set_conf_state(applied.conf_state.clone());
        snapshot.data = (applied.encode)();
        Some(snapshot)
    }

    /// Returns the total size of the entries after `index`.
    #[must_use]
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let later = self.entries.get(self.offset(index + 1)..);
        later.unwrap_or_default().iter().map(bytes).sum()
    }

    /// Returns how many entries fit in `max_bytes`, counting backward from `index`.
    #[must_use]
    pub fn fitting(&self, index: u64, max_bytes: u64) -> u64 {
        let earlier = self.entries.get(..self.offset(index + 1));
        let mut remaining = max_bytes;
        let fits = earlier
            .unwrap_or_default()
            .iter()
            .rev()
            .take_while(|entry| {
                let rest = remaining.checked_sub(bytes(entry));
                remaining = rest.unwrap_or(0);
                rest.is_some()
            });
        fits.count() as u64
    }

    fn bounds(&self) -> LogBounds {
        LogBounds {
            truncated: self.truncated,
            snapshot: Position::of(&self.snapshot),
            last: self.last(),
            hard: self.hard.clone(),
        }
    }

    fn last(&self) -> Position {
        let last = self.entries.last().map(Position::from_entry);
        last.unwrap_or(self.truncated)
    }

    /// Converts a log index above the truncation point to an offset in `entries`.
    fn offset(&self, index: u64) -> usize {
        usize::try_from(index.saturating_sub(self.truncated.index + 1)).unwrap_or(usize::MAX)
    }

    fn slice(&self, low: u64, high: u64) -> Option<&[Entry]> {
        self.entries.get(self.offset(low)..self.offset(high))
    }

    fn position_at(&self, index: u64) -> Option<Position> {
        let term = self.term_at(index)?;
        Some(Position { index, term })
    }

    /// The term at `index`, if it is between the truncated index and the last index, inclusive.
    fn term_at(&self, index: u64) -> Option<u64> {
        if index <= self.truncated.index {
            return (index == self.truncated.index).then_some(self.truncated.term);
        }
        self.entries.get(self.offset(index)).map(|entry| entry.term)
    }
}

impl<D: Disk> std::fmt::Debug for Log<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log")
            .field("ident", &self.ident)
            .field("shape", &self.bounds())
            .finish_non_exhaustive()
    }
}

/// Returns the approximate memory size of an entry.
fn bytes(entry: &Entry) -> u64 {
    (entry.data.len() + entry.context.len() + size_of::<Entry>()) as u64
}

/// Writes the initial batch of a log.
fn initialize(
    disk: &mut impl Disk,
    ident: &Ident,
    hard: &HardState,
    snapshot: Option<&Snapshot>,
    truncated: Position,
) -> Result<(), OpenError> {
    if !load::is_empty(disk)? {
        return Err(OpenError::Occupied);
    }
    let mut batch = Batch::new();
    rows::put_format(&mut batch);
    rows::put_ident(&mut batch, ident);
    rows::put_message(&mut batch, rows::HARD_KEY, hard);
    rows::put_truncated(&mut batch, truncated);
    if let Some(snapshot) = snapshot {
        rows::put_message(&mut batch, rows::SNAPSHOT_KEY, snapshot);
    }
    Ok(disk.write(&batch, true)?)
}

/// Returns the applied state that a persisted snapshot represents. It is valid until later entries are applied.
fn applied_from_snapshot(snapshot: &Snapshot) -> Option<Applied> {
    let metadata = snapshot.get_metadata();
    let data = snapshot.data.clone();
    (metadata.index > 0).then(|| Applied {
        index: metadata.index,
        conf_state: metadata.get_conf_state().clone(),
        encode: Box::new(move || data.clone()),
    })
}

/// Identifies the owner of a Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ident {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node ID. Every new log has a new one.
    pub node: NodeId,
    /// The number of times that the log has been opened.
    pub incarnation: Incarnation,
}
