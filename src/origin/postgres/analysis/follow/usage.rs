//! Finds the columns that a group can read, from the text of its queries. It may name too many, never too few. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::catalog::{Kind as RelationKind, Relations};
use super::rules::Definition;
use crate::sql_lexer::{Token, tokenize};
use crate::topology::model::group::{GroupSource, GroupValue};

/// PostgreSQL truncates a longer identifier.
const MAX_IDENTIFIER_BYTES: usize = 63;

/// The keywords that can follow a table without an alias.
const AFTER_TABLE: [&str; 18] = [
    "where",
    "join",
    "on",
    "using",
    "left",
    "right",
    "inner",
    "full",
    "cross",
    "group",
    "order",
    "limit",
    "offset",
    "having",
    "window",
    "union",
    "except",
    "intersect",
];

/// What a group reads of its tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Usage {
    /// At most the columns with these names.
    Columns(BTreeSet<String>),
    /// Whole rows.
    Rows,
    /// Whole rows and the labels of enums, as far as is known: it has views, policies or functions.
    Unknown,
}

/// The column names of the tables with each name.
type Tables<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

impl Usage {
    /// The usage of the group's own definition, without the functions and row types that it depends on.
    pub(super) fn of(definition: &Definition<'_>) -> Self {
        let mut tables = Tables::new();
        for relation in definition.relations.all() {
            if relation.kind == RelationKind::View || relation.has_row_security {
                return Self::Unknown;
            }
            let columns = relation.columns.iter().map(|column| &*column.name);
            tables
                .entry(&relation.table.name)
                .or_default()
                .extend(columns);
        }
        let actions = definition.entries.iter().map(|entry| &entry.action);
        let mut names: BTreeSet<String> = actions
            .flat_map(|action| action.columns().to_vec())
            .collect();
        let mut reads_rows = false;
        match definition.source {
            GroupSource::Query { .. } | GroupSource::Statements(_) => {}
            GroupSource::Table {
                key_columns, value, ..
            } => {
                names.extend(key_columns.iter().cloned());
                match value {
                    GroupValue::Column(name) => names.extend([name.clone()]),
                    GroupValue::Columns(columns) => names.extend(columns.iter().cloned()),
                    GroupValue::Row => reads_rows = true,
                }
            }
        }
        for tokens in definition.queries().into_iter().map(tokenize) {
            let identifiers: Vec<String> = tokens.iter().filter_map(Token::identifier).collect();
            if identifiers.iter().any(|name| name.starts_with("enum_")) {
                return Self::Unknown;
            }
            let is_inexact = |name: &String| {
                name.len() > MAX_IDENTIFIER_BYTES || name.contains('\\') || name == "uescape"
            };
            reads_rows |= identifiers.iter().any(is_inexact) || may_read_rows(&tokens, &tables);
            names.extend(identifiers);
        }
        if reads_rows {
            Self::Rows
        } else {
            Self::Columns(names)
        }
    }

    pub(super) fn may_read(&self, column: &str) -> bool {
        match self {
            Self::Columns(names) => names.contains(column),
            Self::Rows | Self::Unknown => true,
        }
    }

    /// Whether a value of its results may depend on the physical order of rows, which any update can change.
    pub(super) fn may_show_order(&self, relations: &Relations) -> bool {
        const ROUNDING: [&str; 7] = ["sum", "avg", "stddev", "var", "regr_", "corr", "covar_"];
        let Self::Columns(names) = self else {
            return true;
        };
        let is_float = |name: &str| ["float", "float4", "float8", "real", "double"].contains(&name);
        let mut columns = relations.all().flat_map(|it| &it.columns);
        let has_floats = names.iter().any(|it| is_float(it))
            || columns.any(|it| names.contains(&it.name) && is_float(&it.base.name));
        names.iter().any(|name| {
            name.contains("_agg")
                || ["any_value", "array", "over", "xmlagg"].contains(&&**name)
                || has_floats && ROUNDING.iter().any(|it| name.starts_with(it))
        })
    }

    /// The columns that it may read among those of a table, or `None` for all.
    pub(super) fn read_among<'a>(
        &self,
        columns: impl Iterator<Item = &'a str>,
    ) -> Option<BTreeSet<String>> {
        // In some encodings, PostgreSQL folds the case of other letters too.
        let (read, unread): (Vec<_>, Vec<_>) =
            columns.partition(|name| self.may_read(name) || !name.is_ascii());
        (!unread.is_empty()).then(|| read.into_iter().map(str::to_owned).collect())
    }
}

