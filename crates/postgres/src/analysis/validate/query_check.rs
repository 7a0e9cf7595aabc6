//! Checks a group's query by planning it. Every node does this before it loads the group.

use postgres_types::{Kind, Type};

use super::batch_dependence::{self, OPAQUE_USE, Probe};
use super::explain::{explain, explain_as_written, is_rejection};
use super::plan_tree::PlanTree;
use super::scans::relations;
use super::sql_text::has_locking_clause;
use crate::error::{Cause, PgError, bad_statement, statement_error};
use crate::pool::connections::Connection;
use crate::pool::one_shot::Parameter;

pub(crate) struct CheckedQuery {
    /// The query without parameters, for determining its column types.
    pub(crate) plannable: String,
    pub(crate) reads_partitions: bool,
    /// A warning if a key's result can depend on the other keys. Each statement must then have one key.
    pub(crate) batch_warning: Option<String>,
}

/// Checks `query`, whose parameter has the built-in type `array`.
///
/// # Errors
/// The query is invalid or locks rows, the role lacks a privilege, or PostgreSQL is unavailable.
pub(crate) async fn check_query(
    connection: &Connection,
    query: &str,
    array: &Type,
) -> Result<CheckedQuery, PgError> {
    let locks_rows = || {
        bad_statement(
            "the query locks rows, but gcache is read-only: remove FOR UPDATE and FOR SHARE",
        )
    };
    // Plan the query on its own first, so that only a complete statement is later embedded in another.
    let explain_output = match explain(connection, &[], query, std::slice::from_ref(array)).await {
        // Locking needs the UPDATE privilege, and granting that would not help.
        Err(error) if error.cause == Cause::PermissionDenied && has_locking_clause(query) => {
            return Err(locks_rows());
        }
        result => result?,
    };
    let plan = PlanTree::from_json(&explain_output.plan);
    if plan.locks_rows() {
        return Err(locks_rows());
    }
    let reads_partitions = reads_partitions(connection, &plan).await?;
    let reason = batch_dependence(connection, query, array).await?;
    Ok(CheckedQuery {
        plannable: explain_output.statement,
        reads_partitions,
        batch_warning: reason.map(|reason| {
            format!(
                "a value can depend on the other keys of its batch, because {reason}; the group is loaded one \
                 key at a time, which takes more statements; to allow batches, compute each value in a \
                 LATERAL subquery over `unnest($1)`, or partition or group by the key"
            )
        }),
    })
}

async fn batch_dependence(
    connection: &Connection,
    query: &str,
    array: &Type,
) -> Result<Option<&'static str>, PgError> {
    let Kind::Array(key) = array.kind() else {
        return Ok(Some(OPAQUE_USE));
    };
    let probe = Probe::new(query, key.name());
    let statement = probe.statement.clone();
    match explain_as_written(connection, batch_dependence::SETTINGS, statement).await {
        Ok(explain_output) => Ok(probe.dependence(&PlanTree::from_json(&explain_output.plan))),
        Err(error) if is_rejection(&error) => Ok(Some(OPAQUE_USE)),
        Err(error) => Err(error),
    }
}

async fn reads_partitions(connection: &Connection, plan: &PlanTree<'_>) -> Result<bool, PgError> {
    const TEXT: &str = "SELECT coalesce(bool_or(c.relispartition), false) \
         FROM unnest($1, $2) AS t (s, r) JOIN pg_catalog.pg_namespace n ON n.nspname = t.s \
         JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = t.r";
    let (schemas, tables): (Vec<&str>, Vec<&str>) = relations(plan).into_iter().unzip();
    if tables.is_empty() {
        return Ok(false);
    }
    let parameters: [Parameter<'_>; 2] =
        [(&schemas, Type::TEXT_ARRAY), (&tables, Type::TEXT_ARRAY)];
    let rows = connection.catalog_rows(TEXT, &parameters).await;
    let rows = rows.map_err(|error| statement_error(&error))?;
    Ok(rows.first().is_some_and(|row| row.get(0)))
}
