//! Reads the embedded origin's rows from a CSV, TSV or JSON Lines file.
//!
//! A file is one table, named like the file without its extension. In JSON Lines a field `"table"` may name another,
//! so that one file can hold several.

mod delimited;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod index;
mod json_lines;
mod table;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::path::Path;

pub(crate) use self::index::{Index, Projection};
pub(crate) use self::table::Table;
use gcache_runtime::file;

/// A larger file is refused before it is read.
const MAX_FILE_BYTES: u64 = 1 << 30;

/// Tables by name.
pub(crate) type Tables = HashMap<String, Table>;

/// A failure to read or parse a file of rows.
#[derive(Debug, thiserror::Error)]
pub enum RowsError {
    /// The file cannot be opened or read.
    #[error("origin rows: {path}: {reason}")]
    File {
        /// The path as configured.
        path: String,
        /// The cause.
        reason: String,
    },
    /// The content is not valid in the format that the extension indicates.
    #[error("origin rows: {path}:{line}: {reason}")]
    Line {
        /// The path as configured.
        path: String,
        /// The line number, counted from 1.
        line: u64,
        /// The parse error.
        reason: String,
    },
}

/// A parser's error, which lacks the path.
#[derive(Debug)]
struct LineError {
    line: u64,
    reason: String,
}

impl LineError {
    fn in_file(self, path: &str) -> RowsError {
        RowsError::Line {
            path: path.to_owned(),
            line: self.line,
            reason: self.reason,
        }
    }
}

/// Reads `path` according to its extension, in any case: `.csv`, `.tsv`, `.jsonl` or `.ndjson`.
///
/// # Errors
/// [`RowsError`], with the line.
pub(crate) fn read(path: &Path) -> Result<Tables, RowsError> {
    let name = path.display().to_string();
    let fail = |reason: &dyn std::fmt::Display| RowsError::File {
        path: name.clone(),
        reason: reason.to_string(),
    };
    let table = path.file_stem().and_then(|stem| stem.to_str());
    let table = table.unwrap_or("rows");
    let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
    let parsed = match extension.to_str() {
        Some(extension @ ("csv" | "tsv")) => {
            let text = read_delimited(path).map_err(|error| fail(&error))?;
            let parsed = delimited::parse(&text, (extension == "tsv").then_some(b'\t'));
            parsed.map(|rows| Tables::from([(table.to_owned(), rows)]))
        }
        Some("jsonl" | "ndjson") => {
            let text = file::read_text(path, MAX_FILE_BYTES).map_err(|error| fail(&error))?;
            json_lines::parse(&text, table)
        }
        _ => {
            return Err(fail(
                &"the file extension must be .tsv, .csv, .jsonl or .ndjson",
            ));
        }
    };
    parsed.map_err(|error| error.in_file(&name))
}

/// Reads a CSV or TSV file. Only UTF-16 is transcoded, because a value column may hold arbitrary bytes.
fn read_delimited(path: &Path) -> std::io::Result<Vec<u8>> {
    let bytes = file::read_bytes(path, MAX_FILE_BYTES)?;
    match bytes.as_slice() {
        // UTF-16, UTF-32 or gzip. The error names the format if it cannot be decoded.
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..] | [0x1f, 0x8b, ..] => {
            file::decode(bytes).map(String::into_bytes)
        }
        _ => Ok(bytes),
    }
}

/// Reads a CSV text as the table `table`.
///
/// # Errors
/// [`RowsError`], with the line.
pub(crate) fn from_csv(table: &str, text: &str) -> Result<Tables, RowsError> {
    let rows = delimited::parse(text.as_bytes(), None);
    let rows = rows.map_err(|error| error.in_file("embedded rows"))?;
    Ok(Tables::from([(table.to_owned(), rows)]))
}
