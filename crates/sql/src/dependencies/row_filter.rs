//! The query that shows whether any changed row can affect a statement's result. Pure.

use std::collections::BTreeMap;

use gcache_types::sql_names::quote_identifier;

/// The conditions under which a row of one table can affect a statement's result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowFilter {
    /// The columns that they read, by name.
    pub columns: BTreeMap<String, FilterColumn>,
    /// For each occurrence of the table, its name in the statement and its condition.
    pub occurrences: Vec<(String, String)>,
}

/// The type of a column that a row filter reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilterColumn {
    /// The SQL for its type and collation.
    pub declaration: String,
    /// Whether the type is based on `json` or `jsonb`.
    pub is_json: bool,
}

/// A query that returns no row if a statement's result is unaffected by some changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowTest {
    /// Empty if there are no changes. Its parameters are the statement's, followed by `rows`.
    pub sql: String,
    /// For each changed table, a JSON array of objects with the text output of its columns.
    pub rows: Vec<String>,
}

impl RowTest {
    /// Adds the changed rows of a table, for a statement with this many parameters.
    pub fn add(&mut self, filter: &RowFilter, rows: String, parameters: usize) {
        self.rows.push(rows);
        let columns = filter.columns.iter().map(|(name, column)| {
            let (name, declaration) = (quote_identifier(name), &column.declaration);
            // Other types get the string through their input function, but these would keep it as a string.
            if column.is_json {
                let value = format!("{name}::{declaration} AS {name}");
                (value, format!("{name} pg_catalog.text"))
            } else {
                (name.clone(), format!("{name} {declaration}"))
            }
        });
        let (values, definitions): (Vec<_>, Vec<_>) = columns.unzip();
        let source = format!(
            "(SELECT {} FROM pg_catalog.json_to_recordset(${}) AS r ({}))",
            values.join(", "),
            parameters + self.rows.len(),
            definitions.join(", ")
        );
        for (alias, condition) in &filter.occurrences {
            let union = if self.sql.is_empty() {
                ""
            } else {
                " UNION ALL "
            };
            let alias = quote_identifier(alias);
            self.sql = format!(
                "{}{union}SELECT 1 AS found FROM {source} AS {alias} WHERE {condition}",
                self.sql
            );
        }
    }

    /// The whole query. PostgreSQL infers the parameter types from the statement, which it neither plans nor runs.
    pub fn query(&self, statement: &str) -> String {
        format!("WITH unused AS (\n{statement}\n) {} LIMIT 1", self.sql)
    }
}
