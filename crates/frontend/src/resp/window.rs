//! Limits the keys and bytes that one connection has in flight. Pure.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;

use gcache_types::ids::GroupId;
use gcache_types::overload::permits::NumberHasher;

/// The maximum number of keys in flight, and of commands waiting to reply.
pub(super) const IN_FLIGHT_MAX: usize = 1_024;

/// The maximum number of keys admitted in one burst, which a result or a pause ends. Limits the bytes queued on a
/// node's stream, ahead of other clients' replies, before the first large value corrects the size estimate.
const BURST_MAX: usize = 256;

/// The range of the backlog limit, at which a connection stops reading.
pub(super) const BACKLOG_MIN_BYTES: usize = 64 << 10;
const BACKLOG_MAX_BYTES: usize = 16 << 20;

/// A connection may use 1/N of the unused `frontend.max_unread` budget, which leaves memory for other connections.
const FREE_DIVISOR: u64 = 4;

/// The initial estimate of a group's value size.
const UNKNOWN_VALUE_BYTES: usize = 128 << 10;

/// Exponential decay of the value size estimate: a smaller sample has weight 1/N.
const DECAY_DIVISOR: usize = 8;

/// The backlog limit of a connection, given the bytes of `frontend.max_unread` not used by other clients.
pub(super) fn backlog_limit(free_bytes: u64) -> usize {
    let share = usize::try_from(free_bytes / FREE_DIVISOR).unwrap_or(usize::MAX);
    share.clamp(BACKLOG_MIN_BYTES, BACKLOG_MAX_BYTES)
}

/// A connection's in-flight keys, of both reads and invalidations.
#[derive(Debug, Default)]
pub(super) struct Window {
    keys: usize,
    /// The number of keys admitted in the current burst.
    burst: usize,
    expected_bytes: usize,
}

impl Window {
    pub(super) fn is_empty(&self) -> bool {
        self.keys == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.keys >= IN_FLIGHT_MAX || self.is_burst_complete()
    }

    pub(super) fn is_burst_complete(&self) -> bool {
        self.burst >= BURST_MAX
    }

    /// Allows another burst without waiting for a result.
    pub(super) fn end_burst(&mut self) {
        self.burst = 0;
    }

    /// The estimated total size of the in-flight values.
    pub(super) fn expected_bytes(&self) -> usize {
        self.expected_bytes
    }

    /// Whether the window has capacity for `keys` more keys.
    pub(super) fn has_capacity(&self, keys: usize) -> bool {
        self.keys + keys <= IN_FLIGHT_MAX && self.burst + keys <= BURST_MAX
    }

    pub(super) fn enter(&mut self, expected_bytes: usize) {
        self.enter_many(1, expected_bytes);
    }

    /// Adds `keys` whose values have an expected total of `expected_bytes`.
    pub(super) fn enter_many(&mut self, keys: usize, expected_bytes: usize) {
        self.keys += keys;
        self.burst += keys;
        self.expected_bytes += expected_bytes;
    }

    pub(super) fn leave(&mut self, expected_bytes: usize) {
        self.keys -= 1;
        self.burst = 0;
        self.expected_bytes -= expected_bytes;
    }
}

/// The sizes of the values that a connection has read, by group.
#[derive(Debug, Default)]
pub(super) struct Sizes {
    /// The estimate that changed last. It supersedes the group's entry in `others`.
    latest: Option<(GroupId, usize)>,
    others: HashMap<u64, usize, BuildHasherDefault<NumberHasher>>,
}

impl Sizes {
    /// Returns the expected size of the group's next value.
    #[inline]
    pub(super) fn expected(&self, group: GroupId) -> usize {
        match self.latest {
            Some((latest, estimate)) if latest == group => estimate,
            _ => *self
                .others
                .get(&group.0.into())
                .unwrap_or(&UNKNOWN_VALUE_BYTES),
        }
    }

    /// Records a response size. The estimate rises immediately and decays slowly, including from its initial value.
    #[inline]
    pub(super) fn observe(&mut self, group: GroupId, bytes: usize) {
        let estimate = self.expected(group);
        let estimate = bytes.max(estimate - estimate.saturating_sub(bytes) / DECAY_DIVISOR);
        if let Some((other, estimate)) = self.latest.replace((group, estimate))
            && other != group
        {
            self.others.insert(other.0.into(), estimate);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_that_never_read_leave_part_of_the_budget() {
        let mut free = 128 << 20;
        assert_eq!(backlog_limit(free), BACKLOG_MAX_BYTES);
        for _ in 0..20 {
            free -= backlog_limit(free) as u64;
        }
        assert!(free > BACKLOG_MIN_BYTES as u64);
        assert_eq!(backlog_limit(0), BACKLOG_MIN_BYTES);
    }

    #[test]
    fn the_window_opens_in_bursts() {
        let (mut window, mut sizes) = (Window::default(), Vec::new());
        for _ in 0..6 {
            while !window.is_full() {
                window.enter(0);
            }
            sizes.push(window.keys);
            window.leave(0);
        }
        assert_eq!(sizes, [256, 511, 766, 1_021, 1_024, 1_024]);
    }

    #[test]
    fn one_small_value_does_not_hide_large_ones() {
        let (mut sizes, group) = (Sizes::default(), GroupId(1));
        assert_eq!(sizes.expected(group), UNKNOWN_VALUE_BYTES);
        for (bytes, expected) in [(0, 112 << 10), (800_000, 800_000), (0, 700_000)] {
            sizes.observe(group, bytes);
            assert_eq!(sizes.expected(group), expected);
        }
    }
}
