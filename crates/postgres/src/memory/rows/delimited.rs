//! Parses CSV and TSV: finds the delimiter, and rejects quoting that would lose data. Pure.

use std::collections::HashSet;

use csv::ByteRecord;

use super::LineError;
use super::table::{Builder, CapacityError, Cell, MAX_COLUMNS, Table};

/// The delimiters that a header is searched for.
const DELIMITERS: [u8; 4] = *b",;\t|";

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Ctrl-Z on a line of its own.
const DOS_END_OF_FILE: &[u8] = b"\n\x1a";

/// Parses a file with a header line. A `sep=` line overrides `delimiter`; without either, the delimiter is detected
/// from the header.
pub(super) fn parse(text: &[u8], delimiter: Option<u8>) -> Result<Table, LineError> {
    let text = strip_boms(text.strip_suffix(DOS_END_OF_FILE).unwrap_or(text));
    let (declared, text) = split_sep_line(text);
    let text = strip_boms(text);
    if let Some(delimiter) = declared.or(delimiter) {
        return parse_with(text, delimiter);
    }
    let mut parsed: Option<(u8, Table)> = None;
    let mut first_error = None;
    for delimiter in candidates(text) {
        match (parse_with(text, delimiter), parsed.take()) {
            (Ok(table), None) => parsed = Some((delimiter, table)),
            (Ok(table), Some(earlier)) => return ambiguous([earlier, (delimiter, table)]),
            (Err(error), earlier) => {
                first_error.get_or_insert(error);
                parsed = earlier;
            }
        }
    }
    match (parsed, first_error) {
        (Some((_, table)), _) => Ok(table),
        (None, Some(error)) => Err(error),
        (None, None) => parse_with(text, b','),
    }
}

/// Chooses between two delimiters that both fit every line. Only the comma has precedence.
fn ambiguous(candidates: [(u8, Table); 2]) -> Result<Table, LineError> {
    let [first, second] = [candidates[0].0, candidates[1].0].map(char::from);
    let reason = format!(
        "the delimiter is ambiguous, because both {first:?} and {second:?} fit every line; \
         declare it in a first line such as sep=;"
    );
    match candidates
        .into_iter()
        .find(|(delimiter, _)| *delimiter == b',')
    {
        Some((_, mut table)) => {
            table.warnings.push(format!("{reason} (using ',')"));
            Ok(table)
        }
        None => Err(LineError { line: 1, reason }),
    }
}

fn strip_boms(mut text: &[u8]) -> &[u8] {
    while let Some(rest) = text.strip_prefix(BYTE_ORDER_MARK) {
        text = rest;
    }
    text
}

fn is_line_end(byte: u8) -> bool {
    byte == b'\r' || byte == b'\n'
}

/// Splits off Excel's `sep=;` line. Its line end stays, so that line numbers do not change.
fn split_sep_line(text: &[u8]) -> (Option<u8>, &[u8]) {
    let end = text.iter().position(|byte| is_line_end(*byte));
    let (line, rest) = text.split_at(end.unwrap_or(text.len()));
    let line = match line {
        [b'"', quoted @ .., b'"'] => quoted,
        line => line,
    };
    match line.split_at_checked(4) {
        // A spreadsheet pads the line to the number of columns.
        Some((prefix, [delimiter, padding @ ..]))
            if prefix.eq_ignore_ascii_case(b"sep=")
                && delimiter.is_ascii()
                && *delimiter != b'"'
                && padding.iter().all(|byte| [*delimiter, b' '].contains(byte)) =>
        {
            (Some(*delimiter), rest)
        }
        _ => (None, text),
    }
}

/// The delimiters outside quotes in the header: a comma first, then the most frequent.
fn candidates(text: &[u8]) -> Vec<u8> {
    let mut counts = DELIMITERS.map(|delimiter| (delimiter, 0_usize));
    let (mut is_quoted, mut may_quote, mut is_blank) = (false, true, true);
    for &byte in text {
        if byte == b'"' && (is_quoted || may_quote) {
            (is_quoted, may_quote) = (!is_quoted, true);
        } else if !is_quoted {
            if is_line_end(byte) && !is_blank {
                break;
            }
            for (delimiter, count) in &mut counts {
                *count = if is_line_end(byte) {
                    0
                } else {
                    *count + usize::from(byte == *delimiter)
                };
            }
            may_quote = is_line_end(byte) || DELIMITERS.contains(&byte);
        }
        is_blank &= byte.is_ascii_whitespace();
    }
    counts.sort_by_key(|&(delimiter, count)| (delimiter != b',', std::cmp::Reverse(count)));
    let present = counts.into_iter().filter(|(_, count)| *count > 0);
    present.map(|(delimiter, _)| delimiter).collect()
}

/// Converts ascending offsets to line numbers. The `csv` crate's line numbers are wrong after CR and after empty lines.
struct Lines<'a> {
    text: &'a [u8],
    offset: usize,
    line: u64,
}

impl<'a> Lines<'a> {
    fn new(text: &'a [u8]) -> Self {
        Self {
            text,
            offset: 0,
            line: 1,
        }
    }

