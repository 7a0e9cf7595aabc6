//! Memory for rows that are being read.
//!
//! A statement says how long the rows may be that it returns; of longer ones PostgreSQL sends only their length. So it
//! is known what a statement may take before it is sent, and one with long rows waits for room. The many with small
//! ones wait for none: the number of connections bounds them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Rows up to this many bytes are read without asking for room. A group begins with it.
pub(in crate::origin::postgres) const SMALL_ROW: u64 = 64 << 10;

/// How many times a row may be in memory while it is read: in the buffer of its connection, which may be twice its
/// length, among what that has read ahead, and as the values that are handed on.
const COPIES: u64 = 8;

/// What room is counted in.
const UNIT: u64 = 4 << 10;

/// The room of one origin.
pub(in crate::origin::postgres) struct Room {
    all: Arc<Semaphore>,
    units: u32,
}

impl Room {
    /// Room for so many bytes.
    pub(in crate::origin::postgres) fn new(bytes: u64) -> Self {
        let units = u32::try_from(bytes / UNIT).unwrap_or(u32::MAX).max(1);
        Self {
            all: Arc::new(Semaphore::new(units as usize)),
            units,
        }
    }

    /// Waits for the room that one statement with rows of this length takes; a group has `share`, half of all at
    /// most, so that others find some. Cancel-safe.
    pub(in crate::origin::postgres) async fn take(&self, row_bytes: u64, share: &Share) -> Taken {
        if row_bytes <= SMALL_ROW {
            return Taken(None);
        }
        let units = (row_bytes * COPIES).div_ceil(UNIT);
        let half = (self.units / 2).max(1);
        // One that needs more than there is waits until it is alone.
        let units = u32::try_from(units).unwrap_or(u32::MAX).min(self.units);
        let free = share
            .free
            .get_or_init(|| Arc::new(Semaphore::new(half as usize)));
        let own = Arc::clone(free).acquire_many_owned(units.min(half)).await;
        let of_all = Arc::clone(&self.all).acquire_many_owned(units).await;
        // Never closed, so that both are there.
        Taken(own.ok().zip(of_all.ok()))
    }
}

/// The room that a statement takes until this is dropped.
pub(in crate::origin::postgres) struct Taken(
    #[expect(dead_code, reason = "it is held, and nothing is asked of it")]
    Option<(OwnedSemaphorePermit, OwnedSemaphorePermit)>,
);

/// The part of a group, and how long its rows are expected to be.
#[derive(Default)]
pub(in crate::origin::postgres) struct Share {
    free: std::sync::OnceLock<Arc<Semaphore>>,
    /// Bytes; 0 until the first long row.
    expected: AtomicU64,
}

/// What a statement has shown of the lengths of rows.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::origin::postgres) struct Lengths {
    /// Rows that were read, and the longest of them.
    pub(in crate::origin::postgres) read: (usize, u64),
    /// Rows that were too long for the statement, and the longest of them.
    pub(in crate::origin::postgres) too_long: (usize, u64),
}

impl Share {
    /// Returns how long the rows may be that the next statement reads.
    pub(in crate::origin::postgres) fn expected(&self) -> u64 {
        self.expected.load(Ordering::Relaxed).max(SMALL_ROW)
    }

    /// Learns from a statement. Where at least half of the rows were too long, the next one has room for them; where
    /// all are far shorter, it has less. A long row now and then is read by a statement of its own.
    pub(in crate::origin::postgres) fn learn(&self, lengths: Lengths) {
        let expected = self.expected();
        let ((read, longest_read), (too_long, longest)) = (lengths.read, lengths.too_long);
        let next = if too_long > 0 && too_long >= read {
            longest
        } else if read > 0 && longest_read <= expected / 4 {
            expected / 2
        } else {
            expected
        };
        self.expected.store(next, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn small_rows_never_wait_and_a_group_of_long_ones_leaves_room_for_others() {
        let room = Room::new(64 * MIB);
        let [long, other] = [Share::default(), Share::default()];
        let take = |share, bytes| room.take(bytes, share).now_or_never();
        let first = take(&long, 4 * MIB);
        assert!(first.is_some() && take(&long, MIB).is_none());
        let second = take(&other, 4 * MIB);
        assert!(second.is_some());
        let third = Share::default();
        assert!(take(&third, MIB).is_none() && take(&third, SMALL_ROW).is_some());
        drop(first);
        assert!(take(&third, MIB).is_some());
        assert!(take(&third, 1 << 40).is_none());
        drop(second);
        assert!(take(&third, 1 << 40).is_some(), "alone, any row is read");
    }

    #[test]
    fn the_next_statement_has_room_for_what_most_rows_are() {
        let share = Share::default();
        let learn = |read, too_long| {
            share.learn(Lengths { read, too_long });
            share.expected()
        };
        assert_eq!(learn((0, 0), (7, MIB)), MIB);
        assert_eq!(learn((7, MIB), (0, 0)), MIB);
        assert_eq!(learn((7, MIB), (1, 9 * MIB)), MIB, "one of many");
        assert_eq!(learn((7, 100), (0, 0)), MIB / 2);
        for _ in 0..9 {
            learn((7, 100), (0, 0));
        }
        assert_eq!(share.expected(), SMALL_ROW);
    }
}
