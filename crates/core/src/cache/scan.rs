//! Samples and scans entries for background tasks, without recording accesses.

use super::Cache;
use super::accounts::RemovalCause;
use super::entries::Cursor;
use super::entry::Entry;
use gcache_types::hash::{KeyHash, SHARDS};

/// Maximum entries examined per acquisition of a shard lock.
const CHUNK: usize = 128;

/// Maximum entries examined for one sample.
const MAX_EXAMINED_PER_SAMPLE: usize = 4_096;

/// The position of a scan over all shards.
#[derive(Clone, Copy, Debug)]
pub struct Scan {
    first_shard: usize,
    finished_shards: usize,
    cursor: Cursor,
}

impl Scan {
    /// A scan that starts at a random shard, so that partial scans cover different entries.
    pub fn new(random: usize) -> Self {
        Self {
            first_shard: random % SHARDS,
            finished_shards: 0,
            cursor: Cursor::default(),
        }
    }

    /// Whether every shard has been visited.
    pub fn is_finished(&self) -> bool {
        self.finished_shards == SHARDS
    }
}

impl Cache {
    /// Returns the next batch of entries that match `filter`, which is often empty. Holds one shard lock briefly.
    pub fn scan(&self, scan: &mut Scan, filter: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        if scan.is_finished() {
            return Vec::new();
        }
        let shard = self.inner.shards[(scan.first_shard + scan.finished_shards) % SHARDS].lock();
        let entries = shard.entries.scan(&mut scan.cursor, CHUNK);
        let found = entries.filter(|entry| filter(entry)).cloned().collect();
        if scan.cursor.is_at_end() {
            scan.finished_shards += 1;
            scan.cursor = Cursor::default();
        }
        found
    }

    /// Removes a scanned entry, unless it has been replaced. As with an eviction, copies and flights are unaffected.
    pub fn discard(&self, entry: &Entry) {
        let hash = KeyHash::of(entry.group(), entry.key());
        let (key, mut shard) = ((entry.group(), entry.key(), hash), self.shard(hash));
        if shard.peek(key).is_some_and(|it| it.is_same(entry)) {
            shard.remove(key, RemovalCause::Invalidated, &self.inner.budget);
        }
    }

    /// Returns a random entry that matches `filter`. May return `None` if matches are rare.
    pub fn sample(&self, random: usize, filter: impl Fn(&Entry) -> bool) -> Option<Entry> {
        let (before, after) = self.inner.shards.split_at(random % SHARDS);
        let mut examined = 0;
        for shard in after.iter().chain(before) {
            let shard = shard.lock();
            let window = shard.entries.window(random / SHARDS, CHUNK);
            let found = window
                .inspect(|_| examined += 1)
                .find(|entry| filter(entry));
            if found.is_some() || examined >= MAX_EXAMINED_PER_SAMPLE {
                return found.cloned();
            }
        }
        None
    }
}
