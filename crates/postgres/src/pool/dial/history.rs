//! Reads a server's system identifier and timeline.
//!
//! A role or pooler that may not read them gets `None`, and the server is then used unchecked.

use tokio_postgres::{Client, Error, SimpleQueryMessage};

use crate::pool::catalog_path::CATALOG_PATH;
use gcache_core::topology::model::databases::History;

const PRIMARY: &str = "SELECT (pg_catalog.pg_control_system()).system_identifier, \
     ('x' || left(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn()), 8))::bit(32)::int8 \
     WHERE NOT pg_catalog.pg_is_in_recovery()";

/// An SQL expression for a standby's timeline. The WAL receiver shows a promotion at once, but only to members of
/// `pg_read_all_stats`. The control file may show it only after the next restartpoint.
pub(crate) const STANDBY_TIMELINE: &str = "greatest( \
     (SELECT received_tli FROM pg_catalog.pg_stat_wal_receiver), \
     (pg_catalog.pg_control_recovery()).min_recovery_end_timeline, \
     (pg_catalog.pg_control_checkpoint()).timeline_id)::int4";

/// A primary's system identifier and timeline; `None` on a standby.
pub(crate) async fn read_primary(client: &Client) -> Option<History> {
    try_read_primary(client).await.ok().flatten()
}

/// As [`read_primary`], with the server's error.
pub(crate) async fn try_read_primary(client: &Client) -> Result<Option<History>, Error> {
    match query(client, PRIMARY).await {
        Err(error) if error.as_db_error().is_some() => {
            let fallback = query(client, &primary_from_control_file()).await;
            fallback.map_err(|_| error)
        }
        result => result,
    }
}

/// The statements that read a primary's history. The second is for services that refuse `pg_walfile_name`.
pub(crate) fn primary_statements() -> [String; 2] {
    [PRIMARY.to_owned(), primary_from_control_file()]
}

/// A promotion stores its timeline as that of the minimum recovery point, until the next checkpoint records it.
/// The recovery point is therefore read first.
fn primary_from_control_file() -> String {
    format!(
        "SELECT (pg_catalog.pg_control_system()).system_identifier, {STANDBY_TIMELINE}, \
         pg_catalog.pg_current_wal_insert_lsn() WHERE NOT pg_catalog.pg_is_in_recovery()"
    )
}

/// A standby's system identifier and timeline.
pub(super) async fn read_standby(client: &Client) -> Option<History> {
    let text =
        format!("SELECT (pg_catalog.pg_control_system()).system_identifier, {STANDBY_TIMELINE}");
    query(client, &text).await.ok().flatten()
}

async fn query(client: &Client, text: &str) -> Result<Option<History>, Error> {
    // A brief lock on the catalog must not leave the server unchecked.
    let text = format!("SET LOCAL lock_timeout = 0; {CATALOG_PATH}; {text}");
    let messages = client.simple_query(&text).await?;
    Ok(messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(History {
            system_id: row.get(0)?.parse().ok()?,
            timeline: row.get(1)?.parse().ok()?,
        }),
        _ => None,
    }))
}
