//! Parses TOML into a table with source positions, and collects all syntax errors. Pure.
//!
//! Validation continues after a syntax error, so that one run reports all errors. It stops after a malformed table
//! header, because the keys that follow cannot be assigned to a section.

use std::collections::HashSet;

use serde::de::DeserializeOwned;
use toml::de::{DeTable, DeValue};

use super::place::{Lines, Place, SourceFile};
use super::report::{Mistakes, paste_artifact, quote};
use super::rule::Rule;
use super::suggest::instead_of;
use super::value::Given;

/// The maximum file size. A configuration is a few KiB, but a wrong path can name a file of any size.
const MAX_TEXT_BYTES: usize = 1 << 18;

/// The parser's message for a duplicate key or table. A golden file pins it.
const DUPLICATE: &str = "duplicate key";

/// The prefix of the parser's message for a missing or unquoted value. A golden file pins it.
const UNQUOTED: &str = "string values must be quoted";

/// Part of the parser's messages for arrays, tables or dotted keys that exceed its depth limit.
const RECURSION: &str = "recursion";

const TOO_DEEP: &str = "tables or arrays are nested too deeply";

/// The longest parser message that is shown. It can quote a field name or a string of any length.
const MAX_MESSAGE_CHARS: usize = 1_000;

/// Deserializes TOML. The error has a position and a bounded length, unlike the parser's, which quotes a whole line.
pub(crate) fn from_toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    toml::from_str(text).map_err(|error| {
        let message = match error.message().char_indices().nth(MAX_MESSAGE_CHARS) {
            Some((end, _)) => format!("{}…", &error.message()[..end]),
            None if is_too_deep(error.message()) => TOO_DEEP.to_owned(),
            None => error.message().to_owned(),
        };
        let lines = Lines::of(SourceFile { name: "", text });
        match error.span().map(|span| lines.place(span.start)) {
            Some(Place::File { line, column, .. }) => match paste_artifact(lines.text(line - 1)) {
                Some((what, right)) => format!("line {line} has {what}; {right}"),
                None => format!("line {line}, column {column}: {message}"),
            },
            _ => message,
        }
    })
}

/// Messages that quote the input put it in backticks or quotes.
fn is_too_deep(message: &str) -> bool {
    message.contains(RECURSION) && !message.contains(['`', '"'])
}

/// A parsed document.
pub(super) struct Document<'a> {
    lines: Lines<'a>,
    /// The top-level table.
    pub(super) root: DeTable<'a>,
    /// The lines with a syntax error. Further errors on these lines are suppressed.
    broken: HashSet<usize>,
}

impl<'a> Document<'a> {
    /// Parses `file`. Returns `None` if its errors prevent further validation.
    pub(super) fn parse(file: SourceFile<'a>, mistakes: &mut Mistakes) -> Option<Self> {
        let lines = Lines::of(file);
        if file.text.len() > MAX_TEXT_BYTES {
            let what = format!("the file is too large ({} bytes)", file.text.len());
            mistakes.push(
                lines.whole(),
                what,
                format!("expected at most {MAX_TEXT_BYTES} bytes"),
            );
            return None;
        }
        let (root, mut errors) = DeTable::parse_recoverable(file.text);
        let offset = |error: &toml::de::Error| error.span().map_or(0, |span| span.start);
        errors.sort_by_key(offset);
        // The parser's recovery from this error causes others, which would hide it.
        if let Some(error) = errors.iter().find(|error| is_too_deep(error.message())) {
            let place = error.span().map(|span| lines.place(span.start));
            mistakes.push(
                place.unwrap_or_else(|| lines.whole()),
                format!("invalid TOML: {TOO_DEEP}"),
                "expected lines of the form key = value under a [section]".to_owned(),
            );
            return None;
        }
        let mut broken = HashSet::new();
        let mut headers_hold = true;
        for error in errors {
            let line = lines.line(offset(&error));
            // Report only the first error of a line; the others follow from it.
            if !broken.insert(line) {
                continue;
            }
            headers_hold &=
                error.message() == DUPLICATE || !lines.text(line).trim_start().starts_with('[');
            mistakes.push_with(|| {
                let (what, right) = match paste_artifact(lines.text(line)) {
                    Some((what, right)) => (format!("the line has {what}"), right),
                    None => explain(error.message()),
                };
                (
                    lines.place(offset(&error)),
                    format!("invalid TOML: {what}"),
                    right.to_owned(),
                )
            });
        }
        headers_hold.then(|| Self {
            lines,
            root: root.into_inner(),
            broken,
        })
    }

    /// The location of the byte at `offset`.
    pub(super) fn place(&self, offset: usize) -> Place {
        self.lines.place(offset)
    }

    /// The location for errors that concern the whole document, such as a missing section.
    pub(super) fn whole(&self) -> Place {
        self.lines.whole()
    }

    /// Whether a syntax error was already reported for the line that contains `offset`.
    pub(super) fn is_broken_at(&self, offset: usize) -> bool {
        self.broken.contains(&self.lines.line(offset))
    }

