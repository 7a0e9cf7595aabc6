//! Runs EXPLAIN on a group's statement without a key.
//!
//! No dummy key is valid for every cast, and the planner would prune partitions by it. The key arrays are therefore
//! replaced with placeholders, whose value is unknown at planning time.

use postgres_types::{Kind, Type};
use serde_json::Value;

use super::expression::{KEYS, placeholder};
use super::sql_text::replace_parameters;
use crate::error::{PgError, statement_error};
use crate::pool::connections::Connection;
use crate::pool::one_shot::Raw;
use gcache_core::cache::LoadErrorKind;

/// Settings that keep every partition in the plan and its format predictable.
const SETTINGS: [&str; 4] = [
    "enable_partition_pruning = off",
    "jit = off",
    "max_parallel_workers_per_gather = 0",
    "quote_all_identifiers = off",
];

pub(super) struct ExplainOutput {
    pub(super) plan: Value,
    /// The form of the statement that was planned. It has no parameters, and must not be used to load rows.
    pub(super) statement: String,
    /// A function rejected a NULL key array, so the plan does not show how the keys are used.
    pub(super) hides_keys: bool,
}

/// Whether PostgreSQL rejected the statement, as opposed to being unavailable.
pub(super) fn is_rejection(error: &PgError) -> bool {
    matches!(
        error.kind,
        LoadErrorKind::BadValue | LoadErrorKind::BadStatement
    )
}

/// Plans `statement`, whose parameters have the built-in `types`, under the given planner `settings`.
///
/// To estimate row counts, the planner calls stable functions of a placeholder with NULL. If one rejects that, the
/// statement is planned again with the placeholders in subqueries, which the planner never evaluates.
///
/// # Errors
/// PostgreSQL rejected the statement, or the connection was lost.
pub(super) async fn explain(
    connection: &Connection,
    settings: &[&str],
    statement: &str,
    types: &[Type],
) -> Result<ExplainOutput, PgError> {
    let visible = without_parameters(statement, types, false);
    let first = match explain_as_written(connection, settings, visible).await {
        Err(error) if is_rejection(&error) => error,
        result => return result,
    };
    let hidden = without_parameters(statement, types, true);
    match explain_as_written(connection, settings, hidden).await {
        // An error about the NULL must not mask a real one, such as a missing privilege.
        Err(error) if first.kind != LoadErrorKind::BadValue && is_rejection(&error) => Err(first),
        result => result.map(|explain_output| ExplainOutput {
            hides_keys: true,
            ..explain_output
        }),
    }
}

fn without_parameters(statement: &str, types: &[Type], is_hidden: bool) -> String {
    replace_parameters(statement, |number| {
        let parameter = types.get(number.checked_sub(1)?)?;
        let name = parameter.name();
        Some(if !matches!(parameter.kind(), Kind::Array(_)) {
            placeholder("gcache.parameter", name)
        } else if is_hidden {
            format!("((SELECT {})::pg_catalog.{name})", placeholder(KEYS, name))
        } else {
            placeholder(KEYS, name)
        })
    })
}

/// Plans a statement that has no parameters.
///
/// # Errors
/// PostgreSQL rejected the statement, or the connection was lost.
pub(super) async fn explain_as_written(
    connection: &Connection,
    settings: &[&str],
    statement: String,
) -> Result<ExplainOutput, PgError> {
    let begin = begin(connection, settings);
    let text = format!("EXPLAIN (VERBOSE, FORMAT JSON) {statement}");
    let rows = connection.rows_after(&begin, &text, &[]).await;
    let rows = rows.map_err(|error| statement_error(&error))?;
    let json = rows
        .first()
        .and_then(|row| row.try_get::<_, Raw<'_>>(0).ok());
    let json = json.map(|Raw(json)| String::from_utf8_lossy(json));
    let plan = serde_json::from_str(&json.unwrap_or_default()).unwrap_or_default();
    Ok(ExplainOutput {
        plan,
        statement,
        hides_keys: false,
    })
}

/// The statements that start a read-only transaction with [`SETTINGS`] and `settings`.
pub(super) fn begin(connection: &Connection, settings: &[&str]) -> String {
    let begin = connection.begin.as_deref().unwrap_or("BEGIN READ ONLY");
    let mut begin = begin.to_owned();
    for setting in SETTINGS.iter().chain(settings) {
        begin.extend(["; SET LOCAL ", *setting]);
    }
    begin
}
