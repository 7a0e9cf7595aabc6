//! A table packed into one buffer, so that its memory is proportional to its file. Pure.
//!
//! A row is a sequence of cells that ends with a zero byte. A cell is a tag, a length and that many bytes. The tag
//! holds the column and whether the bytes are JSON. A null has no cell.

use bytes::Bytes;
use prost::{decode_length_delimiter, encode_length_delimiter};

/// The maximum number of columns in a file. A column costs memory even if it is empty.
pub(super) const MAX_COLUMNS: usize = 65_536;

const END_OF_ROW: usize = 0;

/// The longest tag and length.
const MAX_CELL_OVERHEAD_BYTES: usize = 8;

/// One table of a file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    pub(crate) columns: Vec<Column>,
    pub(crate) row_count: usize,
    /// Warnings about input that may not have been parsed as intended.
    pub(crate) warnings: Vec<String>,
    cells: Bytes,
}

/// A column of a [`Table`].
#[derive(Clone, Debug)]
pub(crate) struct Column {
    pub(crate) name: String,
    /// The first line where this column is not UTF-8. Only CSV files can have one.
    pub(crate) invalid_line: Option<u64>,
    /// Whether this is a CSV column with only values such as `7.0`, as pandas writes integers beside missing values.
    pub(super) is_whole_decimals: bool,
}

/// A value that is not null.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cell<'a> {
    pub(super) column: usize,
    /// Whether `bytes` is a JSON number, boolean, array or object rather than the content of a string.
    pub(super) is_json: bool,
    pub(super) bytes: &'a [u8],
}

/// The position of a row in its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RowId(u32);

/// The cells of one row.
pub(super) struct Cells<'a>(&'a [u8]);

impl<'a> Iterator for Cells<'a> {
    type Item = Cell<'a>;

    fn next(&mut self) -> Option<Cell<'a>> {
        let tag = decode_length_delimiter(&mut self.0).ok()?;
        if tag == END_OF_ROW {
            return None;
        }
        let length = decode_length_delimiter(&mut self.0).ok()?;
        let (bytes, rest) = self.0.split_at(length);
        self.0 = rest;
        Some(Cell {
            column: (tag - 1) / 2,
            is_json: (tag - 1) % 2 == 1,
            bytes,
        })
    }
}

impl Table {
    /// The rows in the order of the file.
    pub(super) fn rows(&self) -> impl Iterator<Item = RowId> {
        let mut next = 0;
        (0..self.row_count).map(move |_| {
            let row = RowId(next);
            let mut cells = self.cells(row);
            cells.by_ref().for_each(drop);
            next = (self.cells.len() - cells.0.len()) as u32;
            row
        })
    }

    pub(super) fn cells(&self, row: RowId) -> Cells<'_> {
        Cells(&self.cells[row.0 as usize..])
    }

    pub(super) fn cell(&self, row: RowId, column: usize) -> Option<Cell<'_>> {
        self.cells(row).find(|cell| cell.column == column)
    }

    /// The bytes of one of this table's cells, without a copy.
    pub(super) fn share(&self, cell: Cell<'_>) -> Bytes {
        self.cells.slice_ref(cell.bytes)
    }
}

/// Why a table cannot grow.
#[derive(Debug, thiserror::Error)]
pub(super) enum CapacityError {
    #[error("out of memory; use a smaller file, or PostgreSQL")]
    Memory,
    #[error("the file exceeds the limit of {MAX_COLUMNS} columns")]
    Columns,
}

/// Builds a [`Table`] row by row.
#[derive(Default)]
pub(super) struct Builder {
    pub(super) columns: Vec<Column>,
    row_count: usize,
    cells: Vec<u8>,
}

impl Builder {
    /// Returns the new column's position.
    pub(super) fn add_column(&mut self, name: &str) -> usize {
        self.columns.push(Column {
            name: name.to_owned(),
            invalid_line: None,
            is_whole_decimals: false,
        });
        self.columns.len() - 1
    }

    /// Adds a cell to the current row.
    pub(super) fn push(&mut self, cell: Cell<'_>) -> Result<(), CapacityError> {
        self.reserve(MAX_CELL_OVERHEAD_BYTES + cell.bytes.len())?;
        let tag = 1 + cell.column * 2 + usize::from(cell.is_json);
        for number in [tag, cell.bytes.len()] {
            encode_length_delimiter(number, &mut self.cells).map_err(|_| CapacityError::Memory)?;
        }
        self.cells.extend_from_slice(cell.bytes);
        Ok(())
    }

    pub(super) fn end_row(&mut self) -> Result<(), CapacityError> {
        self.reserve(1)?;
        self.cells.push(END_OF_ROW as u8);
        self.row_count += 1;
        Ok(())
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), CapacityError> {
        // A `RowId` has 32 bits.
        u32::try_from(self.cells.len() + bytes).map_err(|_| CapacityError::Memory)?;
        self.cells
            .try_reserve(bytes)
            .map_err(|_| CapacityError::Memory)
    }

    pub(super) fn finish(self) -> Table {
        Table {
            columns: self.columns,
            row_count: self.row_count,
            warnings: Vec::new(),
            cells: self.cells.into_boxed_slice().into(),
        }
    }
}
