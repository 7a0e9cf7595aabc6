//! The captured columns of one changed row. Pure.

use std::ops::Range;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Operation {
    #[default]
    Insert,
    Update,
    Delete,
}

/// The value of a captured column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    Null,
    /// A TOASTed value that an update did not change. The stream omits it.
    Unchanged,
    /// The type's text output, as a range of [`Row::text`].
    Text(Range<usize>),
    /// The output is too long to capture.
    TooLong,
}

/// The old or the new version of a row.
#[derive(Debug, Default)]
pub(super) struct Tuple {
    /// The total number of columns; `None` if the message does not contain this tuple.
    pub(super) column_count: Option<u16>,
    /// The captured columns, in the table's order.
    pub(super) values: Vec<Value>,
}

/// A changed row. Its buffers are reused for the next row.
#[derive(Debug, Default)]
pub(super) struct Row {
    pub(super) operation: Operation,
    /// Present in an update only if the replica identity changed, is TOASTed or is `FULL`.
    pub(super) old: Tuple,
    pub(super) new: Tuple,
    pub(super) text: Vec<u8>,
}

impl Row {
    pub(super) fn start(&mut self, operation: Operation) {
        self.operation = operation;
        self.text.clear();
        for tuple in [&mut self.old, &mut self.new] {
            tuple.column_count = None;
            tuple.values.clear();
        }
    }
}
