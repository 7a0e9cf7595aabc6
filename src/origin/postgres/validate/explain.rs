//! Runs EXPLAIN on a group's statement without knowing a valid key.

use postgres_types::Type;

use crate::cache::{LoadError, LoadErrorKind};
use crate::origin::postgres::error::of_statement;
use crate::origin::postgres::pool::connections::Connection;
use crate::origin::postgres::query::one_shot::{Parameter, Raw};

/// Returns the plan of `statement` as JSON, and the form of the statement that PostgreSQL accepted with the sample keys
/// in the first parameter. `begin` opens a transaction around it.
///
/// The planner evaluates casts and immutable functions of a parameter, so a valid statement such as
/// `id = ANY($1::uuid[])` can reject the sample. It is then planned again with the keys hidden in a subquery.
///
/// # Errors
/// What PostgreSQL reports about the statement as written, or a lost connection.
pub(in crate::origin::postgres) async fn explain(
    connection: &Connection,
    begin: Option<&str>,
    statement: &str,
    parameters: &[Parameter<'_>],
) -> Result<(String, String), LoadError> {
    let is_rejection = |error: &LoadError| {
        matches!(
            error.kind,
            LoadErrorKind::BadValue | LoadErrorKind::BadStatement
        )
    };
    let first = match explain_once(connection, begin, statement, parameters).await {
        Err(error) if is_rejection(&error) => error,
        result => return Ok((result?, statement.to_owned())),
    };
    let opaque = hide_keys(statement, &parameters[0].1);
    match explain_once(connection, begin, &opaque, parameters).await {
        Ok(plan) => Ok((plan, opaque)),
        // An error about the sample must not mask a real one, such as a missing privilege.
        Err(error) if first.kind == LoadErrorKind::BadValue || !is_rejection(&error) => Err(error),
        Err(_) => Err(first),
    }
}

/// Wraps each `$1` in a subquery, which EXPLAIN does not evaluate. The result is only planned, never used to load rows.
fn hide_keys(statement: &str, array: &Type) -> String {
    let subquery = format!("((SELECT $1)::pg_catalog.{})", array.name());
    let is_word = |c: char| c.is_alphanumeric() || "_'\"".contains(c);
    let (mut hidden, mut copied) = (String::new(), 0);
    for (at, parameter) in statement.match_indices("$1") {
        let end = at + parameter.len();
        if !statement[..at].ends_with(is_word) && !statement[end..].starts_with(is_word) {
            hidden.extend([&statement[copied..at], &subquery]);
            copied = end;
        }
    }
    hidden + &statement[copied..]
}

/// Returns PostgreSQL's plan of a statement, as JSON.
async fn explain_once(
    connection: &Connection,
    begin: Option<&str>,
    statement: &str,
    parameters: &[Parameter<'_>],
) -> Result<String, LoadError> {
    let text = format!("EXPLAIN (VERBOSE, FORMAT JSON) {statement}");
    let rows = match begin {
        Some(begin) => connection.rows_after(begin, &text, parameters).await,
        None => connection.rows(&text, parameters).await,
    };
    let rows = rows.map_err(|error| of_statement(&error))?;
    let plan = rows
        .first()
        .and_then(|row| row.try_get::<_, Raw<'_>>(0).ok());
    let plan = plan.map(|Raw(plan)| String::from_utf8_lossy(plan).into_owned());
    Ok(plan.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_key_parameter_is_hidden() {
        assert_eq!(
            hide_keys("a$1 '$1' $10 ANY($1::uuid[]) $2", &Type::TEXT_ARRAY),
            "a$1 '$1' $10 ANY(((SELECT $1)::pg_catalog._text)::uuid[]) $2"
        );
    }
}
