//! Finds the columns and whole rows that a query refers to. It may find too many, never too few. Pure.

use std::collections::{BTreeMap, BTreeSet};

use pg_query::protobuf::SubLinkType;
use serde_json::Value;

use super::{items, last_name, names, parse, text, walk};
use crate::dependencies::derive::Refusal;
use gcache_types::sql_names::MAX_IDENTIFIER_BYTES;

/// The name of a table, and those of its columns.
pub type Table<'a> = (&'a str, BTreeSet<&'a str>);

/// The names in one query, whatever their scope.
#[derive(Clone, Debug, Default)]
pub struct References {
    /// Each with its qualifier, or an empty string.
    columns: BTreeSet<(String, String)>,
    /// The tables or CTEs that each name in a `FROM` clause stands for.
    ranges: BTreeMap<String, BTreeSet<String>>,
    /// The tables or CTEs whose columns get aliases by position.
    renamed: BTreeSet<String>,
    /// The unqualified names that may denote called functions.
    pub functions: BTreeSet<String>,
    /// The unqualified names of the types that it mentions.
    pub types: BTreeSet<String>,
    /// Whether it has `*`, `NATURAL JOIN` or an alias of a join.
    has_wildcard: bool,
    /// Whether it has a window function or `ARRAY(SELECT …)`.
    pub exposes_order: bool,
}

impl References {
    /// Needs a stack of [`STACK_BYTES`](crate::dependencies::derive::STACK_BYTES).
    pub fn of(sql: &str) -> Result<Self, Refusal> {
        let mut found = Self::default();
        walk(&parse(sql)?, &mut |kind, node| {
            found.add(kind, node);
            true
        });
        Ok(found)
    }

    fn add(&mut self, kind: &str, node: &Value) {
        match kind {
            "AStar" => self.has_wildcard = true,
            "ColumnRef" => {
                let mut parts = names(&node["fields"]);
                let mut last = || parts.pop().unwrap_or_default().to_owned();
                self.columns.insert((last(), last()));
            }
            "RangeVar" => {
                let (table, alias) = (text(&node["relname"]), &node["alias"]);
                let name = alias["aliasname"].as_str().unwrap_or(table);
                self.ranges
                    .entry(folded(name))
                    .or_default()
                    .insert(folded(table));
                if !items(&alias["colnames"]).is_empty() {
                    self.renamed.insert(folded(table));
                }
            }
            "JoinExpr" => {
                self.has_wildcard |= node["is_natural"] == true || node["alias"].is_object();
                let merged = names(&node["using_clause"]).into_iter();
                self.columns
                    .extend(merged.map(|it| (it.to_owned(), String::new())));
            }
            "FuncCall" => self
                .functions
                .extend([last_name(&node["funcname"]).to_owned()]),
            // `(value).f` can call a function.
            "AIndirection" => self
                .functions
                .extend(names(&node["indirection"]).into_iter().map(str::to_owned)),
            "TypeName" | "type_name" => self.types.extend([last_name(&node["names"]).to_owned()]),
            "over" => self.exposes_order = true,
            "SubLink" => {
                self.exposes_order |= node["sub_link_type"] == SubLinkType::ArraySublink as i32
            }
            _ => {}
        }
    }

    /// The names that may be columns.
    pub fn columns(&self) -> impl Iterator<Item = &String> {
        self.columns.iter().map(|(name, _)| name)
    }

    /// Whether it may depend on columns of the table that it does not name.
    pub fn may_read_rows(&self, (table, columns): &Table<'_>) -> bool {
        let table = folded(table);
        let is_table = |name: &str| {
            self.ranges
                .get(&folded(name))
                .is_some_and(|it| it.contains(&table))
        };
        let is_row_type = |name: &String| {
            let element = name.strip_prefix('_').unwrap_or(name);
            folded(name) == table || folded(element) == table
        };
        self.has_wildcard
            || self.renamed.contains(&table)
            || self.types.iter().any(is_row_type)
            || self
                .columns
                .iter()
                .any(|(name, qualifier)| match &**qualifier {
                    "" => is_table(name),
                    // `t.f` can also call the function `f(t)`.
                    _ => is_table(qualifier) && !columns.contains(&**name),
                })
    }
}

/// A form that is equal for all spellings of a name. The server's encoding determines whether it folds the case of other
/// letters than ASCII, and after how many characters it truncates.
fn folded(name: &str) -> String {
    let limit = if name.is_ascii() {
        MAX_IDENTIFIER_BYTES
    } else {
        MAX_IDENTIFIER_BYTES / 4
    };
    name.chars()
        .take(limit)
        .flat_map(char::to_lowercase)
        .collect()
}
