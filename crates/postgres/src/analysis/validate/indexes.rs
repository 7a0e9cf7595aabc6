//! Warns about scans that the key does not narrow, and suggests an index or a cast.

use std::collections::BTreeMap;

use postgres_types::Type;

use super::plan_tree::{Node, PlanTree};
use super::scans::{Operand, compared_operands, quote, relation, wasted_rows};
use super::tables::{MAX_NAMED_TABLES, Table, format_names};
use crate::error::{PgError, catalog_error};
use crate::pool::connections::Connection;
use crate::pool::one_shot::Parameter;
use gcache_core::topology::model::group::GroupSource;

/// The rows of one table, including its partitions, that a load may scan without a warning.
const MAX_SCANNED_ROWS: f64 = 1_000.0;

struct FullScan<'a> {
    table: &'a Table,
    node: &'a Node<'a>,
    rows: f64,
}

/// Returns a warning if a load examines many rows regardless of its keys.
///
/// # Errors
/// The system catalog cannot be read.
pub(super) async fn warning(
    connection: &Connection,
    source: &GroupSource,
    plan: &PlanTree<'_>,
    tables: &[Table],
) -> Result<Option<String>, PgError> {
    let by_root = full_scans(plan, tables);
    if by_root.is_empty() {
        return Ok(None);
    }
    let mut scanned = Vec::new();
    for scan in by_root.iter().flatten() {
        scanned.push(format!("{} (about {:.0} rows)", scan.table.name, scan.rows));
    }
    let mut remedies = Vec::new();
    for scans in by_root.iter().take(MAX_NAMED_TABLES) {
        let operands = compared_operands(plan, scans[0].node);
        remedies.push(remedy(connection, source, scans[0].table, &operands).await?);
    }
    Ok(Some(format!(
        "no usable index for the key, so every load does a full scan of {}; {}",
        format_names(scanned),
        remedies.join("; ")
    )))
}

/// The scans that examine too many rows, grouped by the root of their partition tree. No group is empty.
fn full_scans<'a>(plan: &'a PlanTree<'a>, tables: &'a [Table]) -> Vec<Vec<FullScan<'a>>> {
    let tables: BTreeMap<_, _> = tables
        .iter()
        .map(|table| ((table.schema.as_str(), table.relation.as_str()), table))
        .collect();
    let mut by_root: BTreeMap<&str, Vec<FullScan<'a>>> = BTreeMap::new();
    for node in &plan.nodes {
        let Some(&table) = relation(node).and_then(|name| tables.get(&name)) else {
            continue;
        };
        let rows = wasted_rows(plan, node, table.rows);
        if rows > 0.0 {
            let scans = by_root.entry(&table.root).or_default();
            scans.push(FullScan { table, node, rows });
        }
    }
    let total = |scans: &[FullScan<'_>]| scans.iter().map(|scan| scan.rows).sum::<f64>();
    let groups = by_root.into_values();
    groups
        .filter(|scans| total(scans) > MAX_SCANNED_ROWS)
        .collect()
}

async fn remedy(
    connection: &Connection,
    source: &GroupSource,
    table: &Table,
    operands: &[Operand],
) -> Result<String, PgError> {
    let root = &table.root;
    let is_query = matches!(source, GroupSource::Query { .. });
    let (mut steps, mut targets, mut is_indexed) = (Vec::new(), Vec::new(), false);
    for operand in operands {
        let Some(name) = &operand.column else {
            targets.push(operand.sql.clone());
            continue;
        };
        let column = column(connection, table, name).await?;
        let needs_cast = operand.is_cast && !column.is_text;
        if needs_cast && !is_query {
            // A view casts the column, and a table group has no query to change.
            targets.push(operand.sql.clone());
            continue;
        }
        if needs_cast {
            steps.push(format!(
                "the column {} of {root} is cast for the comparison, so cast the other side instead, as in \
                 $1::{}[]",
                quote(name),
                column.type_name
            ));
        }
        is_indexed = column.leads_index && operands.len() == 1;
        targets.push(quote(name));
    }
    let keys = if is_query {
        "the keys in $1"
    } else {
        "the key"
    };
    if targets.is_empty() {
        steps.push(format!(
            "compare an indexed column of {root} with {keys} by equality, with no LIMIT, window function \
             or aggregate in between"
        ));
    } else if !is_indexed {
        let targets = targets.join(", ");
        steps.push(format!(
            "to look up {keys}, run CREATE INDEX ON {root} ({targets})"
        ));
    } else if steps.is_empty() {
        steps.push(format!(
            "the index on {root} ({}) does not narrow the scan, so check the collation of the comparison \
             and run ANALYZE",
            targets[0]
        ));
    }
    Ok(steps.join(", and "))
}

#[derive(Default)]
struct Column {
    /// The type name without a length modifier, which would truncate keys.
    type_name: String,
    /// A cast to text does not prevent the use of an index.
    is_text: bool,
    leads_index: bool,
}

async fn column(connection: &Connection, table: &Table, name: &str) -> Result<Column, PgError> {
    const TEXT: &str = "SELECT pg_catalog.format_type(b.oid, -1), b.oid IN ('text'::regtype, 'varchar'::regtype), \
           EXISTS (SELECT FROM pg_catalog.pg_index i WHERE i.indrelid = a.attrelid \
             AND i.indkey[0] = a.attnum AND i.indisvalid AND i.indpred IS NULL) \
         FROM pg_catalog.pg_attribute a JOIN pg_catalog.pg_type t ON t.oid = a.atttypid, \
           LATERAL (SELECT coalesce(nullif(t.typbasetype, 0), t.oid)) AS b (oid) \
         WHERE a.attrelid = $1 AND a.attname = $2";
    let parameters: [Parameter<'_>; 2] = [(&table.oid, Type::OID), (&name, Type::TEXT)];
    let rows = connection.catalog_rows(TEXT, &parameters).await;
    let rows = rows.map_err(|error| catalog_error(&error))?;
    Ok(rows.first().map_or_else(Column::default, |row| Column {
        type_name: row.get(0),
        is_text: row.get(1),
        leads_index: row.get(2),
    }))
}
