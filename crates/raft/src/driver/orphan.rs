//! Replays the Raft log of a lost cluster, so that a new cluster can be bootstrapped from its final state.
//!
//! Used only by `raft::recovery`, while the nodes are stopped. It writes nothing, not even a new incarnation.

use std::sync::Arc;

use raft::{GetEntriesContext, Storage as _};

use super::{Driver, Settings};
use crate::disk::Disk;
use crate::log::{Ident, Log, OpenError, Position};
use gcache_core::topology::state::State;

/// The Raft log of a lost cluster's node, with all entries applied.
pub struct Orphan<D: Disk> {
    ident: Ident,
    state: Arc<State>,
    end: Position,
    commit: u64,
    /// Holds the disk's lock.
    lock_holder: Option<Driver<D>>,
}

impl<D: Disk> Orphan<D> {
    /// Reads the log on `disk` and applies every entry, even beyond the commit index.
    ///
    /// An entry may have been committed and acknowledged even though this node's commit index is lower. Applying an
    /// entry that never committed is safe, because its outcome was reported as unknown.
    ///
    /// # Errors
    /// The disk is unreadable, empty or corrupt, or was written by a newer version.
    pub fn read(disk: D) -> Result<Self, OpenError> {
        let log = Log::read(disk)?;
        let end = log.end();
        let mut driver = Driver::of(log, Settings::default())?;
        let first = driver.applied() + 1;
        if first <= end.index {
            let context = GetEntriesContext::empty(false);
            let entries = driver
                .raw
                .store()
                .entries(first, end.index + 1, None, context)
                .map_err(|error| OpenError::Corrupt(error.to_string()))?;
            driver
                .apply(entries, &mut |_| {})
                .map_err(|error| OpenError::Corrupt(error.to_string()))?;
        }
        Ok(Self {
            ident: driver.ident().clone(),
            state: Arc::clone(driver.state()),
            end,
            commit: driver.commit(),
            lock_holder: Some(driver),
        })
    }

    /// Closes the disk and releases its lock. The replayed state remains available.
    pub(crate) fn give_disk_back(&mut self) {
        self.lock_holder = None;
    }

    /// The log's cluster, node and incarnation.
    #[must_use]
    pub fn ident(&self) -> &Ident {
        &self.ident
    }

    /// The state after the last entry. It has no members if the node never received its first snapshot.
    #[must_use]
    pub fn state(&self) -> &Arc<State> {
        &self.state
    }

    /// Returns the position of the last entry. Of two logs of one cluster, the one with the greater (term, index)
    /// contains every committed entry of the other.
    #[must_use]
    pub fn end(&self) -> Position {
        self.end
    }

    /// The node's last known commit index.
    #[must_use]
    pub fn commit(&self) -> u64 {
        self.commit
    }
}

impl<D: Disk> std::fmt::Debug for Orphan<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Orphan")
            .field("ident", self.ident())
            .field("end", &self.end)
            .finish_non_exhaustive()
    }
}
