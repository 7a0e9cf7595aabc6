//! Explains why a role cannot read a table, with the statements that fix it. Pure.

use gcache_postgres::catalog::{RowSecurity, Table};
use gcache_types::sql_names::{quote_identifier, spelling};

/// Returns the reason that no row of `table` can be read, if there is one.
pub(super) fn unreadable_reason(table: &Table) -> Option<String> {
    let is_denied =
        !table.columns.is_empty() && !table.columns.iter().any(|column| column.is_readable);
    let select = is_denied.then(|| format!("SELECT ON {}", table.qualified_name().sql()));
    if !table.has_schema_usage {
        let usage = format!("USAGE ON SCHEMA {}", quote_identifier(&table.schema));
        let advice = grant_advice(table, std::iter::once(usage).chain(select));
        Some(format!("no USAGE privilege on its schema {advice}"))
    } else if is_denied {
        Some(format!(
            "no SELECT privilege {}",
            grant_advice(table, select)
        ))
    } else if table.row_security == RowSecurity::HidesAll {
        let role = spelling(&table.role);
        Some(format!(
            "row-level security hides every row from role {role}; add a SELECT policy for it"
        ))
    } else if !table.is_populated {
        Some("materialized view without data; run REFRESH MATERIALIZED VIEW".to_owned())
    } else {
        None
    }
}

/// Formats a hint with the role that lacks `privileges` and the statements that grant them.
pub(super) fn grant_advice(table: &Table, privileges: impl IntoIterator<Item = String>) -> String {
    let role = quote_identifier(&table.role);
    let grants = privileges
        .into_iter()
        .map(|privilege| format!("GRANT {privilege} TO {role}"));
    let grants: Vec<_> = grants.collect();
    format!(
        "for role {}; run {}",
        spelling(&table.role),
        grants.join("; ")
    )
}
