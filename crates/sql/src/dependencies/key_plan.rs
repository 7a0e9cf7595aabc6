//! Decides from the keys of changed rows whether a joined result is unaffected. Pure.
//!
//! The reader logs a hash for each key of a changed row, and a node compares them with the hashes of a result's keys.
//! A collision only causes a load. docs/internals/change-stream.md has the argument.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::matching::request::Request;
use crate::model::rows::Row;

/// The size of a hash in the log.
const HASH_BYTES: usize = size_of::<u64>();

/// The columns of a key, and the changes for which it is logged.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyColumns {
    /// In ascending order. Every row has the key without columns.
    pub names: Vec<String>,
    /// If set, an update that provably keeps these columns is not logged.
    pub guard: Option<Vec<String>>,
}

impl KeyColumns {
    /// A key without a guard. `names` must be in ascending order.
    pub fn new(names: Vec<String>) -> Self {
        Self { names, guard: None }
    }
}

/// What the log records about a key besides its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyEvent {
    /// A row was inserted with some value, or updated to it.
    Added,
    /// A row has lost some value.
    Removed,
    /// A row that had NULL in the key was updated or deleted.
    Null,
    /// The stream lacks the old or the new value.
    Unknown,
}

/// The hash of a key's columns, and of the values that were added so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyDigest(pub u64);

impl KeyDigest {
    /// Hashes the column names and the guard, before any value.
    pub fn new(columns: &KeyColumns) -> Self {
        let guard = columns.guard.iter().flatten().map(String::as_str);
        let separator = columns.guard.as_ref().map(|_| "\0guard");
        let names = columns.names.iter().map(String::as_str);
        (names.chain(separator).chain(guard)).fold(Self(0), Self::with)
    }

    /// Adds the text output of the next column.
    pub fn with(self, value: &str) -> Self {
        Self(xxh3_64_with_seed(value.as_bytes(), self.0))
    }

    /// The hash that stands for an event. No text output contains NUL.
    pub fn of_event(self, event: KeyEvent) -> Self {
        Self(xxh3_64_with_seed(&[0, event as u8], self.0))
    }
}

/// The keys on which the results of one statement depend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyPlan {
    /// The number of output columns.
    pub width: usize,
    /// For each table of the statement, the keys of all its occurrences.
    pub tables: Vec<Vec<WatchedKey>>,
    /// Set if the plan holds only for a value that this statement has loaded.
    pub outer_joins: Option<OuterJoins>,
}

/// A plan in the form in which the reader sends it to the nodes.
#[derive(Debug)]
pub struct SharedPlan {
    /// The parsed form of `text`.
    pub plan: KeyPlan,
    /// The plan as JSON.
    pub text: String,
    /// The hash of `text`.
    pub id: u64,
}

impl SharedPlan {
    /// Serializes and hashes a plan.
    pub fn new(plan: KeyPlan) -> Self {
        let text = serde_json::to_string(&plan).expect("a plan is serializable");
        let id = xxh3_64(text.as_bytes());
        Self { plan, text, id }
    }

    /// `None` for an empty text, and for a plan that only a later version understands.
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok().map(Self::new)
    }
}

/// The statement with some inner joins as left joins. Both have the same result if every row found its match.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OuterJoins {
    /// The rewritten statement.
    pub sql: String,
    /// For each of those joins, an output column that is NULL in a row without a match.
    pub(crate) key_outputs: Vec<usize>,
}

/// A key of a table whose changes can affect a result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WatchedKey {
    /// The columns whose values the reader logs.
    pub columns: KeyColumns,
    /// Where to find the values on which a result depends.
    pub values: KeyValues,
    /// The events that affect every result.
    pub events: Vec<KeyEvent>,
}

/// Where a result's values of a key are, with one index for each of its columns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyValues {
    /// The parameters that the key's columns equal.
    Arguments(Vec<usize>),
    /// The output columns that refer to the key, whether or not a row has it.
    References(Vec<usize>),
    /// The output columns of the key itself. A row with NULL there may refer to any missing key.
    Matches(Vec<usize>),
}

impl KeyPlan {
    /// Whether none of the `changed` hashes of this table can affect the result of `request`, which has `rows`.
    pub fn is_unaffected(
        &self,
        table: usize,
        request: &Request<'_>,
        rows: &[Row<'_>],
        changed: &[u8],
    ) -> bool {
        let mut watched = HashSet::with_hasher(foldhash::fast::RandomState::default());
        for key in &self.tables[table] {
            key.add_hashes(request, rows, |digest| {
                watched.insert(digest.0);
            });
        }
        let (hashes, rest) = changed.as_chunks::<HASH_BYTES>();
        rest.is_empty() && (hashes.iter()).all(|it| !watched.contains(&u64::from_le_bytes(*it)))
    }

    /// Whether the rows have the expected columns.
    pub fn fits(&self, rows: &[Row<'_>]) -> bool {
        rows.iter().all(|row| row.width() == self.width)
    }
}

impl OuterJoins {
    /// Whether these rows of [`sql`](Self::sql) are also the result of the original statement.
    pub fn are_matched(&self, rows: &[Row<'_>]) -> bool {
        let is_matched = |row: &Row<'_>| self.key_outputs.iter().all(|it| row.text(*it).is_some());
        rows.iter().all(is_matched)
    }
}

impl WatchedKey {
    fn add_hashes(&self, request: &Request<'_>, rows: &[Row<'_>], mut add: impl FnMut(KeyDigest)) {
        let key = KeyDigest::new(&self.columns);
        for event in self.events.iter().chain([&KeyEvent::Unknown]) {
            add(key.of_event(*event));
        }
        let outputs = match &self.values {
            KeyValues::Arguments(parameters) => {
                let tuples = request.tuples(parameters);
                return tuples.for_each(|values| add(values.fold(key, KeyDigest::with)));
            }
            KeyValues::References(outputs) | KeyValues::Matches(outputs) => outputs,
        };
        for row in rows {
            let with_output = |key: KeyDigest, index: &usize| Some(key.with(&row.text(*index)?));
            match (outputs.iter().try_fold(key, with_output), &self.values) {
                (Some(digest), _) => add(digest),
                (None, KeyValues::Matches(_)) => add(key.of_event(KeyEvent::Added)),
                (None, _) => {}
            }
        }
    }
}
