//! A PostgreSQL snapshot, which shows whether a decoded commit is visible yet. Pure.

use std::str::FromStr;

/// The result of `pg_current_snapshot()`, as in `6835:6839:6835,6837`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// No transaction at or above this ID has finished.
    xmax: u64,
    /// The transactions below `xmax` that are in progress, in ascending order.
    running: Vec<u64>,
}

/// The input is not a valid snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a snapshot such as 6835:6839:6835,6837")]
pub struct SnapshotError;

impl Snapshot {
    /// Takes the fields of the binary format.
    #[must_use]
    pub fn new(xmax: u64, mut running: Vec<u64>) -> Self {
        running.sort_unstable();
        Self { xmax, running }
    }

    /// Whether a transaction has finished since `other`, which is of the same server.
    #[must_use]
    pub fn is_after(&self, other: &Self) -> bool {
        (self.xmax, other.running.len()) > (other.xmax, self.running.len())
    }

    /// The IDs that have finished since `earlier`. They include aborts, and subtransactions that may be in progress.
    pub fn finished_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = u32> + 'a {
        let open = earlier.running.iter().copied();
        let xids = open.chain(earlier.xmax..self.xmax);
        xids.filter(|it| *it < self.xmax && self.running.binary_search(it).is_err())
            .map(|it| it as u32)
    }

    /// Whether the committed top-level transaction `xid` is visible to this snapshot and all later ones.
    #[must_use]
    pub fn is_visible(&self, xid: u32) -> bool {
        let xid = self.widen(xid);
        xid < self.xmax && self.running.binary_search(&xid).is_err()
    }

    /// Adds the epoch to a 32-bit ID. PostgreSQL keeps all IDs in use within 2^31 of each other.
    #[must_use]
    pub fn widen(&self, xid: u32) -> u64 {
        let distance = xid.wrapping_sub(self.xmax as u32).cast_signed();
        let widened = self.xmax.checked_add_signed(i64::from(distance));
        widened.unwrap_or(u64::MAX)
    }
}

impl FromStr for Snapshot {
    type Err = SnapshotError;

    fn from_str(text: &str) -> Result<Self, SnapshotError> {
        let number = |text: &str| text.parse::<u64>().map_err(|_| SnapshotError);
        let (xmin, rest) = text.split_once(':').ok_or(SnapshotError)?;
        let (xmax, list) = rest.split_once(':').ok_or(SnapshotError)?;
        let (xmin, xmax) = (number(xmin)?, number(xmax)?);
        let running = list.split_terminator(',').map(number);
        let running = running.collect::<Result<Vec<u64>, _>>()?;
        let is_in_range = running.iter().all(|xid| (xmin..xmax).contains(xid));
        if xmin > xmax || !is_in_range || !running.is_sorted() {
            return Err(SnapshotError);
        }
        Ok(Self { xmax, running })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_transaction_at_xmax_is_invisible_although_it_is_not_listed() {
        let snapshot: Snapshot = "6839:6839:".parse().unwrap();
        assert!(snapshot.is_visible(6838));
        assert!(!snapshot.is_visible(6839));
    }

    #[test]
    fn a_malformed_snapshot_is_rejected() {
        for text in [
            "", "1:2", "2:1:", "1:5:5", "2:5:1", "1:5:3,2", "1:5:,", "a:5:",
        ] {
            assert_eq!(text.parse::<Snapshot>(), Err(SnapshotError), "{text}");
        }
    }

    proptest! {
        #[test]
        fn visibility_is_correct_across_wraparound(
            epoch in 1_u64..1000,
            offset in -50_i64..50,
            distance in prop_oneof![-100_i64..100, -(1_i64 << 31)..1 << 31],
        ) {
            let xmax = (epoch << 32).strict_add_signed(offset);
            let running = xmax - 7;
            let snapshot: Snapshot = format!("{running}:{xmax}:{running}").parse().unwrap();
            let xid = xmax.strict_add_signed(distance);
            prop_assert_eq!(snapshot.widen(xid as u32), xid);
            prop_assert_eq!(snapshot.is_visible(xid as u32), xid < xmax && xid != running);
        }
    }
}
