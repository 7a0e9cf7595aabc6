//! Command output: text tables and JSON.
//!
//! All functions except [`write_raw`] escape control characters, so callers pass unescaped text.

use std::io::Write;

use serde_json::Value;

use super::failure::Failure;
use gcache_runtime::telemetry::complain;
use gcache_types::escape;

/// Writes text to stdout, followed by a line feed if `newline` is set. Of the control characters, only line feeds
/// and tabs are not escaped; pass values through [`plain`] to keep them on one line.
pub(super) fn write(result: &[u8], newline: bool) -> Result<(), Failure> {
    let mut text = escape::text(&String::from_utf8_lossy(result));
    if newline {
        text.push('\n');
    }
    write_raw(text.as_bytes())
}

/// Writes bytes to stdout unchanged, for output that another program reads.
pub(super) fn write_raw(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    let written = out.write_all(bytes);
    match written.and_then(|()| out.flush()) {
        // A closed pipe, as with `head`, is not an error.
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        other => {
            other.map_err(|error| Failure::Failed(format!("failed to write to stdout: {error}")))
        }
    }
}

/// Prints a warning to stderr, as one line.
pub(super) fn warn(warning: &str) {
    complain(&format!("gcache: warning: {}", escape::line(warning)));
}

/// Prints indented JSON and a newline.
pub(super) fn print_json(value: &Value) -> Result<(), Failure> {
    write_raw(escape::serialized(&format!("{value:#}\n")).as_bytes())
}

/// Formats a timestamp as RFC 3339. Returns `None` if it is zero or out of range.
pub(super) fn format_timestamp(unix_ms: u64) -> Option<String> {
    let seconds = i64::try_from(unix_ms / 1000)
        .ok()
        .filter(|seconds| *seconds > 0)?;
    let datetime = time::OffsetDateTime::from_unix_timestamp(seconds).ok()?;
    let (hour, minute, second) = datetime.to_hms();
    Some(format!(
        "{}T{hour:02}:{minute:02}:{second:02}Z",
        datetime.date()
    ))
}

/// Formats rows as an aligned table with a header.
pub(super) fn table(columns: &[&str], rows: &[Value]) -> String {
    let cell = |row: &Value, column: &str| plain(&row[column]);
    let width = |column: &&str| {
        let widths = rows.iter().map(|row| cell(row, column).chars().count());
        widths.chain([column.len()]).max().unwrap_or_default()
    };
    let widths: Vec<usize> = columns.iter().map(width).collect();
    let line = |cells: Vec<String>| {
        let padded = cells
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:<width$}"));
        let line = padded.collect::<Vec<_>>().join("  ");
        format!("{}\n", line.trim_end())
    };
    let head = columns.iter().map(|column| column.to_uppercase());
    let mut text = line(head.collect());
    for row in rows {
        text.push_str(&line(
            columns.iter().map(|column| cell(row, column)).collect(),
        ));
    }
    text
}

/// Formats a value on one line, escaped and without quotes. Null becomes a dash.
pub(super) fn plain(value: &Value) -> String {
    match value {
        Value::Null => "-".into(),
        Value::String(text) => escape::line(text),
        other => escape::serialized(&other.to_string()),
    }
}

/// Formats one name and value per line. Arrays become comma-separated lists.
pub(super) fn fields(names: &[&str], value: &Value) -> String {
    let width = names.iter().map(|name| name.len()).max();
    let width = width.unwrap_or_default();
    let line = |name: &&str| {
        let formatted = match &value[*name] {
            Value::Array(items) if items.is_empty() => "none".into(),
            Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(", "),
            other => plain(other),
        };
        format!("{name:<width$}  {formatted}\n")
    };
    names.iter().map(line).collect()
}
