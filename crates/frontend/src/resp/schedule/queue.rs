//! The compact form of plain reads in flight: a few numbers for each key, and one buffer for all their bytes.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use tokio::time::Instant;

use crate::request::Outcome;
use crate::resp::command::Verb;
use crate::resp::output::Version;
use gcache_core::topology::model::group::CacheGroup;

/// The dead bytes that the buffer may accumulate in addition to its live bytes, and the capacity that an empty buffer
/// keeps.
const SLACK_BYTES: usize = 16 << 10;

/// The maximum number of distinct groups in one queue.
const GROUPS_MAX: usize = 16;

/// A `GET` or `MGET`.
#[derive(Clone, Copy)]
pub(super) struct Command<'a> {
    pub(super) verb: Verb,
    pub(super) version: Version,
    pub(super) keys: usize,
    /// The number of pending keys.
    pub(super) pending: usize,
    /// The total size of the values received for the command.
    pub(super) value_bytes: usize,
    pub(super) at: Instant,
    pub(super) token: Option<&'a str>,
}

/// One key of a command.
#[derive(Clone)]
pub(super) struct Key {
    /// The sequence number of its command.
    pub(super) command: u64,
    /// An index for [`Queue::group`].
    pub(super) group: u8,
    pub(super) state: State,
    /// A range of the queue's buffer, which holds the key while it is pending and then its value.
    pub(super) bytes: Range<usize>,
}

#[derive(Clone, Copy)]
pub(super) enum State {
    Pending { expected_bytes: usize },
    Row(Outcome),
    Absent(Outcome),
}

#[derive(Default)]
pub(super) struct Queue<'a> {
    pub(super) commands: VecDeque<Command<'a>>,
    pub(super) keys: VecDeque<Key>,
    /// The positions in `keys` that have not been started.
    pub(super) unsent: Vec<usize>,
    pub(super) bytes: Vec<u8>,
    /// A lower bound of the live bytes: the size at the last compaction, minus the bytes of keys removed since.
    live_bytes: usize,
    groups: Vec<Arc<CacheGroup>>,
}

impl Queue<'_> {
    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub(super) fn group(&self, index: u8) -> &Arc<CacheGroup> {
        &self.groups[usize::from(index)]
    }

    /// Returns the index of a group, unless there are too many groups. The index is valid until the next
    /// [`reclaim`](Self::reclaim).
    pub(super) fn add_group(&mut self, group: &Arc<CacheGroup>) -> Option<u8> {
        let mut existing = self.groups.iter();
        let index = existing.position(|existing| Arc::ptr_eq(existing, group));
        let index = index.unwrap_or(self.groups.len());
        if index == self.groups.len() && index < GROUPS_MAX {
            self.groups.push(Arc::clone(group));
        }
        (index < GROUPS_MAX).then_some(index as u8)
    }

    /// Copies `bytes` into the buffer.
    #[inline]
    pub(super) fn store(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        start..self.bytes.len()
    }

    /// Removes the first key, which must exist. Its bytes stay valid until the next [`reclaim`](Self::reclaim).
    #[inline]
    pub(super) fn pop_key(&mut self) -> Key {
        let key = self.keys.pop_front().expect("a command has its keys");
        self.live_bytes = self.live_bytes.saturating_sub(key.bytes.len());
        key
    }

    /// Reclaims the memory of removed keys. An empty queue keeps capacity for `retained` keys.
    pub(super) fn reclaim(&mut self, retained: usize) {
        if self.is_empty() {
            self.groups.clear();
            self.bytes.clear();
            self.bytes.shrink_to(SLACK_BYTES);
            self.commands.shrink_to(retained);
            self.keys.shrink_to(retained);
            self.unsent.shrink_to(retained);
            self.live_bytes = 0;
        } else if self.bytes.len() > 2 * self.live_bytes + SLACK_BYTES {
            self.compact();
        }
    }

    fn compact(&mut self) {
        let live = self.keys.iter().map(|key| key.bytes.len()).sum();
        let old = std::mem::replace(&mut self.bytes, Vec::with_capacity(live));
        for key in &mut self.keys {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(&old[key.bytes.clone()]);
            key.bytes = start..self.bytes.len();
        }
        self.live_bytes = live;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_never_empties_keeps_its_values_in_a_bounded_buffer() {
        let mut queue = Queue::default();
        queue.commands.push_back(Command {
            verb: Verb::Get,
            version: Version::Resp2,
            keys: 0,
            pending: 0,
            value_bytes: 0,
            at: Instant::now(),
            token: None,
        });
        for command in 0..10_000_u64 {
            let bytes = queue.store(&[command as u8; 100]);
            queue.keys.push_back(Key {
                command,
                group: 0,
                state: State::Row(Outcome::Hit),
                bytes,
            });
            // A slow key blocks the first 1,000.
            while command >= 1_000 && queue.keys.len() > 32 {
                let oldest = queue.pop_key();
                assert_eq!(queue.bytes[oldest.bytes], [oldest.command as u8; 100]);
            }
            queue.reclaim(0);
            assert!(queue.bytes.len() <= 2 * 100 * queue.keys.len() + SLACK_BYTES);
        }
    }
}
