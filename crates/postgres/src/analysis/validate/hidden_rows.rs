//! Warns about rows that a statement cannot see: those under row-level security, and unpopulated materialized views.
//!
//! The search starts from the names in the statement, because a table with no applicable RLS policy is missing from the
//! plan. The search descends into views and the bodies of SQL and PL/pgSQL functions.

use std::collections::BTreeSet;

use postgres_types::Type;
use tokio_postgres::Row;

use super::explain::{begin, is_rejection};
use super::sql_text::References;
use crate::error::{PgError, statement_error};
use crate::pool::connections::Connection;
use crate::pool::one_shot::Parameter;

/// The maximum function call depth to inspect.
const MAX_CALL_DEPTH: usize = 3;

/// The maximum number of relations that are reported individually.
const MAX_WARNINGS: usize = 8;

/// The parameters of `hidden_rows.sql`.
#[derive(Default)]
struct Names {
    is_function: Vec<bool>,
    schemas: Vec<String>,
    names: Vec<String>,
    callers: Vec<u32>,
}

impl Names {
    /// Adds the names in `sql`, which runs as the role with the OID `caller`, or as the session's role for 0.
    fn add(&mut self, sql: &str, caller: u32) {
        let references = References::parse(sql);
        for (is_function, names) in [(false, references.relations), (true, references.functions)] {
            for name in names {
                self.is_function.push(is_function);
                self.schemas.push(name.schema);
                self.names.push(name.name);
                self.callers.push(caller);
            }
        }
    }

    async fn lookup(&self, connection: &Connection) -> Result<Vec<Row>, PgError> {
        let parameters: [Parameter<'_>; 4] = [
            (&self.is_function, Type::BOOL_ARRAY),
            (&self.schemas, Type::TEXT_ARRAY),
            (&self.names, Type::TEXT_ARRAY),
            (&self.callers, Type::OID_ARRAY),
        ];
        // Without JIT, which the inflated estimates of a recursive query would trigger.
        let begin = begin(connection, &[]);
        let rows =
            connection.catalog_rows_after(&begin, include_str!("hidden_rows.sql"), &parameters);
        rows.await.map_err(|error| statement_error(&error))
    }
}

/// Returns a warning for each relation that hides rows from `statement`.
///
/// # Errors
/// PostgreSQL is unavailable or too slow.
pub(crate) async fn warnings(
    connection: &Connection,
    statement: &str,
) -> Result<Vec<String>, PgError> {
    let (mut names, mut warnings) = (Names::default(), BTreeSet::new());
    names.add(statement, 0);
    for _ in 0..=MAX_CALL_DEPTH {
        if names.names.is_empty() {
            break;
        }
        let rows = match std::mem::take(&mut names).lookup(connection).await {
            // A role that may not read these catalogs can still load rows.
            Err(error) if is_rejection(&error) => {
                let reason = error.message;
                return Ok(vec![format!(
                    "row-level security was not checked: {reason}"
                )]);
            }
            rows => rows?,
        };
        for row in rows {
            if row.get::<_, &str>(0) == "function" {
                names.add(text(&row, 4), row.get(2));
            } else {
                warnings.insert(describe(&row));
            }
        }
    }
    let omitted_count = warnings.len().saturating_sub(MAX_WARNINGS);
    let mut warnings: Vec<String> = warnings.into_iter().take(MAX_WARNINGS).collect();
    if omitted_count > 0 {
        warnings.push(format!(
            "{omitted_count} more relations hide rows from the group"
        ));
    }
    Ok(warnings)
}

/// A text column; empty for NULL, as for an object that was just dropped.
fn text(row: &Row, column: usize) -> &str {
    row.get::<_, Option<&str>>(column).unwrap_or_default()
}

fn describe(row: &Row) -> String {
    let [kind, relation, role, view] = [0, 1, 3, 4].map(|column| text(row, column));
    let reader = if view.is_empty() {
        format!("the role {role}")
    } else {
        format!("the role {role} (the owner of the view {view})")
    };
    match kind {
        "unpopulated" => format!(
            "the materialized view {relation} is not populated, so loads fail; run REFRESH MATERIALIZED VIEW \
             {relation}"
        ),
        "denied" => format!(
            "row-level security hides every row of {relation}, because no policy lets {reader} read it, so \
             existing rows return 404; to allow all rows, run CREATE POLICY gcache_read ON {relation} FOR \
             SELECT TO {role} USING (true)"
        ),
        _ => format!(
            "row-level security policies filter the rows of {relation} for {reader}, so hidden rows return \
             404 or are missing from values, and all clients get that role's result; if this is not \
             intended, add a policy for the role or give it BYPASSRLS"
        ),
    }
}
