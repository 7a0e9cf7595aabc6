//! Writes and reads the JSON of a statement's result. Pure.

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

use serde::de::{IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use super::keys::Format;
use super::versions::{RESULT_HEADER_BYTES, result_header};
use gcache_types::ids::Generation;

/// What separates a table's columns from its rows. Inside a JSON string, the quotes would be escaped.
const ROWS_FIELD: &[u8] = b"],\"rows\":";

/// A result column, as PostgreSQL describes it to a driver.
#[derive(Clone, Debug, Serialize)]
pub struct Column {
    /// The output name, which can repeat within a result.
    pub name: String,
    /// The OID of its type in `pg_type`.
    #[serde(rename = "type")]
    pub type_oid: u32,
}

/// Builds a cached result. Beyond its size limit, it only counts.
pub struct ResultWriter {
    /// The number of columns, for [`Format::Table`].
    width: Option<usize>,
    bytes: Vec<u8>,
    discarded_bytes: u64,
    max_bytes: u64,
    has_rows: bool,
}

impl ResultWriter {
    /// Starts a result: [`Format::Table`] if it has `columns`, and otherwise [`Format::Objects`].
    pub fn new(generation: Generation, columns: Option<&[Column]>, max_bytes: u64) -> Self {
        let mut bytes = result_header(generation).to_vec();
        if let Some(columns) = columns {
            bytes.extend_from_slice(b"{\"columns\":");
            serde_json::to_writer(&mut bytes, columns).expect("columns are serializable");
            bytes.extend_from_slice(&ROWS_FIELD[1..]);
        }
        bytes.push(b'[');
        Self {
            width: columns.map(<[_]>::len),
            bytes,
            discarded_bytes: 0,
            max_bytes,
            has_rows: false,
        }
    }

    /// Adds a JSON object or, for a table, the text output of a record. `None` if that does not fit the columns.
    pub fn push(&mut self, row: &str) -> Option<()> {
        if std::mem::replace(&mut self.has_rows, true) {
            self.bytes.push(b',');
        }
        match self.width {
            Some(width) => serde_json::to_writer(&mut self.bytes, &fields(row, width)?).ok()?,
            None => self.bytes.extend_from_slice(row.as_bytes()),
        }
        if self.size() > self.max_bytes {
            self.discarded_bytes = self.size();
            self.bytes.clear();
        }
        Some(())
    }

    /// Counts a row that alone exceeds the size limit.
    pub fn skip_oversize_row(&mut self) {
        self.discarded_bytes += self.max_bytes;
    }

    /// The number of bytes so far.
    pub fn size(&self) -> u64 {
        self.discarded_bytes + self.bytes.len() as u64
    }

    /// # Errors
    /// The size of a result that exceeds the limit.
    pub fn finish(mut self) -> Result<Vec<u8>, u64> {
        self.bytes.push(b']');
        self.bytes.extend(self.width.map(|_| b'}'));
        if self.size() > self.max_bytes {
            Err(self.size())
        } else {
            Ok(self.bytes)
        }
    }
}

/// Splits a record. NULL is an empty field, and quotes and backslashes are doubled inside quotes.
fn fields(record: &str, width: usize) -> Option<Vec<Option<String>>> {
    let mut chars = record
        .strip_prefix('(')?
        .strip_suffix(')')?
        .chars()
        .peekable();
    let (mut fields, mut field, mut is_quoted) = (Vec::with_capacity(width), None::<String>, false);
    while let Some(next) = chars.next() {
        match next {
            ',' if !is_quoted => fields.push(field.take()),
            '\\' => field.get_or_insert_default().push(chars.next()?),
            '"' if is_quoted && chars.next_if_eq(&'"').is_some() => {
                field.get_or_insert_default().push('"')
            }
            '"' => {
                is_quoted = !is_quoted;
                field.get_or_insert_default();
            }
            _ => field.get_or_insert_default().push(next),
        }
    }
    if width > 0 || field.is_some() {
        fields.push(field);
    }
    (fields.len() == width).then_some(fields)
}

/// The position of the array of rows in the JSON of a table.
pub fn rows_range(table: &[u8]) -> Option<Range<usize>> {
    let at =
        (0..table.len()).find(|at| table[*at] == b']' && table[*at..].starts_with(ROWS_FIELD))?;
    table
        .ends_with(b"]}")
        .then(|| at + ROWS_FIELD.len()..table.len() - 1)
}

/// The rows of a cached result.
pub fn parse_rows<'a, R: Deserialize<'a>>(format: Format, result: &'a [u8]) -> Option<Vec<R>> {
    #[derive(Deserialize)]
    struct Table<R> {
        rows: Vec<R>,
    }
    let json = result.get(RESULT_HEADER_BYTES..)?;
    match format {
        Format::Objects => serde_json::from_slice(json).ok(),
        Format::Table => Some(serde_json::from_slice::<Table<R>>(json).ok()?.rows),
    }
}

/// The rows of a cached result, for a comparison in any order.
pub fn sorted_rows(format: Format, result: &[u8]) -> Option<Vec<&str>> {
    let rows: Vec<&RawValue> = parse_rows(format, result)?;
    let mut rows: Vec<&str> = rows.into_iter().map(RawValue::get).collect();
    rows.sort_unstable();
    Some(rows)
}

/// A row of either format by position, because column names can repeat.
pub struct Row<'a>(Vec<&'a RawValue>);

