//! Changes the memory budget at run time.

use std::sync::atomic::Ordering;

use super::Cache;
use gcache_types::hash::SHARDS;

impl Cache {
    /// Returns the memory budget in bytes.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.inner.budget.limit()
    }

    /// Sets the budget for subsequent insertions. Call [`shrink`](Self::shrink) to evict any excess.
    pub fn resize(&self, memory_bytes: u64) {
        self.inner.budget.set_limit(memory_bytes);
        self.inner.demand.resize(memory_bytes);
    }

    /// If the cache is over budget, evicts a batch of entries from the next shard in round-robin order. Returns whether
    /// it is still over budget.
    ///
    /// Holds one shard lock briefly.
    pub fn shrink(&self) -> bool {
        /// Evictions per call, which take less than 0.1 ms.
        const BATCH_ENTRIES: usize = 128;
        let budget = &self.inner.budget;
        if budget.fits(0) {
            return false;
        }
        let index = self
            .inner
            .next_eviction_shard
            .fetch_add(1, Ordering::Relaxed)
            % SHARDS;
        let mut shard = self.inner.shards[index].lock();
        let mut dropped = 0;
        while dropped < BATCH_ENTRIES && !budget.fits(0) && shard.evict(budget) {
            dropped += 1;
        }
        !budget.fits(0)
    }
}
