//! Reads the identity and WAL positions of the primary and of replicas.

use std::sync::LazyLock;

use tokio::time::Instant;
use tokio_postgres::Row;

use super::lineage::{Identity, PrimaryWal, ReplicaWal};
use crate::error::{PgError, statement_error};
use crate::pool::connections::Connection;
use crate::pool::dial::history::STANDBY_TIMELINE;
use gcache_core::cache::LoadErrorKind;
use gcache_core::ownership::replica_fences::Position;

/// The start of the clock that orders samples.
static CLOCK: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The columns that follow the three WAL columns of both statements.
const IDENTITY: &str = "(pg_catalog.pg_control_system()).system_identifier, pg_catalog.current_database()::text, \
     extract(epoch FROM pg_catalog.pg_postmaster_start_time())::text, \
     pg_catalog.to_regproc('aurora_version') IS NOT NULL";

/// The insert position, the timeline and the flush position, each adjusted to one that a replica can replay.
///
/// On an empty page, the insert position is after the page header: 24 bytes, or 40 at the start of a segment. The WAL
/// writer flushes whole pages, so a flush position at a page boundary can be inside a record. It is then moved back two
/// pages, which precedes the start of any ordinary record.
static PRIMARY: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT l - CASE WHEN (l - 40) % f = 0 THEN 40 WHEN (l - 24) % b = 0 THEN 24 ELSE 0 END, \
           ('x' || t)::bit(32)::int4, w - CASE WHEN w % b = 0 THEN 2 * b ELSE 0 END, {IDENTITY} \
         FROM (SELECT pg_catalog.pg_wal_lsn_diff(l, '0/0')::int8 AS l, left(pg_catalog.pg_walfile_name(l), 8) AS t, \
           pg_catalog.pg_wal_lsn_diff(w, '0/0')::int8 AS w, pg_catalog.current_setting('wal_block_size')::int8 AS b, \
           (SELECT setting::int8 FROM pg_catalog.pg_settings WHERE name = 'wal_segment_size') AS f \
           FROM pg_catalog.pg_current_wal_flush_lsn() AS w, pg_catalog.pg_current_wal_insert_lsn() AS l) AS e"
    )
});

/// The replay position, the timeline and the receive position.
static REPLICA: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT CASE WHEN pg_catalog.pg_is_in_recovery() \
           THEN pg_catalog.pg_wal_lsn_diff(pg_catalog.pg_last_wal_replay_lsn(), '0/0')::int8 END, {STANDBY_TIMELINE}, \
           coalesce(pg_catalog.pg_wal_lsn_diff(pg_catalog.pg_last_wal_receive_lsn(), '0/0')::int8, 0), {IDENTITY}"
    )
});

/// The columns of either statement.
struct Columns {
    position: Position,
    other_lsn: u64,
    identity: Identity,
}

/// When a sample of the primary arrived.
pub(super) fn sampled_at(primary: &PrimaryWal) -> Instant {
    *CLOCK + primary.finished_at
}

pub(super) async fn primary(connection: &Connection) -> Result<PrimaryWal, PgError> {
    let columns = query(connection, &PRIMARY).await?;
    Ok(PrimaryWal {
        identity: columns.identity,
        inserted: columns.position,
        flushed: columns.other_lsn,
        finished_at: CLOCK.elapsed(),
    })
}

/// Samples a replica, and records the replay position with the connection, whose later reads are at least that recent.
/// This guarantee is per connection, because a server may have replayed less after a restart.
pub(super) async fn replica(connection: &Connection) -> Result<ReplicaWal, PgError> {
    let started_at = CLOCK.elapsed();
    let columns = query(connection, &REPLICA).await?;
    let mut replayed = columns.position;
    let inferred = connection.inferred_timeline(&columns.identity.started);
    replayed.timeline = replayed.timeline.max(inferred);
    connection.record_replayed(replayed);
    Ok(ReplicaWal {
        identity: columns.identity,
        replayed,
        received: columns.other_lsn,
        started_at,
    })
}

async fn query(connection: &Connection, text: &str) -> Result<Columns, PgError> {
    let rows = connection.catalog_rows(text, &[]).await;
    let rows = rows.map_err(|error| statement_error(&error))?;
    rows.first().and_then(columns).ok_or_else(|| {
        let message = "PostgreSQL did not report a WAL position (LSN): check that origin.url points to the \
            primary and origin.replicas to standbys";
        PgError::new(LoadErrorKind::Unavailable, message)
    })
}

fn columns(row: &Row) -> Option<Columns> {
    let lsn = |column: usize| u64::try_from(row.try_get::<_, i64>(column).ok()?).ok();
    Some(Columns {
        position: Position {
            lsn: lsn(0)?,
            timeline: u32::try_from(row.try_get::<_, i32>(1).ok()?).ok()?,
        },
        other_lsn: lsn(2)?,
        identity: Identity {
            system_id: row.try_get(3).ok()?,
            database: row.try_get(4).ok()?,
            started: row.try_get(5).ok()?,
            is_aurora: row.try_get(6).ok()?,
        },
    })
}
