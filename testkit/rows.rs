//! The rows of the file origin that every cluster starts with, and groups on them.

/// The number of rows besides Tom's: `key-0` has the value `value-0`, and so on.
pub(crate) const ROWS: usize = 1000;

/// The value of this row.
pub(crate) fn value(row: usize) -> String {
    format!("value-{row}")
}

/// The contents of `rows.jsonl`: the table `rows`, with the columns `k` and `v`.
pub(crate) fn default_rows() -> String {
    let row = |row| format!("{{\"k\":\"key-{row}\",\"v\":\"{}\"}}\n", value(row));
    let numbered: String = (0..ROWS).map(row).collect();
    numbered + "{\"k\":\"Tom\",\"v\":630}\n"
}

/// A group for the groups file, on the table `rows`, with these `rules`.
pub(crate) fn group(name: &str, rules: &str) -> String {
    format!(
        "[groups.{name}]\ntable = 'rows'\nkey_column = 'k'\nvalue_column = 'v'\ncontent_type = 'text/plain'\n{rules}\n"
    )
}
