//! Parses JSON Lines. Values other than strings are kept as written, so that numbers lose no digits. Pure.

use std::collections::{BTreeMap, HashMap};

use serde_json::value::RawValue;

use super::table::{Builder, CapacityError, Cell, MAX_COLUMNS};
use super::{LineError, Tables};

/// The tables read so far.
#[derive(Default)]
struct Builders {
    /// Each table, with the positions of its columns.
    tables: HashMap<String, (Builder, HashMap<String, usize>)>,
    /// The column count across all tables, plus one per table, because a table may have no columns.
    column_count: usize,
}

/// Parses one object per line. Those without a `"table"` field are rows of `default_table`.
pub(super) fn parse(text: &str, default_table: &str) -> Result<Tables, LineError> {
    let mut builders = Builders::default();
    for (line, text) in (1..).zip(text.lines()) {
        // Concatenated files have a byte order mark each.
        let text = text.trim_start_matches('\u{feff}');
        if !text.trim().is_empty() {
            let added = builders.add_row(text, default_table);
            added.map_err(|reason| LineError { line, reason })?;
        }
    }
    let tables = builders.tables.into_iter();
    Ok(tables
        .map(|(name, (builder, _))| (name, builder.finish()))
        .collect())
}

impl Builders {
    fn add_row(&mut self, line: &str, default_table: &str) -> Result<(), String> {
        const EXPECTED: &str = "expected one object per line";
        // Otherwise the parser's error would quote the whole value.
        if !line.trim_start().starts_with('{') {
            return Err(format!("not a JSON object; {EXPECTED}"));
        }
        let mut fields: BTreeMap<String, &RawValue> =
            serde_json::from_str(line).map_err(|error| {
                let cause = error.to_string().replace(" line 1 column ", " column ");
                format!("not a JSON object: {cause}; {EXPECTED}")
            })?;
        let table = match fields.remove("table") {
            None => default_table.to_owned(),
            Some(name) => {
                serde_json::from_str(name.get()).map_err(|_| "\"table\" must be a string")?
            }
        };
        self.column_count += usize::from(!self.tables.contains_key(&table));
        let (builder, positions) = self.tables.entry(table).or_default();
        for (name, value) in fields {
            let column = *positions.entry(name).or_insert_with_key(|name| {
                self.column_count += 1;
                builder.add_column(name)
            });
            push(builder, column, value.get())?;
        }
        if self.column_count > MAX_COLUMNS {
            return Err(CapacityError::Columns.to_string());
        }
        builder.end_row().map_err(|error| error.to_string())
    }
}

fn push(builder: &mut Builder, column: usize, json: &str) -> Result<(), String> {
    if json == "null" {
        return Ok(());
    }
    let string = json.starts_with('"').then(|| serde_json::from_str(json));
    let string: Option<String> = string
        .transpose()
        .map_err(|_| "a string has an unpaired surrogate in a \\u escape")?;
    let cell = Cell {
        column,
        is_json: string.is_none(),
        bytes: string.as_deref().unwrap_or(json).as_bytes(),
    };
    builder.push(cell).map_err(|error| error.to_string())
}
