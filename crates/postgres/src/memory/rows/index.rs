//! Finds a table's rows by key, with eight bytes per row, and renders their values. Pure.

use std::borrow::Cow;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::table::{Cell, RowId, Table};
use gcache_core::cache::{LoadError, LoadErrorKind};
use gcache_types::keys::joined;

/// The columns of a value, by position.
pub(crate) enum Projection {
    /// The raw value of one column.
    Column(usize),
    /// A JSON object with these columns in this order.
    Object(Vec<usize>),
}

/// An index on some columns of a table.
pub(crate) struct Index {
    key_columns: Vec<usize>,
    /// A key's hash and its row, sorted.
    entries: Vec<(u32, RowId)>,
    /// Whether any key has more than one row.
    pub(crate) has_duplicates: bool,
}

impl Index {
    /// Indexes the rows whose key has no null.
    ///
    /// # Errors
    /// There is not enough memory.
    pub(crate) fn build(table: &Table, key_columns: Vec<usize>) -> Result<Self, LoadError> {
        let out_of_memory = |_| {
            let message = "out of memory while indexing the origin's file";
            LoadError::new(LoadErrorKind::Internal, message)
        };
        let mut entries = Vec::new();
        entries
            .try_reserve_exact(table.row_count)
            .map_err(out_of_memory)?;
        for row in table.rows() {
            for key in keys(table, row, &key_columns) {
                entries.try_reserve(1).map_err(out_of_memory)?;
                entries.push((hash(&key), row));
            }
        }
        entries.sort_unstable();
        entries.dedup();
        let has_duplicates = entries.windows(2).any(|pair| {
            let keys_of = |index: usize| keys(table, pair[index].1, &key_columns);
            pair[0].0 == pair[1].0 && keys_of(0).iter().any(|key| keys_of(1).contains(key))
        });
        Ok(Self {
            key_columns,
            entries,
            has_duplicates,
        })
    }

    /// The value of `key` in the table that the index was built from. `None` if it has no row, or a null.
    ///
    /// # Errors
    /// The key has rows with different values.
    pub(crate) fn get(
        &self,
        table: &Table,
        key: &[u8],
        projection: &Projection,
    ) -> Result<Option<Bytes>, LoadError> {
        let key_hash = hash(key);
        let first = self.entries.partition_point(|(hash, _)| *hash < key_hash);
        let mut values = self.entries[first..]
            .iter()
            .take_while(|(hash, _)| *hash == key_hash)
            .filter(|(_, row)| keys(table, *row, &self.key_columns).contains(&Cow::Borrowed(key)))
            .map(|(_, row)| value(table, *row, projection));
        let first_value = values.next().flatten();
        if values.any(|other| other != first_value) {
            let message = "the origin's file has more than one row for this key";
            return Err(LoadError::new(LoadErrorKind::BadValue, message));
        }
        Ok(first_value)
    }
}

fn hash(key: &[u8]) -> u32 {
    xxh3_64(key) as u32
}

/// The keys under which a row is indexed. A number has several spellings, and a file never changes, so the extra cache
/// entries cannot become stale.
fn keys<'a>(table: &'a Table, row: RowId, key_columns: &[usize]) -> Vec<Cow<'a, [u8]>> {
    let cells = key_columns.iter().map(|column| table.cell(row, *column));
    let Some(cells) = cells.collect::<Option<Vec<_>>>() else {
        return Vec::new();
    };
    let spell = |respell: fn(&str) -> Option<String>| {
        let part = |cell: &Cell<'a>| match decimal(table, cell).and_then(respell) {
            Some(text) => Cow::Owned(text.into_bytes()),
            None => Cow::Borrowed(cell.bytes),
        };
        if let [only] = cells.as_slice() {
            return part(only);
        }
        let parts: Vec<_> = cells.iter().map(part).collect();
        let texts: Vec<_> = parts
            .iter()
            .map(|part| String::from_utf8_lossy(part))
            .collect();
        Cow::Owned(joined(texts.iter().map(|text| &**text)).into_bytes())
    };
    let mut keys = vec![spell(|_| None)];
    if cells.iter().any(|cell| decimal(table, cell).is_some()) {
        keys.extend([spell(whole_digits), spell(shortest)]);
    }
    // Spreadsheets save empty rows, and no request can have an empty key.
    keys.retain(|key| !key.is_empty());
    keys
}

/// The text of a number with a fraction or an exponent.
fn decimal<'a>(table: &Table, cell: &Cell<'a>) -> Option<&'a str> {
    let is_typed = cell.is_json || table.columns[cell.column].is_whole_decimals;
    let is_number = is_typed && matches!(cell.bytes.first(), Some(b'-' | b'0'..=b'9'));
    let is_decimal = is_number && cell.bytes.iter().any(|byte| b".eE".contains(byte));
    is_decimal.then(|| std::str::from_utf8(cell.bytes).ok())?
}

/// `1` for `1.0`, and `1000` for `1e3`.
fn whole_digits(number: &str) -> Option<String> {
    /// Larger numbers lose digits in an `f64`.
    const EXACT_BELOW: f64 = 9_007_199_254_740_992.0;
    let value: f64 = number.parse().ok()?;
    if value.abs() < EXACT_BELOW {
        return (value.fract() == 0.0).then(|| (value as i64).to_string());
    }
    let (digits, fraction) = number.split_once('.')?;
    (fraction.bytes().all(|byte| byte == b'0')).then(|| digits.to_owned())
}

/// `1.5` for `1.50`.
fn shortest(number: &str) -> Option<String> {
    let number: serde_json::Number = number.parse().ok()?;
    Some(number.to_string())
}

fn value(table: &Table, row: RowId, projection: &Projection) -> Option<Bytes> {
    match projection {
        Projection::Column(column) => table.cell(row, *column).map(|cell| table.share(cell)),
        Projection::Object(columns) => Some(object(table, row, columns).into()),
    }
}

/// Renders the row as a JSON object, with null for any missing field.
fn object(table: &Table, row: RowId, columns: &[usize]) -> String {
    let mut cells = vec![None; table.columns.len()];
    for cell in table.cells(row) {
        cells[cell.column] = Some(cell);
    }
    let string = |text: &str| serde_json::Value::from(text).to_string();
    let field = |column: &usize| {
        let value = cells[*column].map_or(Cow::Borrowed("null"), |cell| {
            let text = String::from_utf8_lossy(cell.bytes);
            if cell.is_json {
                text
            } else {
                Cow::Owned(string(&text))
            }
        });
        format!("{}:{value}", string(&table.columns[*column].name))
    };
    let fields: Vec<_> = columns.iter().map(field).collect();
    format!("{{{}}}", fields.join(","))
}
