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
    /// Whether all columns are compared. That ends unless the message has the whole old tuple.
    pub(super) is_compared: bool,
    /// If so, all old values, and the indexes of those that may differ in the new tuple.
    pub(super) previous: Vec<Value>,
    pub(super) changed: Vec<u16>,
}

impl Row {
    pub(super) fn start(&mut self, operation: Operation) {
        (self.operation, self.is_compared) = (operation, false);
        self.text.clear();
        self.previous.clear();
        self.changed.clear();
        for tuple in [&mut self.old, &mut self.new] {
            tuple.column_count = None;
            tuple.values.clear();
        }
    }

    /// Whether an update is known to have kept a value.
    pub(super) fn is_kept(&self, old: &Value, new: &Value) -> bool {
        match (old, new) {
            (_, Value::Unchanged) | (Value::Null, Value::Null) => true,
            (Value::Text(old), Value::Text(new)) => {
                self.text[old.clone()] == self.text[new.clone()]
            }
            _ => false,
        }
    }

    /// Takes the value of the next column of a compared row.
    pub(super) fn compare(&mut self, column: u16, value: &Value) {
        if self.new.column_count.is_none() {
            self.previous.push(value.clone());
        } else if !(self.previous.get(usize::from(column)))
            .is_some_and(|it| self.is_kept(it, value))
        {
            self.changed.push(column);
        }
    }
}
