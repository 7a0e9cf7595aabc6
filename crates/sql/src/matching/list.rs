//! The statements that a group lists or has learned. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use super::index::{ShapeIndex, Source, TextRead};
use crate::model::derivation::Derivation;
use crate::model::long_requests::LongRequests;
use gcache_types::sql_lexer::{Kind, tokenize};
use gcache_types::sql_names::TableName;

/// The maximum number of statements in a group.
pub const MAX_STATEMENTS: usize = 512;

/// The maximum number of parameters of a statement.
pub const MAX_PARAMETERS: usize = 32;

/// The source of a statement group. Only that of a definition has no learned statements.
#[derive(Debug)]
pub struct Statements {
    texts: BTreeMap<String, String>,
    learning: Option<Arc<Learning>>,
    /// The names in `texts` that came from clients, so that each analysis must check them against `learning`.
    learned: BTreeSet<String>,
    /// Built on first use, because only frontends need it.
    index: OnceLock<ShapeIndex>,
    /// Local to a node, and not replicated.
    pub long_requests: Arc<LongRequests>,
}

impl PartialEq for Statements {
    fn eq(&self, other: &Self) -> bool {
        (&self.texts, &self.learning, &self.learned)
            == (&other.texts, &other.learning, &other.learned)
    }
}

impl Eq for Statements {}

impl Statements {
    /// Takes the SQL of each statement by name, for a group that does not learn.
    pub fn new(texts: BTreeMap<String, String>) -> Self {
        Self::with_learning(texts, None)
    }

    /// Like [`Self::new`], with the group's learning settings. No statement is learned yet.
    pub fn with_learning(texts: BTreeMap<String, String>, learning: Option<Learning>) -> Self {
        Self {
            texts,
            learning: learning.map(Arc::new),
            learned: BTreeSet::new(),
            index: OnceLock::new(),
            long_requests: Arc::default(),
        }
    }

    /// A copy with only the statements whose names satisfy `keep`.
    pub fn only(&self, keep: impl Fn(&str) -> bool) -> Self {
        let texts = self.texts.iter().filter(|(name, _)| keep(name));
        Self {
            texts: texts
                .map(|(name, sql)| (name.clone(), sql.clone()))
                .collect(),
            learning: self.learning.clone(),
            learned: self.learned.iter().filter(|it| keep(it)).cloned().collect(),
            index: OnceLock::new(),
            long_requests: Arc::clone(&self.long_requests),
        }
    }

    /// Adds learned statements, except under names that are taken.
    pub fn learn(mut self, texts: impl IntoIterator<Item = (String, String)>) -> Self {
        for (name, sql) in texts {
            if !self.texts.contains_key(&name) {
                self.learned.insert(name.clone());
                self.texts.insert(name, sql);
            }
        }
        self.index.take();
        self
    }

    /// What the group may learn, if anything.
    #[inline]
    pub fn learning(&self) -> Option<&Arc<Learning>> {
        self.learning.as_ref()
    }

    /// Whether the statement was learned from clients instead of listed.
    pub fn is_learned(&self, name: &str) -> bool {
        self.learned.contains(name)
    }

    /// The name and SQL of each learned statement.
    pub fn learned(&self) -> impl ExactSizeIterator<Item = (&String, &String)> {
        self.learned.iter().map(|name| (name, &self.texts[name]))
    }

    /// The size that counts toward [`MAX_LEARNED_BYTES`](crate::learning::MAX_LEARNED_BYTES).
    pub fn learned_bytes(&self) -> usize {
        self.learned().map(|(_, sql)| sql.len()).sum()
    }

    /// The SQL of each statement, without a terminator, by name.
    pub fn texts(&self) -> &BTreeMap<String, String> {
        &self.texts
    }

    /// Returns the key, as in a read by name, whose result equals that of `read`.
    pub fn key_of(&self, derivation: &Derivation, read: TextRead<'_>) -> Option<String> {
        self.index().key_of(derivation, read)
    }

    /// Where `read` has each parameter of the statement that it matches. `None` if only some values would match.
    pub fn sources_of(&self, derivation: &Derivation, read: TextRead<'_>) -> Option<Vec<Source>> {
        self.index().sources_of(derivation, read)
    }

    /// The name of a statement that `sql` matches with some values.
    pub fn name_of(&self, sql: &str) -> Option<&str> {
        self.index().name_of(sql)
    }

    fn index(&self) -> &ShapeIndex {
        self.index.get_or_init(|| ShapeIndex::new(&self.texts))
    }
}

/// The highest parameter number in `sql`.
pub fn parameter_count(sql: &str) -> usize {
    let parameters = tokenize(sql)
        .into_iter()
        .filter(|token| token.kind == Kind::Parameter);
    let numbers = parameters.map(|token| token.text[1..].parse().unwrap_or(usize::MAX));
    numbers.max().unwrap_or(0)
}

/// What a group may learn.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Learning {
    /// Spelled as in a groups file.
    pub tables: BTreeSet<String>,
    /// Whether a statement may use tables and columns whose names suggest secrets.
    pub includes_secrets: bool,
    /// The names of statements that must not be learned.
    pub excluded: BTreeSet<String>,
}

impl Learning {
    /// Whether it has this table. `is_visible` is whether the table's unqualified name refers to it.
    pub fn has_table(&self, schema: &str, name: &str, is_visible: bool) -> bool {
        let has = |schema: Option<&str>| {
            let (schema, name) = (schema.map(str::to_owned), name.to_owned());
            self.tables
                .contains(&TableName { schema, name }.to_string())
        };
        has(Some(schema)) || is_visible && has(None)
    }

    /// Parses the names of the tables that learned statements may read.
    pub fn table_names(&self) -> Vec<TableName> {
        self.tables
            .iter()
            .map(|it| TableName::parse_or_literal(it))
            .collect()
    }
}
