//! Tests a finished setup with the URL that the nodes will use.

use super::administrator::limited;
use super::login::{connect, connect_for};
use crate::pool::dial::connector::Connector;
use crate::pool::dial::dedicated::Purpose;
use crate::url;
use gcache_types::sql_names::TableName;

/// Logs in, reads `table`, compares the searched schemas with `schemas`, and opens a replication connection.
///
/// # Errors
/// The first failure, with its remedy and without credentials.
pub async fn verify_reader(
    text: &str,
    table: &TableName,
    schemas: &[String],
) -> Result<(), String> {
    let address = url::resolve(text)?;
    let tls = Connector::new(&address).map_err(|error| error.to_string())?;
    let session = connect(&address.config, &address.endpoints, &tls).await.map_err(|cause| {
        format!("gcache's role cannot log in: {cause}; allow its password from this host, in pg_hba.conf or the provider's settings")
    })?;
    let path = address
        .search_path
        .as_ref()
        .map(|it| format!("SET search_path = {it};"));
    // The short lock timeout keeps a read of several partitions out of deadlocks.
    let read = format!(
        "{} SET lock_timeout = 750; SELECT FROM {} LIMIT 1",
        path.unwrap_or_default(),
        table.sql()
    );
    let rows = limited(async {
        session.client.batch_execute(&read).await?;
        session
            .client
            .query_typed(
                "SELECT pg_catalog.unnest(pg_catalog.current_schemas(false))",
                &[],
            )
            .await
    })
    .await;
    session.close().await;
    let rows = rows.map_err(|cause| format!("gcache's role cannot read {table}: {cause}"))?;
    let searched: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
    if searched != schemas {
        return Err(format!(
            "gcache's role searches the schemas {searched:?}, but the application {schemas:?}; add the application's \
             search_path to --origin, as in ?search_path=a,b"
        ));
    }
    let session = connect_for(Purpose::Replication, &address.config, &address.endpoints, &tls).await.map_err(|cause| {
        format!(
            "gcache's role cannot open a replication connection: {cause}; it needs the replication privilege, a free \
             WAL sender, and a direct connection"
        )
    })?;
    session.close().await;
    Ok(())
}
