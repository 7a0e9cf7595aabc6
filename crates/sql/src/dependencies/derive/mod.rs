//! Derives the rows on which a statement depends, from its parse tree and the catalog. Pure.
//!
//! Each *occurrence* of a table starts with a table-wide dependency, which is always sound. It is narrowed to
//! `column = $n` only if removing all other rows from that occurrence cannot change the result. `select` and
//! `condition` collect such facts, and `narrow` chooses among them. `expression` refuses unknown syntax, and `calls`
//! refuses code that is not immutable. `conjuncts` and `lookups` collect the conditions and the joins with which a result
//! can be revalidated.

mod calls;
mod condition;
mod conjuncts;
mod expression;
mod fields;
mod lookups;
mod narrow;
mod scope;
mod select;
mod types;

use std::collections::{BTreeMap, BTreeSet};

use pg_query::NodeEnum;
use pg_query::protobuf::{Node, SelectStmt};

pub use self::conjuncts::Conjunct;
use self::conjuncts::Reference;
use self::lookups::{Joins, Lookups};
use self::narrow::Fact;
pub use self::narrow::{Equality, Narrowed};
use self::scope::{Operand, Scope};
pub(crate) use self::select::check_read_only;
pub use self::types::Symbols;
use crate::model::derivation::{ParameterType, ValueType};

/// The stack that [`derive()`] needs for its deepest input in an unoptimized build.
pub const STACK_BYTES: usize = 64 << 20;

/// The limit of the text that is parsed for one statement, including its views.
const MAX_PARSED_BYTES: usize = 256 << 10;

/// The limit of visited nodes and columns. Views and CTEs count once per reference, which can be exponential.
const MAX_STEPS: usize = 200_000;

/// The limit of nested queries, including views and CTEs.
const MAX_DEPTH: usize = 32;

/// The limit of table occurrences.
const MAX_OCCURRENCES: usize = 256;

const TOO_COMPLEX: &str = "it is too large or too deeply nested to analyze, with its views";

/// Why a statement cannot be cached.
pub type Refusal = String;

/// A table or view.
#[derive(Clone, Debug, Default)]
pub struct Relation {
    /// The unquoted name of its schema.
    pub schema: String,
    /// Unquoted and unqualified.
    pub name: String,
    /// Whether its unqualified name refers to it.
    pub is_visible: bool,
    /// In their order. A column that must not narrow a dependency has the type `Other`.
    pub columns: Vec<(String, ValueType)>,
    /// The real type of each column that has `Other` only because the stream can lose its old value, by name.
    pub masked_types: BTreeMap<String, ValueType>,
    /// The name and type OID of each column, in the relation's own order.
    pub types: Vec<(String, u32)>,
    /// The column names of each unique key, the primary key first.
    pub unique_keys: Vec<Vec<String>>,
    /// Empty unless it has a primary key that holds for all its rows.
    pub primary_key: Vec<String>,
    /// The columns of each foreign key that allows no NULL, with the name of its target.
    pub required_references: Vec<(Vec<String>, String)>,
    /// The query of a view.
    pub definition: Option<String>,
}

/// What a statement reads and calls.
#[derive(Debug)]
pub struct Analysis {
    /// One for each occurrence of a table.
    pub reads: Vec<Narrowed>,
    /// The conditions on single occurrences, from which row filters are built.
    pub conjuncts: Vec<Conjunct>,
    /// How it finds rows by key, from which its key plan is built.
    pub lookups: Lookups,
    /// The indexes of the relation and the column that the first output column has, if it is a plain column.
    pub first_column: Option<(usize, usize)>,
    /// The unqualified names that may denote functions, operators or types.
    pub names: BTreeSet<String>,
    /// The user-defined functions that it may run, each with whether it returns a set.
    pub functions: BTreeMap<u32, bool>,
    /// Whether a text argument may be converted to a date or time.
    pub parses_dates: bool,
    /// The array parameters that are compared with an integer column.
    pub integer_lists: BTreeSet<usize>,
    /// The text array parameters that are compared for equality with a text column.
    pub text_lists: BTreeSet<usize>,
}