/// Whether a query may depend on columns that it does not name.
fn may_read_rows(tokens: &[Token<'_>], tables: &Tables<'_>) -> bool {
    let is_at =
        |index: usize, texts: &[&str]| tokens.get(index).is_some_and(|token| token.is_any(texts));
    let name_at = |index: usize| tokens.get(index).and_then(Token::identifier);
    // The positions at which FROM or JOIN names a table or its alias, and the columns that each such name has.
    let (mut declarations, mut ranges) =
        (BTreeSet::new(), BTreeMap::<String, BTreeSet<&str>>::new());
    // For each open parenthesis, whether it starts a subquery.
    let mut parentheses = Vec::new();
    for (index, token) in tokens.iter().enumerate() {
        let previous = index.wrapping_sub(1);
        if token.is("(") {
            parentheses.push(is_at(index + 1, &["select", "with"]));
        } else if token.is(")") {
            parentheses.pop();
        }
        let is_wildcard =
            token.is("*") && is_at(previous, &["select", "all", "distinct", ",", ".", ")"]);
        // A join in parentheses can have an alias.
        let is_nested_join = token.is("join") && parentheses.last() == Some(&false);
        if is_wildcard || is_nested_join || token.is_any(&["natural", "table"]) {
            return true;
        }
        if !token.is_any(&["from", "join"]) || is_at(previous, &["distinct"]) {
            continue;
        }
        let table = index + if is_at(index + 2, &["."]) { 3 } else { 1 };
        let Some(columns) = name_at(table).and_then(|name| tables.get(&*name)) else {
            continue;
        };
        // An alias can follow the star that includes inheritance children.
        if is_at(table + 1, &["*"]) {
            return true;
        }
        let alias = table + 1 + usize::from(is_at(table + 1, &["as"]));
        let alias = Some(alias).filter(|alias| !is_at(*alias, &AFTER_TABLE));
        for (position, name) in [Some(table), alias]
            .into_iter()
            .filter_map(|at| Some((at?, name_at(at?)?)))
        {
            // A list of column aliases refers to columns by position.
            if is_at(position + 1, &["("]) {
                return true;
            }
            declarations.insert(position);
            ranges.entry(name).or_default().extend(columns);
        }
    }
    // Any other mention of a table must select one of its columns: `t.f` can also call the function `f(t)`.
    (0..tokens.len())
        .filter(|index| !declarations.contains(index))
        .any(|index| {
            let columns =
                name_at(index).and_then(|name| ranges.get(&name).or_else(|| tables.get(&*name)));
            let column = name_at(index + 2).filter(|_| is_at(index + 1, &["."]));
            columns.is_some_and(|columns| column.is_none_or(|column| !columns.contains(&*column)))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_query_that_names_all_its_columns_reads_no_rows() {
        let tables = Tables::from([("t", ["k", "v"].into()), ("u", ["k", "w"].into())]);
        let reads_rows = |query| may_read_rows(&tokenize(query), &tables);
        for query in [
            "SELECT k, v * 2 FROM t WHERE k = ANY($1)",
            "SELECT a.k, u.w FROM public.t AS a JOIN u ON u.k = a.k JOIN u b USING (k)",
            "SELECT k, (SELECT count(*) FROM u JOIN t x ON x.k = u.k) FROM \"t\"",
        ] {
            assert!(!reads_rows(query), "{query}");
        }
        for query in [
            "SELECT * FROM t",
            "SELECT DISTINCT ON (k) * FROM t",
            "SELECT k, ROW(a.*)::text FROM t a",
            "SELECT k, to_jsonb(t) FROM t",
            "SELECT k, a::text FROM t AS a",
            "SELECT k, a::text FROM t * a",
            "SELECT k, a.to_jsonb FROM t a",
            "SELECT k, NULL IS DISTINCT FROM t FROM t",
            "SELECT k, w FROM t NATURAL JOIN u",
            "SELECT x, y FROM t a (x, y)",
            "SELECT k, s::text FROM (TABLE t) s",
            "SELECT k, b::text FROM t, u b",
            "SELECT k, b::text FROM ONLY u b",
            "SELECT k, j::text FROM ((SELECT 1 k) s JOIN u USING (k)) j",
            "SELECT k, json_populate_record(NULL::public.u, '{}')::text FROM t",
        ] {
            assert!(reads_rows(query), "{query}");
        }
    }
}
