//! The structure that the Markdown and HTML reports share. Pure.

/// A titled table.
#[derive(Clone, Debug)]
pub(super) struct Section {
    pub(super) title: &'static str,
    /// Definitions and limits that a reader needs for the table. May be empty.
    pub(super) note: String,
    pub(super) headers: Vec<&'static str>,
    /// Each row has one cell per header.
    pub(super) rows: Vec<Vec<String>>,
}

impl Section {
    /// Removes the columns that have no value in any row.
    pub(super) fn without_empty_columns(mut self) -> Self {
        for column in (0..self.headers.len()).rev() {
            if self.rows.iter().all(|row| row[column] == super::text::NONE) {
                self.headers.remove(column);
                for row in &mut self.rows {
                    row.remove(column);
                }
            }
        }
        self
    }
}