    /// The line of the first byte at or after `offset` that is not a line end.
    fn at(&mut self, offset: usize) -> u64 {
        while let Some(&byte) = self.text.get(self.offset) {
            if self.offset >= offset && !is_line_end(byte) {
                break;
            }
            self.offset += 1;
            let is_crlf = byte == b'\r' && self.text.get(self.offset) == Some(&b'\n');
            self.line += u64::from(is_line_end(byte) && !is_crlf);
        }
        self.line
    }
}

/// Rejects input that the `csv` crate would accept: an unclosed quote, text after a closing quote, or too many fields.
fn check_syntax(text: &[u8], delimiter: u8) -> Result<(), LineError> {
    let fail = |offset: usize, reason: &str| LineError {
        line: Lines::new(text).at(offset),
        reason: reason.to_owned(),
    };
    let find = |from: usize, predicate: &dyn Fn(u8) -> bool| {
        let distance = text[from..].iter().position(|byte| predicate(*byte));
        distance.map(|distance| from + distance)
    };
    let (mut start, mut fields) = (0, 1);
    while start < text.len() {
        // Skip the quoted part, in which a doubled quote closes and reopens the quotation.
        let mut rest = start;
        while text.get(rest) == Some(&b'"') {
            let close = find(rest + 1, &|byte| byte == b'"');
            rest = 1 + close.ok_or_else(|| fail(start, "a quoted field has no closing quote"))?;
        }
        let end = find(rest, &|byte| byte == delimiter || is_line_end(byte));
        let end = end.unwrap_or(text.len());
        if rest > start && !text[rest..end].trim_ascii().is_empty() {
            let reason = "a quoted field has no closing quote, or has text after it; \
                          quote the whole field, and write a quote inside it as \"\"";
            return Err(fail(start, reason));
        }
        fields = if text.get(end) == Some(&delimiter) {
            fields + 1
        } else {
            1
        };
        if fields > MAX_COLUMNS {
            return Err(fail(start, &CapacityError::Columns.to_string()));
        }
        start = end + 1;
    }
    Ok(())
}

fn parse_with(text: &[u8], delimiter: u8) -> Result<Table, LineError> {
    check_syntax(text, delimiter)?;
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(delimiter)
        .has_headers(false)
        .flexible(true)
        .from_reader(text);
    let (mut builder, mut record) = (Builder::default(), ByteRecord::new());
    let (mut lines, mut header_line) = (Lines::new(text), 0);
    loop {
        let line = lines.at(reader.position().byte() as usize);
        let fail = |reason: String| LineError { line, reason };
        let read = reader.read_byte_record(&mut record);
        if !read.map_err(|error| fail(error.to_string()))? {
            break;
        }
        let width = builder.columns.len();
        if record.len() == width {
            add_row(&mut builder, &record, line).map_err(|error| fail(error.to_string()))?;
        } else if record.as_slice().trim_ascii().is_empty() {
            continue;
        } else if width == 0 {
            add_header(&mut builder, &record).map_err(fail)?;
            header_line = line;
        } else {
            return Err(fail(format!(
                "this row has {} fields separated by {:?}, but the header in line {header_line} has {width}",
                record.len(),
                char::from(delimiter)
            )));
        }
    }
    let mut table = builder.finish();
    table.warnings = warnings(&table);
    Ok(table)
}

fn add_header(builder: &mut Builder, record: &ByteRecord) -> Result<(), String> {
    for name in record {
        let name = std::str::from_utf8(name)
            .map_err(|_| "the header is not valid UTF-8; save the file as UTF-8 text")?;
        let column = builder.add_column(name);
        builder.columns[column].is_whole_decimals = true;
    }
    Ok(())
}

fn add_row(builder: &mut Builder, record: &ByteRecord, line: u64) -> Result<(), CapacityError> {
    for (column, bytes) in record.iter().enumerate() {
        if std::str::from_utf8(bytes).is_err() {
            builder.columns[column].invalid_line.get_or_insert(line);
        }
        builder.columns[column].is_whole_decimals &= bytes.is_empty() || is_whole_decimal(bytes);
        builder.push(Cell {
            column,
            is_json: false,
            bytes,
        })?;
    }
    builder.end_row()
}

fn is_whole_decimal(text: &[u8]) -> bool {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    let digits = unsigned.strip_suffix(b".0");
    digits.is_some_and(|digits| !digits.is_empty() && digits.iter().all(u8::is_ascii_digit))
}

fn warnings(table: &Table) -> Vec<String> {
    let lines = table
        .columns
        .iter()
        .filter_map(|column| column.invalid_line);
    let invalid = lines.min().map(|line| {
        format!(
            "line {line} is not valid UTF-8; unless that is intended, save the file as UTF-8 text"
        )
    });
    let mut seen = HashSet::new();
    let mut names = table.columns.iter().map(|column| column.name.as_str());
    let repeated = names.find(|name| !name.is_empty() && !seen.insert(*name));
    let repeated = repeated.map(|name| {
        format!("the header has several columns named {name:?}, and only one is served; rename the others")
    });
    let is_padded = table
        .columns
        .iter()
        .any(|column| column.name.trim() != column.name);
    let padded = is_padded.then(|| {
        "the header has spaces around its delimiters; spaces are part of keys and values".to_owned()
    });
    let empty = (table.columns.is_empty()).then(|| "the file is empty".to_owned());
    [invalid, repeated, padded, empty]
        .into_iter()
        .flatten()
        .collect()
}
