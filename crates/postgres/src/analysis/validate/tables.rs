//! Reads the size and privileges of the tables in a plan from the catalog.

use postgres_types::Type;

use super::plan_tree::PlanTree;
use super::scans::relations;
use crate::error::{PgError, catalog_error};
use crate::pool::connections::Connection;
use crate::pool::one_shot::Parameter;

/// The maximum number of tables that one warning names.
pub(super) const MAX_NAMED_TABLES: usize = 3;

pub(super) struct Table {
    pub(super) oid: u32,
    pub(super) schema: String,
    pub(super) relation: String,
    /// Qualified and quoted as SQL.
    pub(super) name: String,
    /// The name of the partitioned table at the top of a partition's tree; otherwise `name`.
    pub(super) root: String,
    /// The planner's estimate.
    pub(super) rows: f64,
    pub(super) is_writable: bool,
    /// False for views and foreign tables.
    pub(super) has_storage: bool,
}

/// Returns the tables that `plan` scans, followed by the relation with the SQL name `source_table` if it is not among
/// them. That relation can be a view, which has its own privileges.
///
/// # Errors
/// The system catalog cannot be read.
pub(super) async fn tables(
    connection: &Connection,
    plan: &PlanTree<'_>,
    source_table: Option<String>,
) -> Result<Vec<Table>, PgError> {
    // As in the planner: rows per page at the last ANALYZE, times the current pages. Before that, 100 bytes per row.
    const TEXT: &str = "SELECT c.oid, n.nspname::text, c.relname::text, \
           pg_catalog.format('%I.%I', n.nspname, c.relname), \
           (pg_catalog.pg_identify_object(c.tableoid, coalesce(pg_catalog.pg_partition_root(c.oid)::oid, c.oid), 0)).identity, \
           coalesce(CASE WHEN c.relpages > 0 AND c.reltuples >= 0 \
             THEN c.reltuples::float8 * pg_catalog.pg_relation_size(c.oid) \
               / pg_catalog.current_setting('block_size')::float8 / c.relpages \
             ELSE pg_catalog.pg_relation_size(c.oid)::float8 / 100 END, 0), \
           pg_catalog.has_table_privilege(c.oid, 'INSERT, UPDATE, DELETE, TRUNCATE') \
             OR pg_catalog.has_any_column_privilege(c.oid, 'INSERT, UPDATE'), \
           c.relkind IN ('r', 'p', 'm') \
         FROM (SELECT c.oid FROM unnest($1, $2) AS t (s, r) \
           JOIN pg_catalog.pg_namespace n ON n.nspname = t.s \
           JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = t.r \
           UNION SELECT pg_catalog.to_regclass($3)::oid) AS t \
         JOIN pg_catalog.pg_class c ON c.oid = t.oid JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
         ORDER BY c.oid = pg_catalog.to_regclass($3), n.nspname, c.relname";
    let (schemas, names): (Vec<&str>, Vec<&str>) = relations(plan).into_iter().unzip();
    let parameters: [Parameter<'_>; 3] = [
        (&schemas, Type::TEXT_ARRAY),
        (&names, Type::TEXT_ARRAY),
        (&source_table, Type::TEXT),
    ];
    let rows = connection.catalog_rows(TEXT, &parameters).await;
    let rows = rows.map_err(|error| catalog_error(&error))?;
    let table = |row: &tokio_postgres::Row| Table {
        oid: row.get(0),
        schema: row.get(1),
        relation: row.get(2),
        name: row.get(3),
        root: row.get::<_, Option<String>>(4).unwrap_or_default(),
        rows: row.get(5),
        is_writable: row.get(6),
        has_storage: row.get(7),
    };
    Ok(rows.iter().map(table).collect())
}

/// Joins the first few names, and counts the rest.
pub(super) fn format_names(mut names: Vec<String>) -> String {
    let omitted_count = names.len().saturating_sub(MAX_NAMED_TABLES);
    names.truncate(MAX_NAMED_TABLES);
    let text = names.join(", ");
    match omitted_count {
        0 => text,
        omitted_count => format!("{text} and {omitted_count} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_names_a_few_tables_and_counts_the_rest() {
        let names = |count: usize| (0..count).map(|index| format!("t{index}")).collect();
        assert_eq!(format_names(names(3)), "t0, t1, t2");
        assert_eq!(format_names(names(5)), "t0, t1, t2 and 2 more");
    }
}
