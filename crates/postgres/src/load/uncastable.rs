//! Determines whether a conversion error was caused by the key or by the row.
//!
//! PostgreSQL reports both alike: "integer out of range" names no value. A key is the cause if one of the query's
//! conversions fails with the same SQLSTATE and message on the key alone. No row can have such a key.

use std::fmt::Write;

use bytes::Bytes;
use postgres_types::Type;
use tokio_postgres::error::{DbError, SqlState};

use crate::error::{PgError, statement_error};
use crate::pool::connections::Connection;

/// The error with which the check reports its result, since a `DO` block returns no rows.
const RESULT_STATE: &str = "GC404";
const RESULT_PREFIX: &str = "gcache found uncastable keys at positions:";

/// A key whose own statement failed.
pub(super) struct FailedKey {
    /// Its number in the load.
    pub(super) number: usize,
    pub(super) key: Bytes,
    pub(super) db_error: Box<DbError>,
    pub(super) error: PgError,
}

/// Whether a conversion can fail with this state: a data exception, or a domain's check.
pub(super) fn is_conversion_error(state: &SqlState) -> bool {
    state.code().starts_with("22") || *state == SqlState::CHECK_VIOLATION
}

/// Returns the indexes of the keys in `failed` that one of `casts` rejects, with one statement for all of them. The
/// query takes its keys as an array of type `array`.
///
/// # Errors
/// The check could not run, as for a role that may not use PL/pgSQL.
pub(super) async fn uncastable(
    connection: &Connection,
    casts: &[String],
    array: &Type,
    failed: &[FailedKey],
) -> Result<Vec<usize>, PgError> {
    let errors = failed
        .iter()
        .map(|FailedKey { db_error, .. }| [db_error.code().code(), db_error.message()].concat());
    let errors: Vec<String> = errors.collect();
    let text = format!(
        "DO $$ DECLARE keys pg_catalog.bytea[] := {keys}; errors pg_catalog.bytea[] := {errors}; \
           casts pg_catalog.bytea[] := {casts}; expression pg_catalog.bytea; positions pg_catalog.text := '{RESULT_PREFIX}'; \
         BEGIN FOR i IN 1..pg_catalog.cardinality(keys) LOOP FOREACH expression IN ARRAY casts LOOP \
           BEGIN EXECUTE pg_catalog.concat('SELECT ', pg_catalog.convert_from(expression, 'UTF8')) \
             USING ARRAY[pg_catalog.convert_from(keys[i], 'UTF8')]::pg_catalog.{array}; \
           EXCEPTION WHEN OTHERS THEN \
             IF pg_catalog.concat(SQLSTATE, SQLERRM) OPERATOR(pg_catalog.=) pg_catalog.convert_from(errors[i], 'UTF8') THEN \
               positions := pg_catalog.concat(positions, ' ', i OPERATOR(pg_catalog.-) 1); EXIT; END IF; END; \
         END LOOP; END LOOP; \
         RAISE USING ERRCODE = '{RESULT_STATE}', MESSAGE = positions; END $$",
        keys = hex_array(failed.iter().map(|failed| &failed.key[..])),
        errors = hex_array(errors.iter().map(String::as_bytes)),
        casts = hex_array(casts.iter().map(String::as_bytes)),
        array = array.name(),
    );
    let Err(error) = connection.rows(&text, &[]).await else {
        return Ok(Vec::new());
    };
    let positions = error
        .as_db_error()
        .and_then(|result| result.message().strip_prefix(RESULT_PREFIX))
        .ok_or_else(|| statement_error(&error))?;
    let positions = positions.split_whitespace();
    Ok(positions.filter_map(|text| text.parse().ok()).collect())
}

/// An SQL array of byte strings. A `DO` block takes no parameters, and hex digits need no quoting.
fn hex_array<'a>(items: impl Iterator<Item = &'a [u8]>) -> String {
    let item = |bytes: &[u8]| {
        let mut hex = String::with_capacity(2 * bytes.len());
        for byte in bytes {
            let _infallible = write!(hex, "{byte:02x}");
        }
        format!("pg_catalog.decode('{hex}', 'hex')")
    };
    format!("ARRAY[{}]", items.map(item).collect::<Vec<_>>().join(", "))
}
