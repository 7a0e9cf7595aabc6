//! A segment whose entries go in the order of their last use: what is new, and the groups that ask for it.
//!
//! The order is hashlru's. It takes about 70 bytes per entry, so the window of what is new is small.

/// Tags, the last used first. Of hashlru only `new`, `resize`, `insert`, `get`, `pop`, `lru`, `clear`, `len`
/// and `capacity` are used.
pub(super) struct Order(hashlru::Cache<u32, ()>);

impl Order {
    pub(super) fn new() -> Self {
        Self(hashlru::Cache::new(0))
    }

    /// Makes a tag the one that was used last; false if it is there already, for another entry.
    pub(super) fn add(&mut self, tag: u32) -> bool {
        // At its capacity hashlru would drop something itself.
        if self.0.len() >= self.0.capacity() {
            self.0.resize((2 * self.0.capacity()).max(4));
        }
        self.0.insert(tag, ()).is_none()
    }

    pub(super) fn used(&mut self, tag: u32) {
        // A small shard's window has one entry, and the lookup would hash the tag for nothing.
        if self.0.len() > 1 {
            self.0.get(&tag);
        }
    }

    pub(super) fn remove(&mut self, tag: u32) {
        self.0.pop(&tag);
        // A table that has grown is given back when most are gone.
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

    /// Nodes of 32 bytes, and a table that has 17 for a place and up to 16/7 places for an entry.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        32 * (self.0.len() + 2) + 17 * (self.0.capacity() * 8 / 7).next_power_of_two()
    }
}

/// hashlru has none of its own and would leak the nodes. (Its two sentinels, 48 bytes, stay behind whatever one does.)
impl Drop for Order {
    fn drop(&mut self) {
        self.0.clear();
    }
}
