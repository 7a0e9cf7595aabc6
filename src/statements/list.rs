//! The statements that a group lists. Pure.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use super::derivation::Derivation;
use super::long_requests::LongRequests;
use super::matching::{ShapeIndex, TextRead};
use crate::sql_lexer::{Kind, tokenize};

/// The command version that introduces statement groups.
pub(crate) const STATEMENTS_VERSION: u32 = 17;

/// The command version from which statements are admitted and withdrawn one by one.
pub(crate) const ADMISSION_VERSION: u32 = 19;

/// The command version that introduces long and NULL arguments, time zones, widened dependencies and group tokens.
pub(crate) const ARGUMENTS_VERSION: u32 = 20;

/// The maximum number of statements in a group.
pub(crate) const MAX_STATEMENTS: usize = 512;

/// The maximum number of parameters of a statement.
pub(crate) const MAX_PARAMETERS: usize = 32;

/// The source of a statement group.
#[derive(Debug)]
pub(crate) struct Statements {
    texts: BTreeMap<String, String>,
    /// Built on first use, because only frontends need it.
    index: OnceLock<ShapeIndex>,
    /// Local to a node, and not replicated.
    pub(crate) long_requests: LongRequests,
}

impl PartialEq for Statements {
    fn eq(&self, other: &Self) -> bool {
        self.texts == other.texts
    }
}

impl Eq for Statements {}

impl Statements {
    pub(crate) fn new(texts: BTreeMap<String, String>) -> Self {
        Self {
            texts,
            index: OnceLock::new(),
            long_requests: LongRequests::default(),
        }
    }

    /// The SQL of each statement, without a terminator, by name.
    pub(crate) fn texts(&self) -> &BTreeMap<String, String> {
        &self.texts
    }

    /// Returns the key, as in a read by name, whose result equals that of `read`.
    pub(crate) fn key_of(&self, derivation: &Derivation, read: TextRead<'_>) -> Option<String> {
        self.index().key_of(derivation, read)
    }

    /// The name of a statement that `sql` matches with some values.
    pub(crate) fn name_of(&self, sql: &str) -> Option<&str> {
        self.index().name_of(sql)
    }

    fn index(&self) -> &ShapeIndex {
        self.index.get_or_init(|| ShapeIndex::new(&self.texts))
    }
}

/// The highest parameter number in `sql`.
pub(crate) fn parameter_count(sql: &str) -> usize {
    let parameters = tokenize(sql)
        .into_iter()
        .filter(|token| token.kind == Kind::Parameter);
    let numbers = parameters.map(|token| token.text[1..].parse().unwrap_or(usize::MAX));
    numbers.max().unwrap_or(0)
}
