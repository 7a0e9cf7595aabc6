//! Finds the columns that a group can read, from the parse trees of its queries. It may name too many, never too few. Pure.

use std::collections::BTreeSet;

use super::rules::Definition;
use crate::schema::relations::{Kind as RelationKind, Relations};
use gcache_core::topology::model::group::{GroupSource, GroupValue};
use gcache_sql::dependencies::derive::Refusal;
use gcache_sql::dependencies::syntax::references::References;

/// What a group reads of its tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    /// At most the columns with these names.
    Columns {
        names: BTreeSet<String>,
        /// Whether a value of its results may depend on the physical order of rows, which any update can change.
        may_show_order: bool,
    },
    /// Whole rows.
    Rows,
    /// Whole rows and the labels of enums, as far as is known: it has views, policies or functions.
    Unknown,
}

impl Usage {
    /// The usage of the group's own definition, without the functions and row types that it depends on. `queries` has one
    /// item for each of its queries.
    pub(crate) fn of(definition: &Definition<'_>, queries: &[Result<References, Refusal>]) -> Self {
        let mut tables = Vec::new();
        for relation in definition.relations.all() {
            if relation.kind == RelationKind::View || relation.has_row_security {
                return Self::Unknown;
            }
            let columns = relation.columns.iter().map(|column| &*column.name);
            tables.push((&*relation.table.name, columns.collect()));
        }
        let actions = definition.entries.iter().map(|entry| &entry.action);
        let mut names: BTreeSet<String> = actions
            .flat_map(|action| action.columns().to_vec())
            .collect();
        let (mut reads_rows, mut may_show_order) = (false, false);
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
        for query in queries {
            let Ok(query) = query else {
                return Self::Unknown;
            };
            if query
                .functions
                .iter()
                .chain(query.columns())
                .any(|name| name.starts_with("enum_"))
            {
                return Self::Unknown;
            }
            reads_rows |= tables.iter().any(|it| query.may_read_rows(it));
            may_show_order |= shows_order(query, definition.relations);
            names.extend(query.columns().cloned());
        }
        if reads_rows {
            Self::Rows
        } else {
            Self::Columns {
                names,
                may_show_order,
            }
        }
    }

    pub(super) fn may_read(&self, column: &str) -> bool {
        match self {
            // The server's encoding determines how it folds and truncates other names.
            Self::Columns { names, .. } => {
                names.contains(column)
                    || !column.is_ascii() && names.iter().any(|it| !it.is_ascii())
            }
            Self::Rows | Self::Unknown => true,
        }
    }

    /// See [`Self::Columns`].
    pub(super) fn may_show_order(&self) -> bool {
        !matches!(
            self,
            Self::Columns {
                may_show_order: false,
                ..
            }
        )
    }

    /// The columns that it may read among those of a table, or `None` for all.
    pub(super) fn read_among<'a>(
        &self,
        columns: impl Iterator<Item = &'a str>,
    ) -> Option<BTreeSet<String>> {
        let (read, unread): (Vec<_>, Vec<_>) = columns.partition(|name| self.may_read(name));
        (!unread.is_empty()).then(|| read.into_iter().map(str::to_owned).collect())
    }
}

fn shows_order(query: &References, relations: &Relations) -> bool {
    const ROUNDING: [&str; 7] = ["sum", "avg", "stddev", "var", "regr_", "corr", "covar_"];
    let is_float = |name: &str| ["float4", "float8"].contains(&name);
    let mut columns = relations.all().flat_map(|it| &it.columns);
    let has_floats = query
        .types
        .iter()
        .chain(&query.functions)
        .any(|it| is_float(it))
        || columns
            .any(|it| is_float(&it.base.name) && query.columns().any(|name| *name == it.name));
    // `s.json_agg` calls the function too.
    query.exposes_order
        || query.columns().any(|name| name.ends_with("_agg"))
        || query.functions.iter().any(|name| {
            name.contains("_agg")
                || ["any_value", "xmlagg"].contains(&&**name)
                || has_floats && ROUNDING.iter().any(|it| name.starts_with(it))
        })
}
