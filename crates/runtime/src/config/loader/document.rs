//! Parses TOML into a table with source positions, and collects all syntax errors. Pure.
//!
//! Validation continues after a syntax error, so that one run reports all errors. It stops after a malformed table
//! header, because the keys that follow cannot be assigned to a section.

use std::collections::HashSet;

use serde::de::DeserializeOwned;
use toml::de::{DeTable, DeValue};

use super::location::{Lines, Location, SourceFile};
use super::report::{ErrorList, expected_one_of, lookalike};
use crate::config::redact::quote;
use crate::config::syntax::rule::Rule;
use crate::config::syntax::value::RawValue;

/// The maximum size of a configuration file. It has a few KiB, but a wrong path can name a file of any size.
pub const MAX_CONFIG_BYTES: usize = 256 << 10;

/// The maximum size of a groups file: twice the text that a cluster stores, to allow for comments and escapes.
pub const MAX_GROUPS_BYTES: usize = 4 << 20;

/// The parser's message for a duplicate key or table. A golden file pins it.
const DUPLICATE: &str = "duplicate key";

/// The prefix of the parser's message for a missing or unquoted value. A golden file pins it.
const UNQUOTED: &str = "string values must be quoted";

/// Part of the parser's messages for arrays, tables or dotted keys that exceed its depth limit.
const RECURSION: &str = "recursion";

const TOO_DEEP: &str = "tables or arrays are nested too deeply";

/// The maximum displayed length of a parser message, which can quote a field name or a string of any length.
const MAX_MESSAGE_CHARS: usize = 1_000;

/// Deserializes TOML. The error has a position and a bounded length, unlike the parser's, which quotes a whole line.
pub fn from_toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    toml::from_str(text).map_err(|error| {
        let message = match error.message().char_indices().nth(MAX_MESSAGE_CHARS) {
            Some((end, _)) => format!("{}…", &error.message()[..end]),
            None if is_too_deep(error.message()) => TOO_DEEP.to_owned(),
            None => error.message().to_owned(),
        };
        let lines = Lines::new(SourceFile { name: "", text });
        match error.span().map(|span| lines.location(span.start)) {
            Some(Location::File { line, column, .. }) => match lookalike(lines.text(line - 1)) {
                Some((problem, remedy)) => format!("line {line} has {problem}; {remedy}"),
                None => format!("line {line}, column {column}: {message}"),
            },
            _ => message,
        }
    })
}

/// Whether `message` reports the parser's depth limit. A message with backticks or quotes is only echoing the input.
fn is_too_deep(message: &str) -> bool {
    message.contains(RECURSION) && !message.contains(['`', '"'])
}

/// A parsed document.
pub(in crate::config) struct Document<'a> {
    lines: Lines<'a>,
    /// The top-level table.
    pub(in crate::config) root: DeTable<'a>,
    /// The lines with a syntax error. Further errors on these lines are suppressed.
    error_lines: HashSet<usize>,
}

impl<'a> Document<'a> {
    /// Parses `file`. Returns `None` if its errors prevent further validation.
    pub(in crate::config) fn parse(
        file: SourceFile<'a>,
        max_bytes: usize,
        errors: &mut ErrorList,
    ) -> Option<Self> {
        let lines = Lines::new(file);
        if file.text.len() > max_bytes {
            let problem = format!("the file is too large ({} bytes)", file.text.len());
            errors.push(
                lines.file_location(),
                problem,
                format!("expected at most {max_bytes} bytes"),
            );
            return None;
        }
        let (root, mut syntax_errors) = DeTable::parse_recoverable(file.text);
        let offset = |error: &toml::de::Error| error.span().map_or(0, |span| span.start);
        syntax_errors.sort_by_key(offset);
        // Report only the depth error, because the parser's recovery produces follow-on errors that would hide it.
        if let Some(error) = syntax_errors
            .iter()
            .find(|error| is_too_deep(error.message()))
        {
            let location = error.span().map(|span| lines.location(span.start));
            errors.push(
                location.unwrap_or_else(|| lines.file_location()),
                format!("invalid TOML: {TOO_DEEP}"),
                "expected lines of the form key = value under a [section]",
            );
            return None;
        }
        let mut error_lines = HashSet::new();
        let mut are_headers_valid = true;
        for error in syntax_errors {
            let line = lines.line(offset(&error));
            // Report only the first error of a line; the others follow from it.
            if !error_lines.insert(line) {
                continue;
            }
            are_headers_valid &=
                error.message() == DUPLICATE || !lines.text(line).trim_start().starts_with('[');
            errors.push_with(|| {
                let (problem, remedy) = match lookalike(lines.text(line)) {
                    Some((problem, remedy)) => (format!("the line has {problem}"), remedy),
                    None => explain(error.message()),
                };
                (
                    lines.location(offset(&error)),
                    format!("invalid TOML: {problem}"),
                    remedy.to_owned(),
                )
            });
        }
        are_headers_valid.then(|| Self {
            lines,
            root: root.into_inner(),
            error_lines,
        })
    }