    /// Reports every top-level key other than `expected`.
    pub(super) fn only(&self, expected: &str, right: &str, mistakes: &mut Mistakes) {
        for key in self.root.keys().filter(|key| key.get_ref() != expected) {
            let offset = key.span().start;
            if !self.is_broken_at(offset) {
                mistakes.push_with(|| {
                    let what = format!("unknown section {}", quote(key.get_ref()));
                    (self.place(offset), what, right.to_owned())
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
        let what = "missing or unquoted value".to_owned();
        (
            what,
            "expected strings, durations and sizes in quotes, such as \"10s\"",
        )
    } else {
        let what = message.replace('\n', ", ");
        (
            what,
            "expected lines of the form key = value under a [section]",
        )
    }
}

/// Reads the fields of one table, and reports invalid, missing and unknown fields.
pub(super) struct Fields<'d, 'a> {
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
    pub(super) fn new(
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
    pub(super) fn required<R: Rule>(
        &mut self,
        key: &'static str,
        rule: &R,
        mistakes: &mut Mistakes,
    ) -> Option<R::Out> {
        self.known.push(key);
        if self.table.contains_key(key) {
            return self.read(key, rule, mistakes);
        }
        let what = format!("{} has no {key}", self.name);
        let right = format!("expected {}", rule.expects());
        mistakes.push(self.document.place(self.start), what, right);
        None
    }

    /// Reads a field that has a default. Returns `None` after reporting an error.
    pub(super) fn optional<R: Rule>(
        &mut self,
        key: &'static str,
        rule: &R,
        default: R::Out,
        mistakes: &mut Mistakes,
    ) -> Option<R::Out> {
        self.known.push(key);
        if self.table.contains_key(key) {
            self.read(key, rule, mistakes)
        } else {
            Some(default)
        }
    }

    /// Reads a field without a default. Returns `Some(None)` if it is absent, and `None` after reporting an error.
    pub(super) fn maybe<R: Rule>(
        &mut self,
        key: &'static str,
        rule: &R,
        mistakes: &mut Mistakes,
    ) -> Option<Option<R::Out>> {
        self.known.push(key);
        if self.has(key) {
            self.read(key, rule, mistakes).map(Some)
        } else {
            Some(None)
        }
    }

    /// The elements of a field that is an array of tables; `None` if it is missing or anything else.
    pub(super) fn entries(&mut self, key: &'static str) -> Option<Vec<Self>> {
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

    pub(super) fn has(&self, key: &str) -> bool {
        self.table.contains_key(key)
    }

    /// Registers `key` as a valid field name without reading it.
    pub(super) fn know(&mut self, key: &'static str) {
        self.known.push(key);
    }

    /// Reports the field, if it is present, as conflicting with another field.
    pub(super) fn refuse(&mut self, key: &'static str, right: &str, mistakes: &mut Mistakes) {
        self.reject(key, "conflicts with another field", right, mistakes);
    }

    /// Reports the field, if it is present, with `what` as the end of a sentence about it.
    pub(super) fn reject(
        &mut self,
        key: &'static str,
        what: &str,
        right: &str,
        mistakes: &mut Mistakes,
    ) {
        self.known.push(key);
        if let Some(value) = self.table.get(key) {
            let what = format!("{}.{key} {what}", self.name);
            let place = self.document.place(value.span().start);
            mistakes.push(place, what, right.to_owned());
        }
    }

    /// Reports that the table has no `what`.
    pub(super) fn lacks(&self, what: &str, right: &str, mistakes: &mut Mistakes) {
        let what = format!("{} has no {what}", self.name);
        mistakes.push(self.document.place(self.start), what, right.to_owned());
    }

    /// Parses a field that is present, and reports an invalid value.
    fn read<R: Rule>(&self, key: &str, rule: &R, mistakes: &mut Mistakes) -> Option<R::Out> {
        let value = self.table.get(key)?;
        let given = Given::of(value.get_ref());
        let out = rule.read(&given);
        let offset = value.span().start;
        if out.is_none() && !self.document.is_broken_at(offset) {
            let what = format!("{}.{key} is {}", self.name, given.describe());
            let right = rule.explain(&given);
            mistakes.push(self.document.place(offset), what, right);
        }
        out
    }

    /// Reports unknown fields. Call it after all valid fields are read or registered.
    pub(super) fn finish(self, mistakes: &mut Mistakes) {
        for key in self
            .table
            .keys()
            .filter(|key| !self.known.contains(&key.get_ref().as_ref()))
        {
            let offset = key.span().start;
            if !self.document.is_broken_at(offset) {
                let what = format!(
                    "{} has an unknown field {}",
                    self.name,
                    quote(key.get_ref())
                );
                let right = instead_of(key.get_ref(), self.known.iter().copied());
                mistakes.push(self.document.place(offset), what, right);
            }
        }
    }
}

/// Describes a value that was found where a table was expected.
pub(super) fn describe(value: &DeValue<'_>) -> String {
    Given::of(value).describe()
}