impl<'a> Row<'a> {
    /// The number of columns.
    pub(crate) fn width(&self) -> usize {
        self.0.len()
    }

    /// The text output of an integer, UUID or text column. `None` for NULL.
    pub fn text(&self, column: usize) -> Option<Cow<'a, str>> {
        let value: &'a RawValue = self.0.get(column)?;
        match value.get() {
            "null" => None,
            json if json.contains('\\') => serde_json::from_str(json).ok().map(Cow::Owned),
            json => Some(json.trim_matches('"').into()),
        }
    }
}

impl<'a> Deserialize<'a> for Row<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Row(Vec::new()))
    }
}

impl<'a> Visitor<'a> for Row<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a row")
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut values: A) -> Result<Self, A::Error> {
        while let Some(value) = values.next_element()? {
            self.0.push(value);
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        while let Some((IgnoredAny, value)) = fields.next_entry()? {
            self.0.push(value);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects(rows: &[&str], max_bytes: u64) -> Result<Vec<u8>, u64> {
        let mut writer = ResultWriter::new(Generation(1), None, max_bytes);
        rows.iter().for_each(|row| writer.push(row).unwrap());
        writer.finish()
    }

    #[test]
    fn records_keep_null_apart_from_the_empty_string() {
        let parsed = fields(r#"(,"","""","a,\\",7)"#, 5).unwrap();
        assert!(parsed.iter().map(Option::as_deref).eq([
            None,
            Some(""),
            Some("\""),
            Some("a,\\"),
            Some("7")
        ]));
        assert_eq!(
            [fields("()", 0), fields("()", 1), fields("()", 2)],
            [Some(vec![]), Some(vec![None]), None]
        );
    }

    #[test]
    fn a_column_name_cannot_pass_for_the_start_of_the_rows() {
        let name = r#"],"rows":"#.to_owned();
        let columns = [Column { name, type_oid: 25 }];
        let mut writer = ResultWriter::new(Generation(1), Some(&columns), 999);
        writer.push("(7)").unwrap();
        let table = writer.finish().unwrap();
        assert_eq!(&table[rows_range(&table).unwrap()], br#"[["7"]]"#);
        assert_eq!(rows_range(b""), None);
    }

    #[test]
    fn an_oversize_result_reports_its_exact_size() {
        let size = objects(&["{}"; 9], 100).unwrap().len() as u64;
        assert_eq!(objects(&["{}"; 9], 8), Err(size));
        assert!(objects(&["{}"; 9], size).is_ok());
    }

    #[test]
    fn columns_are_read_by_position_in_both_formats() {
        let by_name = objects(&[r#"{"id":-7,"id":"a\"é","id":null,"id":"null"}"#], 999).unwrap();
        let columns = vec![
            Column {
                name: "id".into(),
                type_oid: 25,
            };
            4
        ];
        let mut writer = ResultWriter::new(Generation(1), Some(&columns), 999);
        writer.push(r#"(-7,"a""é",,null)"#).unwrap();
        let by_text = writer.finish().unwrap();
        for (format, result) in [(Format::Objects, by_name), (Format::Table, by_text)] {
            let rows: Vec<Row<'_>> = parse_rows(format, &result).unwrap();
            let texts = [0, 1, 2, 3].map(|it| rows[0].text(it));
            assert_eq!(
                texts.each_ref().map(|it| it.as_deref()),
                [Some("-7"), Some("a\"é"), None, Some("null")]
            );
        }
    }

    #[test]
    fn rows_compare_as_multisets() {
        let [first, reordered, other] =
            [["1", "1", "2"], ["2", "1", "1"], ["1", "2", "2"]].map(|it| objects(&it, 99).unwrap());
        let rows = |result| sorted_rows(Format::Objects, result).unwrap();
        assert_eq!(rows(&first), rows(&reordered));
        assert_ne!(rows(&first), rows(&other));
    }
}
