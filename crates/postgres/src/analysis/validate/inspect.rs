//! The findings of `group plan` and `group apply` for one group.
//!
//! The statement is only planned, never executed, and the catalog is only read.

use postgres_types::Type;

use super::explain::explain;
use super::plan_tree::PlanTree;
use super::scans::{self, quote};
use super::tables::{Table, format_names, tables};
use super::{indexes, spellings};
use crate::analysis::keys::array_types;
// A cycle: building a plan runs the checks that can refuse it, and these warnings are about the finished plan.
use crate::analysis::plan::Plan;
use crate::error::{PgError, bad_statement, catalog_error};
use crate::pool::connections::Connection;
use gcache_core::topology::model::follow::FollowAction;
use gcache_core::topology::model::group::{GroupDefinition, GroupSource};
use gcache_runtime::task::boxed;
use gcache_types::sql_names::TableName;

/// Returns the warnings for a group, or fails with the reason why the group is unusable.
pub(crate) async fn warnings(
    connection: &Connection,
    definition: &GroupDefinition,
    is_read_only: bool,
) -> Result<Vec<String>, PgError> {
    let plan = boxed(Plan::build(connection, definition)).await?;
    let mut types = array_types(&plan.key_types);
    types.push(Type::INT8);
    let explain_output = explain(connection, scans::SETTINGS, &plan.text, &types).await?;
    let tree = PlanTree::from_json(&explain_output.plan);
    if plan.is_batch_dependent && tree.limits_final_result() {
        return Err(bad_statement(
            "the query has a LIMIT or OFFSET that applies across all keys, so a load of several keys would \
             miss rows; to limit rows per key, use DISTINCT ON or a LIMIT in a LATERAL subquery",
        ));
    }
    let source_table = match &definition.source {
        GroupSource::Table { table, .. } => Some(TableName::parse_or_literal(table).sql()),
        GroupSource::Query { .. } | GroupSource::Statements(_) => None,
    };
    let tables = tables(connection, &tree, source_table).await?;
    let full_scan = indexes::warning(connection, &definition.source, &tree, &tables).await?;
    let is_indexed = full_scan.is_none();
    let mut warnings = plan.warnings.clone();
    warnings.extend(full_scan);
    match &definition.source {
        GroupSource::Table { key_columns, .. } => {
            if is_indexed && !plan.is_unique && matches!(&tables[..], [only] if only.has_storage) {
                warnings.push(not_unique(key_columns));
            }
            warnings.extend((!plan.is_exact).then(|| INEXACT_KEY.to_owned()));
            warnings.extend(tree.locks_rows().then(|| LOCKING_VIEW.to_owned()));
        }
        GroupSource::Statements(_) => {}
        GroupSource::Query {
            statement,
            key_type,
        } => {
            let cause = spellings::cause(connection, statement, *key_type, &explain_output).await?;
            if let Some(cause) = cause {
                warnings.push(several_spellings(definition, &cause)?);
            }
        }
    }
    if !is_read_only {
        warnings.extend(may_write(connection, &tables).await?);
    }
    Ok(warnings)
}

/// Returns the warning for a query in which several keys match one row. Fails if `follow` derives keys from columns.
fn several_spellings(definition: &GroupDefinition, cause: &str) -> Result<String, PgError> {
    let problem = format!("{cause}, so different spellings of a key can match the same row, but");
    let mut tables = definition.follow.iter().flat_map(|follow| &follow.tables);
    if tables.any(|table| matches!(table.action, FollowAction::Keys { .. })) {
        return Err(bad_statement(format!(
            "{problem} follow invalidates only the spelling in the row; compare the key unchanged and set key_type \
             to the column's type, or follow the tables with reset = true"
        )));
    }
    Ok(format!(
        "{problem} an invalidation removes only the spelling that it names; use one spelling in both readers and \
         writers, or invalidate each"
    ))
}

const INEXACT_KEY: &str = "the key column is citext or has a nondeterministic collation, but only the stored \
    spelling of a key is served and others return 404; use the stored spelling in both readers and writers";

const LOCKING_VIEW: &str = "the view locks rows, so loads fail because gcache is read-only; remove FOR UPDATE \
    and FOR SHARE from it";

fn not_unique(key_columns: &[String]) -> String {
    let names: Vec<_> = key_columns.iter().map(|name| quote(name)).collect();
    format!(
        "no unique index covers {}, so a key that matches more than one row returns 502; add a unique index",
        names.join(", ")
    )
}

async fn may_write(connection: &Connection, tables: &[Table]) -> Result<Option<String>, PgError> {
    const TEXT: &str = "SELECT rolsuper FROM pg_catalog.pg_roles WHERE rolname = current_user";
    const REMEDY: &str = "gcache only reads, but a read-only role limits the damage from misuse: grant only \
        SELECT, or set origin.read_only = true to suppress this warning";
    let rows = connection.catalog_rows(TEXT, &[]).await;
    let rows = rows.map_err(|error| catalog_error(&error))?;
    if rows.first().is_some_and(|row| row.get(0)) {
        let text = format!("the database role is a superuser and can write to any table; {REMEDY}");
        return Ok(Some(text));
    }
    let writable = tables.iter().filter(|table| table.is_writable);
    let writable: Vec<String> = writable.map(|table| table.name.clone()).collect();
    Ok((!writable.is_empty()).then(|| {
        format!(
            "the database role has write privileges on {}; {REMEDY}",
            format_names(writable)
        )
    }))
}
