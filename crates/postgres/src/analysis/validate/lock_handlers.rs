//! Finds functions whose exception handlers would turn the sessions' short lock timeout into a value.

use postgres_types::Type;

use super::explain::{begin, is_rejection};
use crate::error::{PgError, statement_error};
use crate::pool::connections::Connection;
use crate::pool::one_shot::Parameter;
use gcache_types::sql_lexer::{Token, tokenize};

/// Returns a row if the [`names`] of a statement, as `$1`, lead to such a function.
pub(crate) const QUERY: &str = include_str!("lock_handlers.sql");

pub(crate) fn names(statement: &str) -> Vec<String> {
    let tokens = tokenize(statement);
    tokens.iter().filter_map(Token::identifier).collect()
}

/// Returns a warning if `statement` can reach such a function. It must then run without a lock timeout.
///
/// # Errors
/// PostgreSQL is unavailable or too slow.
pub(crate) async fn warning(
    connection: &Connection,
    statement: &str,
) -> Result<Option<String>, PgError> {
    let names = names(statement);
    let parameters: [Parameter<'_>; 1] = [(&names, Type::TEXT_ARRAY)];
    let begin = begin(connection, &[]);
    let rows = connection.catalog_rows_after(&begin, QUERY, &parameters);
    let reason = match rows.await.map_err(|error| statement_error(&error)) {
        Ok(rows) => rows.first().map(|row| {
            let function: &str = row.get(0);
            format!("the function {function} may catch a lock timeout in an exception handler")
        }),
        // A role that may not read these catalogs can still load rows.
        Err(error) if is_rejection(&error) => Some(format!(
            "its functions could not be checked for exception handlers ({})",
            error.message
        )),
        Err(error) => return Err(error),
    };
    Ok(reason.map(|reason| {
        format!("the group keeps its connections while it waits for a lock, which can delay other groups, because {reason}")
    }))
}
