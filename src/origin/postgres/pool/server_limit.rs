//! Checks the cluster-wide connection limit against the limits of a server.

use tokio_postgres::Row;

use super::connections::Connection;
use super::server::Server;
use crate::origin::postgres::error::{PgError, statement_error};
use crate::topology::model::connections::NAME;

/// The lowest of `max_connections` minus the reserved slots, the role's limit and the database's limit.
const LIMIT_QUERY: &str = "SELECT least( \
       pg_catalog.current_setting('max_connections')::int8 \
         - pg_catalog.current_setting('superuser_reserved_connections')::int8 \
         - coalesce(pg_catalog.current_setting('reserved_connections', true)::int8, 0), \
       (SELECT nullif(rolconnlimit, -1) FROM pg_catalog.pg_roles WHERE rolname = current_user), \
       (SELECT nullif(datconnlimit, -1) FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()) \
     )::int8";

/// Returns a warning if the server allows fewer than `cluster_limit` connections.
///
/// # Errors
/// The query failed.
pub(in crate::origin::postgres) async fn limit_warning(
    server: &Server,
    cluster_limit: u32,
) -> Result<Option<String>, PgError> {
    let server_limit = server.query_monitor(async |connection: &Connection| {
        let rows = connection.catalog_rows(LIMIT_QUERY, &[]).await;
        rows.map_err(|error| statement_error(&error))
    });
    let server_limit: Option<i64> = server_limit.await?.first().and_then(|row: &Row| row.get(0));
    let too_low = server_limit.filter(|server_limit| *server_limit < i64::from(cluster_limit));
    Ok(too_low.map(|server_limit| {
        let name = &server.name;
        format!(
            "{name} allows {server_limit} connections, but {NAME} is {cluster_limit}: lower the setting, or raise the \
             connection limits of the server, role and database"
        )
    }))
}
