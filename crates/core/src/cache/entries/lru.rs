//! An LRU list, used for the admission window and for groups with LRU eviction.
//!
//! It wraps hashlru, which takes about 70 bytes per entry, so the window is kept small.

/// Tags, most recently used first. Uses only hashlru's `new`, `resize`, `insert`, `get`, `pop`, `lru`, `clear`, `len`
/// and `capacity`.
pub(super) struct LruList(hashlru::Cache<u32, ()>);

impl LruList {
    pub(super) fn new() -> Self {
        Self(hashlru::Cache::new(0))
    }

    /// Inserts a tag as the most recently used. Returns false if another entry already has the tag.
    pub(super) fn add(&mut self, tag: u32) -> bool {
        // Grow first, because hashlru evicts at capacity.
        if self.0.len() >= self.0.capacity() {
            self.0.resize((2 * self.0.capacity()).max(4));
        }
        self.0.insert(tag, ()).is_none()
    }

    #[inline]
    pub(super) fn touch(&mut self, tag: u32) {
        // Skip hashing for a single-entry list, such as a small shard's window.
        if self.0.len() > 1 {
            self.0.get(&tag);
        }
    }

    pub(super) fn remove(&mut self, tag: u32) {
        self.0.pop(&tag);
        // Shrink a mostly empty table.
        if self.0.capacity() > 4 && self.0.len() < self.0.capacity() / 4 {
            self.0.resize(self.0.capacity() / 2);
        }
    }

    pub(super) fn oldest(&self) -> Option<u32> {
        self.0.lru().copied()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// 32 bytes per node, plus 17 per table bucket, with up to 16/7 buckets per entry.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        32 * (self.0.len() + 2) + 17 * (self.0.capacity() * 8 / 7).next_power_of_two()
    }
}

/// hashlru does not implement `Drop` and would leak the nodes. Its two sentinels (48 bytes) leak regardless.
impl Drop for LruList {
    fn drop(&mut self) {
        self.0.clear();
    }
}
