//! Reads a server's connection limits, and checks the cluster-wide limit against them.

use std::time::Duration;

use tokio::time::Instant;

use super::Server;
use crate::error::{PgError, statement_error, unavailable};
use crate::pool::connections::Connection;
use gcache_core::topology::model::connections::{CONNECTIONS, NAME};

/// Returns the lower of `max_connections` minus the reserved slots and the database's limit, the role's limit, and whether
/// a role with a limit can write. It is then probably the application's role too.
const LIMIT_QUERY: &str = "SELECT least( \
       pg_catalog.current_setting('max_connections')::int8 \
         - pg_catalog.current_setting('superuser_reserved_connections')::int8 \
         - coalesce(pg_catalog.current_setting('reserved_connections', true)::int8, 0), \
       (SELECT nullif(datconnlimit, -1) FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()) \
     )::int8, nullif(rolconnlimit, -1)::int8, rolconnlimit >= 0 AND EXISTS ( \
       SELECT FROM pg_catalog.pg_class c WHERE c.oid >= 16384 AND c.relkind = 'r' \
         AND pg_catalog.has_table_privilege(c.oid, 'INSERT, UPDATE, DELETE')) \
     FROM pg_catalog.pg_roles WHERE rolname = current_user";

/// By default, the cluster uses at most one in this many of the connections that it shares with the application.
const DEFAULT_DIVISOR: u32 = 3;

/// How often the limits are read. A restart, a failover or `ALTER DATABASE` can change them.
const INTERVAL: Duration = Duration::from_secs(300);

/// The outcome of the latest check.
#[derive(Default)]
pub(crate) struct LimitCheck {
    /// The cluster-wide limit that was checked.
    cluster_limit: u32,
    checked_at: Option<Instant>,
    /// What the whole cluster may use, if `cluster_limit` has its default.
    pub(crate) default_limit: Option<u32>,
    /// Set if the server allows fewer connections than the cluster may open.
    pub(crate) warning: Option<String>,
}

impl LimitCheck {
    /// `cluster_limit` is 0 if the cluster has none.
    pub(crate) fn is_due(&self, cluster_limit: u32) -> bool {
        self.cluster_limit != cluster_limit
            || self.checked_at.is_some_and(|at| at.elapsed() >= INTERVAL)
    }

    /// # Errors
    /// The query failed.
    pub(crate) async fn run(server: &Server, cluster_limit: u32) -> Result<Self, PgError> {
        let rows = server.query_monitor(async |connection: &Connection| {
            let rows = connection.catalog_rows(LIMIT_QUERY, &[]).await;
            rows.map_err(|error| statement_error(&error))
        });
        let row = rows.await?.pop();
        let row = row.ok_or_else(|| unavailable("the session's role does not exist"))?;
        let [of_server, of_role] = [0, 1].map(|column| {
            let limit = row.get::<_, Option<i64>>(column);
            limit.map_or(u32::MAX, |limit| u32::try_from(limit).unwrap_or(0))
        });
        let allowed = of_server.min(of_role);
        let shared = if row.get(2) { allowed } else { of_server };
        let default_limit =
            (cluster_limit == CONNECTIONS).then(|| CONNECTIONS.min(shared / DEFAULT_DIVISOR));
        let warning = (allowed < default_limit.unwrap_or(cluster_limit)).then(|| {
            let name = &server.name;
            format!(
                "{name} allows {allowed} connections, but {NAME} is {cluster_limit}: lower the setting, or raise the \
                 connection limits of the server, role and database"
            )
        });
        Ok(Self {
            cluster_limit,
            checked_at: Some(Instant::now()),
            default_limit,
            warning,
        })
    }
}
