//! The raft-rs `Storage` implementation.
//!
//! raft-rs panics on storage errors other than the four that it handles. All reads are from memory, so no others occur.

use prost_for_raft::Message;
use raft::eraftpb::{ConfState, Entry, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};

use crate::disk::Disk;

use super::Log;

impl<D: Disk> Storage for Log<D> {
    /// Returns the snapshot's configuration. Later committed changes are replayed.
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(
            self.hard.clone(),
            self.snapshot.get_metadata().get_conf_state().clone(),
        ))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.truncated.index {
            return Err(Error::Store(StorageError::Compacted));
        }
        let Some(found) = self.slice(low, high) else {
            return Err(Error::Store(StorageError::Unavailable));
        };
        let max_bytes = max_size.into().unwrap_or(u64::MAX);
        let mut size: u64 = 0;
        let count = found
            .iter()
            .take_while(|entry| {
                size = size.saturating_add(entry.encoded_len() as u64);
                size <= max_bytes
            })
            .count();
        // Return at least one entry, or an oversized entry would stall replication permanently.
        Ok(found[..count.max(1).min(found.len())].to_vec())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.truncated.index {
            return Err(Error::Store(StorageError::Compacted));
        }
        self.term_at(index)
            .ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.truncated.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last().index)
    }

    /// Returns a snapshot at the applied index, if that is at least `request_index` and its configuration includes
    /// `to`. The recipient would otherwise ignore it, and the leader would resend it indefinitely.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        match self.applied_snapshot() {
            Some(snapshot)
                if snapshot.get_metadata().index >= request_index
                    && includes(snapshot.get_metadata().get_conf_state(), to) =>
            {
                Ok(snapshot)
            }
            _ => Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable)),
        }
    }
}

/// Whether `node` would restore a snapshot with this configuration. Like raft-rs, this omits `learners_next`, which is
/// a subset of `voters_outgoing`.
fn includes(conf: &ConfState, node: u64) -> bool {
    let mut all = [&conf.voters, &conf.learners, &conf.voters_outgoing]
        .into_iter()
        .flatten();
    all.any(|id| *id == node)
}
