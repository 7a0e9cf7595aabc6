//! Reads a server's system identifier and timeline.
//!
//! A role or pooler that may not read them gets `None`, and the server is then used unchecked.

use tokio_postgres::{Client, SimpleQueryMessage};

use crate::topology::model::databases::History;

const PRIMARY: &str = "SELECT (pg_catalog.pg_control_system()).system_identifier, \
     ('x' || left(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn()), 8))::bit(32)::int8 \
     WHERE NOT pg_catalog.pg_is_in_recovery()";

/// An SQL expression for a standby's timeline. The WAL receiver shows a promotion at once, but only to members of
/// `pg_read_all_stats`. The control file may show it only after the next restartpoint.
pub(in crate::origin::postgres) const STANDBY_TIMELINE: &str = "greatest( \
     (SELECT received_tli FROM pg_catalog.pg_stat_wal_receiver), \
     (pg_catalog.pg_control_recovery()).min_recovery_end_timeline, \
     (pg_catalog.pg_control_checkpoint()).timeline_id)::int4";

/// A primary's system identifier and timeline; `None` on a standby.
pub(in crate::origin::postgres) async fn read_primary(client: &Client) -> Option<History> {
    query(client, PRIMARY).await
}

/// A standby's system identifier and timeline.
pub(super) async fn read_standby(client: &Client) -> Option<History> {
    let text =
        format!("SELECT (pg_catalog.pg_control_system()).system_identifier, {STANDBY_TIMELINE}");
    query(client, &text).await
}

async fn query(client: &Client, text: &str) -> Option<History> {
    // A brief lock on the catalog must not leave the server unchecked.
    let text = format!("SET LOCAL lock_timeout = 0; {text}");
    let messages = client.simple_query(&text).await.ok()?;
    let row = messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    })?;
    Some(History {
        system_id: row.get(0)?.parse().ok()?,
        timeline: row.get(1)?.parse().ok()?,
    })
}
