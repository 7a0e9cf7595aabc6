//! Active defragmentation, as in Redis 4.0.
//!
//! The allocator releases only empty pages. When value sizes change, a few surviving entries pin many pages, and the
//! process can use 2.7 times the size of its entries. Reallocating every entry packs them densely and frees those
//! pages.

use std::ops::ControlFlow;

use super::Cache;
use super::entries::Cursor;
use super::entry::{Entry, HEADER_BYTES};
use super::invalidate::SweepCursor;
use gcache_types::hash::SHARDS;

/// Bytes copied per acquisition of a shard lock, which takes less than 0.1 ms.
const BATCH_BYTES: usize = 64 << 10;

/// Maximum number of entries examined per acquisition of a shard lock.
const BATCH_ENTRIES: usize = 128;

/// The largest slab allocation in jemalloc with 4 KiB pages. Larger entries are not moved, regardless of the page size.
const MAX_SLAB_BYTES: usize = 14 << 10;

impl Cache {
    /// Reallocates the next batch of entries and appends the old allocations to `retired`. Returns the payload bytes
    /// moved.
    ///
    /// Holds one shard lock briefly.
    pub fn compact(&self, round: &mut SweepCursor, retired: &mut Vec<Entry>) -> u64 {
        let Some(shard) = self.inner.shards.get(round.shard) else {
            return 0;
        };
        let (mut examined, mut bytes) = (0, 0);
        let replacement = |entry: &Entry| {
            if examined == BATCH_ENTRIES || bytes >= BATCH_BYTES {
                return ControlFlow::Break(());
            }
            examined += 1;
            let is_in_slab = HEADER_BYTES + entry.payload_bytes() <= MAX_SLAB_BYTES;
            ControlFlow::Continue(is_in_slab.then(|| {
                bytes += entry.payload_bytes();
                entry.reallocate()
            }))
        };
        let mut shard = shard.lock();
        shard
            .entries
            .replace_each(&mut round.cursor, replacement, retired);
        if round.cursor.is_at_end() {
            round.shard = (round.shard + 1).min(SHARDS);
            round.cursor = Cursor::default();
        }
        bytes as u64
    }
}
