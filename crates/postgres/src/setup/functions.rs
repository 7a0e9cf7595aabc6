//! Checks the functions that the reader calls. Hardened and managed servers revoke or replace some of them.

use postgres_types::Type;

use crate::error::PgError;
use crate::pg_error::Cause;
use crate::pool::dial::history::primary_statements;
use crate::pool::one_shot::Parameter;
use crate::publication::server::Server;
use crate::schema::quote::identifier;
use crate::schema::session::Session;
use gcache_core::cache::LoadErrorKind;

const REQUIRED: [&str; 7] = [
    "pg_control_system",
    "pg_create_logical_replication_slot",
    "pg_current_snapshot",
    "pg_current_wal_flush_lsn",
    "pg_current_wal_insert_lsn",
    "pg_current_wal_lsn",
    "pg_logical_emit_message",
];

/// The signatures of the functions named in `$1` that the role `$2` may not execute. The reader calls no
/// overload for `bytea`.
const DENIED: &str = "SELECT p.oid::regprocedure::text FROM pg_catalog.pg_proc p \
    WHERE p.proname = ANY ($1::name[]) AND p.pronamespace = 'pg_catalog'::regnamespace \
    AND 'pg_catalog.bytea'::regtype <> ALL (p.proargtypes) \
    AND NOT pg_catalog.has_function_privilege($2::name, p.oid, 'EXECUTE') ORDER BY 1";

/// Calls the functions that have no side effects, other than those of the timeline.
const POSITIONS: &str = "SELECT pg_catalog.pg_current_snapshot()::text, pg_catalog.pg_current_wal_lsn()::text, \
    pg_catalog.pg_current_wal_flush_lsn()::text WHERE NOT pg_catalog.pg_is_in_recovery()";

/// The reasons why the reader could not call its functions, each with its remedy or the server's error.
///
/// # Errors
/// The database is unavailable.
pub(crate) async fn errors(session: Session<'_>, server: &Server) -> Result<Vec<String>, PgError> {
    let (names, role) = (&REQUIRED[..], &server.role().name);
    let grantee = if server.role().is_new { "public" } else { role };
    let parameters: [Parameter<'_>; 2] = [(&names, Type::TEXT_ARRAY), (&grantee, Type::TEXT)];
    let rows = session.rows(DENIED, &parameters).await?;
    let denied: Vec<&str> = rows.iter().map(|row| row.get(0)).collect();
    if !denied.is_empty() {
        return Ok(vec![format!(
            "follow needs functions that its role may not execute; as a superuser, run: GRANT EXECUTE ON FUNCTION {} \
             TO {};",
            denied.join(", "),
            identifier(role)
        )]);
    }
    // Aurora refuses the WAL functions until logical replication is on, and that setting has an error of its own.
    if !server.is_logical() {
        return Ok(Vec::new());
    }
    let [timeline, fallback] = primary_statements();
    let mut failure = try_statement(session, server, &timeline).await?;
    if failure.is_none() || try_statement(session, server, &fallback).await?.is_none() {
        failure = try_statement(session, server, POSITIONS).await?;
    }
    let message = |cause| format!("follow cannot read the server's WAL position: {cause}");
    Ok(Vec::from_iter(failure.map(message)))
}

/// The server's error, if it refuses the statement.
async fn try_statement(
    session: Session<'_>,
    server: &Server,
    text: &str,
) -> Result<Option<String>, PgError> {
    match session.rows(text, &[]).await {
        Ok(_) => Ok(None),
        // The privileges of the session's role say nothing about the nodes' role.
        Err(error) if error.cause == Cause::PermissionDenied && !server.role().is_session => {
            Ok(None)
        }
        Err(error) if error.cause.is_response() && error.kind != LoadErrorKind::Timeout => {
            Ok(Some(error.message))
        }
        Err(error) => Err(error),
    }
}
