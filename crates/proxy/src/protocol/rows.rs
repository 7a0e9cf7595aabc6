//! Compares the rows of two replies. Pure.

use super::wire;

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Equal,
    /// The same rows in another order, which an incomplete `ORDER BY` allows.
    Reordered,
    /// A commit between the two reads explains the difference.
    Raced,
    Mismatch,
}

impl Verdict {
    /// The values of the metric's label, in the order of the variants.
    pub(crate) const NAMES: [&str; 4] = ["equal", "reordered", "raced", "mismatch"];
}

/// Takes `DataRow` messages. `None` if they differ.
pub(crate) fn compare_rows(cached: &[u8], actual: &[u8]) -> Option<Verdict> {
    fn sorted(rows: &[u8]) -> Vec<&[u8]> {
        let mut rows: Vec<_> = wire::messages(rows).map(|it| it.body).collect();
        rows.sort_unstable();
        rows
    }
    if cached == actual {
        return Some(Verdict::Equal);
    }
    let is_same = cached.len() == actual.len() && sorted(cached) == sorted(actual);
    is_same.then_some(Verdict::Reordered)
}

/// The `DataRow` messages of a reply.
pub(crate) fn rows_of(reply: &[u8]) -> Vec<u8> {
    let mut rows = Vec::with_capacity(reply.len());
    for row in wire::messages(reply).filter(|it| it.kind == b'D') {
        wire::write(&mut rows, row.kind, &[row.body]);
    }
    rows
}
