//! Checks the cluster-wide connection limit against the limits of a server.

use tokio_postgres::Row;

use super::connections::Connection;
use super::server::Server;
use crate::cache::LoadError;
use crate::origin::postgres::error::of_statement;
use crate::topology::model::connections::NAME;

/// The lowest of `max_connections` minus the reserved slots, the role's limit and the database's limit.
const ROOM: &str = "SELECT least( \
       pg_catalog.current_setting('max_connections')::int8 \
         - pg_catalog.current_setting('superuser_reserved_connections')::int8 \
         - coalesce(pg_catalog.current_setting('reserved_connections', true)::int8, 0), \
       (SELECT nullif(rolconnlimit, -1) FROM pg_catalog.pg_roles WHERE rolname = current_user), \
       (SELECT nullif(datconnlimit, -1) FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()) \
     )::int8";

/// Returns a warning if the server allows fewer than `all` connections.
///
/// # Errors
/// The query failed.
pub(in crate::origin::postgres) async fn crowded(
    server: &Server,
    all: u32,
) -> Result<Option<String>, LoadError> {
    let room = server.ask_aside(async |aside: &Connection| {
        let rows = aside.rows(ROOM, &[]).await;
        rows.map_err(|error| of_statement(&error))
    });
    let room: Option<i64> = room.await?.first().and_then(|row: &Row| row.get(0));
    let lacks = room.filter(|room| *room < i64::from(all));
    Ok(lacks.map(|room| {
        let name = &server.name;
        format!(
            "{name} allows {room} connections, but {NAME} is {all}: lower the setting, or raise the \
             connection limits of the server, role and database"
        )
    }))
}
