//! The memory budget for rows that are being read.
//!
//! Each statement has a row size limit, above which PostgreSQL returns only the length. Its memory use is therefore
//! known in advance, and a statement with large rows waits for a reservation. Statements with small rows need none,
//! because the connection limit bounds their total.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Rows up to this size need no reservation. It is also each group's initial row size limit.
pub(super) const SMALL_ROW: u64 = 64 << 10;

/// The peak memory use per row, as a multiple of its size: the connection's buffer (up to twice the row), the driver's
/// read-ahead, and the delivered values.
const COPIES: u64 = 8;

/// Bytes per semaphore permit.
const UNIT: u64 = 4 << 10;

/// The row memory budget of one origin.
pub(crate) struct RowBudget {
    semaphore: Arc<Semaphore>,
    units: u32,
}

impl RowBudget {
    pub(crate) fn new(bytes: u64) -> Self {
        let units = u32::try_from(bytes / UNIT).unwrap_or(u32::MAX).max(1);
        Self {
            semaphore: Arc::new(Semaphore::new(units as usize)),
            units,
        }
    }

    /// Reserves memory for a statement group's result of up to `bytes`, and for its copy in an entry. Cancel-safe.
    pub(super) async fn take_for_result(&self, bytes: u64, share: &GroupBudget) -> MemoryPermit {
        self.take(2 * bytes / COPIES, share).await
    }

    /// Reserves memory for one statement with rows of up to `row_bytes`. `share` limits a group to half of the budget,
    /// so that it cannot starve other groups. Cancel-safe.
    pub(crate) async fn take(&self, row_bytes: u64, share: &GroupBudget) -> MemoryPermit {
        if row_bytes <= SMALL_ROW {
            return MemoryPermit(None);
        }
        let units = (row_bytes * COPIES).div_ceil(UNIT);
        let half = (self.units / 2).max(1);
        // A statement that exceeds the whole budget runs alone.
        let units = u32::try_from(units).unwrap_or(u32::MAX).min(self.units);
        let free = share
            .free
            .get_or_init(|| Arc::new(Semaphore::new(half as usize)));
        let group_permit = Arc::clone(free).acquire_many_owned(units.min(half)).await;
        let total_permit = Arc::clone(&self.semaphore).acquire_many_owned(units).await;
        // The semaphores are never closed, so both acquisitions succeed.
        MemoryPermit(group_permit.ok().zip(total_permit.ok()))
    }
}

/// A memory reservation, released when dropped.
pub(crate) struct MemoryPermit(
    #[expect(dead_code, reason = "the permits are held until drop")]
    Option<(OwnedSemaphorePermit, OwnedSemaphorePermit)>,
);

/// A group's share of the budget, and its expected row size.
#[derive(Default)]
pub(crate) struct GroupBudget {
    free: std::sync::OnceLock<Arc<Semaphore>>,
    /// The expected row size in bytes; 0 until the first large row.
    expected: AtomicU64,
}

/// The row size statistics of one statement.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lengths {
    /// The count and maximum size of the rows that were read.
    pub read: (usize, u64),
    /// The count and maximum size of the rows that exceeded the statement's limit.
    pub too_long: (usize, u64),
}

impl GroupBudget {
    /// The row size limit for the next statement.
    pub(crate) fn expected(&self) -> u64 {
        self.expected.load(Ordering::Relaxed).max(SMALL_ROW)
    }

    /// Adapts the limit: raises it if at least half of the rows exceeded it, and halves it if all rows were much
    /// smaller. An occasional large row is read by a separate statement.
    pub(super) fn adapt(&self, lengths: Lengths) {
        let expected = self.expected();
        let ((read, max_read), (too_long, max_too_long)) = (lengths.read, lengths.too_long);
        let next = if too_long > 0 && too_long >= read {
            max_too_long
        } else if read > 0 && max_read <= expected / 4 {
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
    fn small_rows_never_wait_and_a_group_with_large_rows_leaves_budget_for_others() {
        let row_budget = RowBudget::new(64 * MIB);
        let [long, other] = [GroupBudget::default(), GroupBudget::default()];
        let take = |share, bytes| row_budget.take(bytes, share).now_or_never();
        let first = take(&long, 4 * MIB);
        assert!(first.is_some() && take(&long, MIB).is_none());
        let second = take(&other, 4 * MIB);
        assert!(second.is_some());
        let third = GroupBudget::default();
        assert!(take(&third, MIB).is_none() && take(&third, SMALL_ROW).is_some());
        drop(first);
        assert!(take(&third, MIB).is_some());
        assert!(take(&third, 1 << 40).is_none());
        drop(second);
        assert!(
            take(&third, 1 << 40).is_some(),
            "an oversize statement runs alone"
        );
    }

    #[test]
    fn the_next_statement_reserves_the_typical_row_size() {
        let share = GroupBudget::default();
        let adapt = |read, too_long| {
            share.adapt(Lengths { read, too_long });
            share.expected()
        };
        assert_eq!(adapt((0, 0), (7, MIB)), MIB);
        assert_eq!(adapt((7, MIB), (0, 0)), MIB);
        assert_eq!(adapt((7, MIB), (1, 9 * MIB)), MIB, "an outlier is ignored");
        assert_eq!(adapt((7, 100), (0, 0)), MIB / 2);
        for _ in 0..9 {
            adapt((7, 100), (0, 0));
        }
        assert_eq!(share.expected(), SMALL_ROW);
    }
}