    /// The location of the byte at `offset`.
    pub(in crate::config) fn location(&self, offset: usize) -> Location {
        self.lines.location(offset)
    }

    /// The location for errors that concern the whole document, such as a missing section.
    pub(in crate::config) fn file_location(&self) -> Location {
        self.lines.file_location()
    }

    /// Whether a syntax error was already reported for the line that contains `offset`.
    pub(in crate::config) fn has_syntax_error_at(&self, offset: usize) -> bool {
        self.error_lines.contains(&self.lines.line(offset))
    }

    /// Reports every top-level key other than `expected`.
    pub(in crate::config) fn reject_other_keys(
        &self,
        expected: &str,
        remedy: &str,
        errors: &mut ErrorList,
    ) {
        for key in self.root.keys().filter(|key| key.get_ref() != expected) {
            let offset = key.span().start;
            if !self.has_syntax_error_at(offset) {
                errors.push_with(|| {
                    let problem = format!("unknown section {}", quote(key.get_ref()));
                    (self.location(offset), problem, remedy.to_owned())
                });
            }
        }
    }
}

/// Converts a parser message into a problem and a remedy.
fn explain(message: &str) -> (String, &'static str) {
    if message == DUPLICATE {
        (
            message.to_owned(),
            "expected each setting and each [section] to appear only once",
        )
    } else if message.starts_with(UNQUOTED) {
        let problem = "missing or unquoted value".to_owned();
        (
            problem,
            "expected strings, durations and sizes in quotes, such as \"10s\"",
        )
    } else {
        let problem = message.replace('\n', ", ");
        (
            problem,
            "expected lines of the form key = value under a [section]",
        )
    }
}

/// Reads the fields of one table, and reports invalid, missing and unknown fields.
pub(in crate::config) struct Fields<'d, 'a> {
    document: &'d Document<'a>,
    table: &'d DeTable<'a>,
    /// The table's name in messages, such as `groups.scores`.
    name: String,
    /// The table's byte offset, at which missing fields are reported.
    start: usize,
    /// The valid field names registered so far.
    known: Vec<&'static str>,
}

impl<'d, 'a> Fields<'d, 'a> {
    /// Creates a reader for `table`, which starts at byte offset `start`.
    pub(in crate::config) fn new(
        document: &'d Document<'a>,
        table: &'d DeTable<'a>,
        name: String,
        start: usize,
    ) -> Self {
        Self {
            document,
            table,
            name,
            start,
            known: Vec::new(),
        }
    }

    /// Reads a required field. Returns `None` after reporting an error.
    pub(in crate::config) fn required<R: Rule>(
        &mut self,
        key: &'static str,
        rule: &R,
        errors: &mut ErrorList,
    ) -> Option<R::Out> {
        self.known.push(key);
        if self.table.contains_key(key) {
            return self.read(key, rule, errors);
        }
        self.report_missing(key, &format!("expected {}", rule.expects()), errors);
        None
    }

    /// Reads a field that has a default. Returns `None` after reporting an error.
    pub(in crate::config) fn optional<R: Rule>(
        &mut self,
        key: &'static str,
        rule: &R,
        default: R::Out,
        errors: &mut ErrorList,
    ) -> Option<R::Out> {
        Some(self.maybe(key, rule, errors)?.unwrap_or(default))
    }

    /// Reads a field without a default. Returns `Some(None)` if it is absent, and `None` after reporting an error.
    pub(in crate::config) fn maybe<R: Rule>(
        &mut self,
        key: &'static str,
        rule: &R,
        errors: &mut ErrorList,
    ) -> Option<Option<R::Out>> {
        self.known.push(key);
        if self.has(key) {
            self.read(key, rule, errors).map(Some)
        } else {
            Some(None)
        }
    }