/// Analyzes a statement that PostgreSQL has accepted with these parameter types. `relations` must have all user
/// relations that it reads. Its calls are checked only if `symbols` covers the [`Analysis::names`] of an earlier analysis.
/// Needs a stack of [`STACK_BYTES`].
pub fn derive(
    sql: &str,
    parameters: &[ParameterType],
    relations: &[Relation],
    symbols: &Symbols,
) -> Result<Analysis, Refusal> {
    let mut walker = Walker {
        parameters,
        relations,
        symbols,
        ..Walker::default()
    };
    let tree = walker.parse(sql)?;
    let outputs = walker.select(&tree, &Scope::default())?.columns;
    let first_column = match outputs.as_deref() {
        Some(
            [
                (
                    _,
                    Some(Operand::Column {
                        occurrence, column, ..
                    }),
                ),
                ..,
            ],
        ) => Some((walker.occurrences[*occurrence], *column)),
        _ => None,
    };
    Ok(Analysis {
        first_column,
        lookups: walker.lookups(sql, &tree, &outputs.unwrap_or_default()),
        reads: narrow::solve(&walker.occurrences, &walker.facts, parameters, relations),
        conjuncts: walker.conjuncts,
        names: walker.names,
        functions: walker.functions,
        parses_dates: walker.parses_dates,
        integer_lists: walker.integer_lists,
        text_lists: walker.text_lists,
    })
}

/// Checks that `sql` is one `SELECT` that neither locks nor writes at its top level. Needs a stack of [`STACK_BYTES`].
pub fn check_syntax(sql: &str) -> Result<(), Refusal> {
    parse_read_only(sql).map(drop)
}

/// Like [`check_syntax`], and returns the parse tree.
pub(crate) fn parse_read_only(sql: &str) -> Result<Box<SelectStmt>, Refusal> {
    let query = Walker::default().parse(sql)?;
    check_read_only(&query).and(Ok(query))
}

/// The state of one analysis. The submodules add its methods.
#[derive(Default)]
struct Walker<'c> {
    parameters: &'c [ParameterType],
    relations: &'c [Relation],
    symbols: &'c Symbols,
    /// The index in `relations` of each occurrence.
    occurrences: Vec<usize>,
    /// The facts that hold for every row that affects the result.
    facts: Vec<Fact>,
    conjuncts: Vec<Conjunct>,
    /// The number of conjuncts that were converted to SQL.
    printed: usize,
    /// The depth of each occurrence's query. `None` once its columns may differ from those of its rows.
    depths: Vec<Option<usize>>,
    /// The visited column references. `None` stands for a subquery, or for anything else that no conjunct may read.
    references: Vec<Option<Reference>>,
    joins: Joins,
    names: BTreeSet<String>,
    functions: BTreeMap<u32, bool>,
    parses_dates: bool,
    /// The number of expressions so far that may have the type `time`, which their category does not tell from a timestamp.
    time_uses: usize,
    integer_lists: BTreeSet<usize>,
    text_lists: BTreeSet<usize>,
    /// The number of window functions and grouping sets so far.
    barriers: usize,
    parsed_bytes: usize,
    steps: usize,
    depth: usize,
}

impl Walker<'_> {
    fn parse(&mut self, sql: &str) -> Result<Box<SelectStmt>, Refusal> {
        self.parsed_bytes += sql.len();
        if self.parsed_bytes > MAX_PARSED_BYTES {
            return Err(TOO_COMPLEX.into());
        }
        let parsed = pg_query::parse(sql, 0).map_err(|error| match error {
            pg_query::Error::Parse(message)
                if message.contains(" at ") && !message.contains("exhausted") =>
            {
                message
            }
            _ => TOO_COMPLEX.into(),
        });
        let mut statements = parsed?.protobuf.stmts;
        match statements.pop().and_then(|it| it.stmt?.node) {
            Some(NodeEnum::SelectStmt(select)) if statements.is_empty() => Ok(select),
            _ => Err("it is not a single SELECT".into()),
        }
    }

    fn spend(&mut self, steps: usize) -> Result<(), Refusal> {
        self.steps += steps;
        if self.steps > MAX_STEPS
            || self.depth > MAX_DEPTH
            || self.occurrences.len() > MAX_OCCURRENCES
        {
            return Err(TOO_COMPLEX.into());
        }
        Ok(())
    }
}

/// The content of an optional child node.
pub(crate) fn child(node: &Option<Box<Node>>) -> Option<&NodeEnum> {
    node.as_ref()?.node.as_ref()
}

/// The parts of a qualified name, or a list of names. `*` becomes an empty string, which no identifier is.
pub(crate) fn names(nodes: &[Node]) -> Vec<&str> {
    let names = nodes.iter().map(|node| match &node.node {
        Some(NodeEnum::String(name)) => name.sval.as_str(),
        _ => "",
    });
    names.collect()
}

pub(crate) fn last_name(nodes: &[Node]) -> &str {
    names(nodes).pop().unwrap_or_default()
}