    /// The elements of a field that is an array of tables; `None` if it is missing or anything else.
    pub(in crate::config) fn entries(&mut self, key: &'static str) -> Option<Vec<Self>> {
        let DeValue::Array(values) = self.table.get(key)?.get_ref() else {
            return None;
        };
        self.known.push(key);
        let entries = values.iter().enumerate().map(|(index, value)| {
            let DeValue::Table(table) = value.get_ref() else {
                return None;
            };
            let name = format!("{}.{key}[{index}]", self.name);
            Some(Self::new(self.document, table, name, value.span().start))
        });
        entries.collect()
    }

    /// A field that is a table; `None` if it is missing or anything else.
    pub(in crate::config) fn table(&mut self, key: &'static str) -> Option<Self> {
        let value = self.table.get(key)?;
        let DeValue::Table(table) = value.get_ref() else {
            return None;
        };
        self.known.push(key);
        Some(Self::new(
            self.document,
            table,
            format!("{}.{key}", self.name),
            value.span().start,
        ))
    }

    /// The names of the fields that are present.
    pub(in crate::config) fn keys(&self) -> impl Iterator<Item = &str> {
        self.table.keys().map(|key| key.get_ref().as_ref())
    }

    pub(in crate::config) fn has(&self, key: &str) -> bool {
        self.table.contains_key(key)
    }

    /// Registers `key` as a valid field name without reading it.
    pub(in crate::config) fn declare(&mut self, key: &'static str) {
        self.known.push(key);
    }

    /// Reports the field, if it is present, as conflicting with another field.
    pub(in crate::config) fn reject_conflict(
        &mut self,
        key: &'static str,
        remedy: &str,
        errors: &mut ErrorList,
    ) {
        self.reject(key, "conflicts with another field", remedy, errors);
    }

    /// Reports the field if it is present. `problem` follows the field's name in the message.
    pub(in crate::config) fn reject(
        &mut self,
        key: &'static str,
        problem: &str,
        remedy: &str,
        errors: &mut ErrorList,
    ) {
        self.known.push(key);
        if let Some(value) = self.table.get(key) {
            let problem = format!("{}.{key} {problem}", self.name);
            let location = self.document.location(value.span().start);
            errors.push(location, problem, remedy);
        }
    }

    /// Reports that the table has no `field`.
    pub(in crate::config) fn report_missing(
        &self,
        field: &str,
        remedy: &str,
        errors: &mut ErrorList,
    ) {
        let problem = format!("{} has no {field}", self.name);
        errors.push(self.document.location(self.start), problem, remedy);
    }

    /// Parses a field that is present, and reports an invalid value.
    pub(in crate::config) fn read<R: Rule>(
        &self,
        key: &str,
        rule: &R,
        errors: &mut ErrorList,
    ) -> Option<R::Out> {
        let value = self.table.get(key)?;
        let raw = RawValue::from_toml(value.get_ref());
        let parsed = rule.read(&raw);
        let offset = value.span().start;
        if parsed.is_none() && !self.document.has_syntax_error_at(offset) {
            let problem = format!("{}.{key} is {}", self.name, raw.describe());
            let remedy = rule.explain(&raw);
            errors.push(self.document.location(offset), problem, remedy);
        }
        parsed
    }

    /// Reports unknown fields. Call it after all valid fields are read or registered.
    pub(in crate::config) fn finish(mut self, errors: &mut ErrorList) {
        self.known.sort_unstable();
        self.known.dedup();
        for key in self
            .table
            .keys()
            .filter(|key| !self.known.contains(&key.get_ref().as_ref()))
        {
            let offset = key.span().start;
            if !self.document.has_syntax_error_at(offset) {
                let problem = format!(
                    "{} has an unknown field {}",
                    self.name,
                    quote(key.get_ref())
                );
                let remedy = expected_one_of(self.known.iter().copied());
                errors.push(self.document.location(offset), problem, remedy);
            }
        }
    }
}

/// Describes a value that was found where a table was expected.
pub(in crate::config) fn describe(value: &DeValue<'_>) -> String {
    RawValue::from_toml(value).describe()
}
