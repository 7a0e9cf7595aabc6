//! Proves that a replica has followed a promotion, for a role that cannot see the replica's timeline.
//!
//! Without `pg_read_all_stats`, a replica reports its old timeline until its next restartpoint, which can take minutes.
//! But any role can end empty transactions on the primary, and read their outcomes on a replica. A *marker* is a series
//! of them that commit or roll back at random. Only a server that has replayed the primary's WAL has the same outcomes.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use tokio_postgres::SimpleQueryMessage;

use super::lineage::PrimaryWal;
use super::{LOGIN_TIMEOUT, POLL_INTERVAL, Replica, Replicas, wal};
use crate::error::{PgError, statement_error, unavailable};
use crate::pool::connections::Connection;
use crate::pool::server::Server;
use gcache_runtime::task::join_all;

/// The number of transactions. The last one commits, so another history matches with a probability of 2⁻³².
const TRANSACTIONS: usize = 33;

/// After so many failed attempts to write a marker, further ones are this far apart, because each may use transaction IDs.
const QUICK_ATTEMPTS: u32 = 3;
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The marker in the WAL of the current primary. Reset it if that WAL may have been lost or replaced.
#[derive(Default)]
pub(super) struct MarkerState {
    marker: Option<Marker>,
    attempts: u32,
    retry_at: Option<Instant>,
}

#[derive(Clone)]
struct Marker {
    /// The primary just before it wrote the marker.
    primary: PrimaryWal,
    /// Each transaction's ID, and whether it committed.
    outcomes: Vec<(i64, bool)>,
}

impl Replicas {
    /// Checks those of `replicas` that report a lower timeline than the primary's. The next sample of one
    /// that has followed shows the primary's timeline.
    pub(super) async fn confirm_timelines(&self, primary: &Server, mut replicas: Vec<&Replica>) {
        let Some(latest) = self.primary.lock().clone() else {
            return;
        };
        let is_behind = |replica: &&Replica| {
            replica
                .status
                .lock()
                .sample
                .as_ref()
                .is_some_and(|(wal, _)| {
                    wal.identity.system_id == latest.identity.system_id
                        && wal.replayed.timeline < latest.inserted.timeline
                })
        };
        replicas.retain(is_behind);
        if replicas.is_empty() {
            return;
        }
        let Some(marker) = self.marker(primary, &latest).await else {
            return;
        };
        let checks = join_all(replicas.iter().map(|replica| replica.check_marker(&marker))).await;
        if checks.contains(&true) {
            self.request_poll();
        }
    }

    /// Returns the marker, and writes it if there is none and the primary is reachable.
    async fn marker(&self, primary: &Server, latest: &PrimaryWal) -> Option<Marker> {
        {
            let mut state = self.marker.lock();
            let is_reachable = wal::sampled_at(latest).elapsed() < POLL_INTERVAL;
            if state.marker.is_some() || state.retry_at > Some(Instant::now()) || !is_reachable {
                return state.marker.clone();
            }
            state.attempts = state.attempts.saturating_add(1);
            state.retry_at =
                (state.attempts >= QUICK_ATTEMPTS).then(|| Instant::now() + RETRY_INTERVAL);
        }
        let limit = primary.response_timeout(LOGIN_TIMEOUT);
        let written = timeout(limit, primary.query_monitor(write)).await;
        let written =
            written.unwrap_or_else(|_| Err(unavailable(format!("no response within {limit:?}"))));
        let marker = written.inspect_err(|error| {
            tracing::warn!(server = %primary.name, %error, "failed to check whether the replicas have followed a promotion");
        });
        let marker = marker
            .ok()
            .filter(|marker| marker.primary.continues(latest))?;
        self.marker.lock().marker = Some(marker.clone());
        Some(marker)
    }
}

impl Replica {
    /// Records the marker's timeline if the replica has the marker. Returns whether it has.
    async fn check_marker(&self, marker: &Marker) -> bool {
        let check = self.server.query_monitor(async |connection| {
            let identity = wal::replica(connection).await?.identity;
            let is_same_database = identity.system_id == marker.primary.identity.system_id;
            Ok((is_same_database && is_replayed(connection, marker).await?)
                .then_some(identity.started))
        });
        // The next poll reports a replica that has failed.
        let Ok(Ok(Some(started))) =
            timeout(self.server.response_timeout(LOGIN_TIMEOUT), check).await
        else {
            return false;
        };
        self.server
            .connections
            .infer_timeline(&started, marker.primary.inserted.timeline);
        true
    }
}

/// Writes a marker in one round trip. Transactions without changes wait for no WAL flush and no synchronous standby.
async fn write(connection: &Connection) -> Result<Marker, PgError> {
    let primary = wal::primary(connection).await?;
    let commits: Vec<bool> = (1..=TRANSACTIONS)
        .map(|number| number == TRANSACTIONS || rand::random())
        .collect();
    let transaction = |&commits: &bool| {
        let end = if commits { "COMMIT" } else { "ROLLBACK" };
        [
            "BEGIN READ ONLY; SELECT pg_catalog.txid_current(); ",
            end,
            ";",
        ]
    };
    let text: String = commits.iter().flat_map(transaction).collect();
    let messages = match connection.client().simple_query(&text).await {
        Ok(messages) => messages,
        Err(error) => {
            // The failed transaction is still open. If this fails too, the connection is closed.
            let _ended = connection.client().simple_query("ROLLBACK").await;
            return Err(statement_error(&error));
        }
    };
    let ids = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok(),
        _ => None,
    });
    let outcomes: Vec<(i64, bool)> = ids.zip(commits).collect();
    if outcomes.len() < TRANSACTIONS {
        return Err(unavailable("PostgreSQL did not return transaction IDs"));
    }
    Ok(Marker { primary, outcomes })
}

async fn is_replayed(connection: &Connection, marker: &Marker) -> Result<bool, PgError> {
    let rows = marker.outcomes.iter().map(|(id, has_committed)| {
        let status = if *has_committed {
            "committed"
        } else {
            "aborted"
        };
        format!("({id}::int8, '{status}')")
    });
    // `txid_status` fails for an ID that the server has not seen.
    let text = format!(
        "SELECT pg_catalog.bool_and(CASE WHEN id < pg_catalog.txid_snapshot_xmax(pg_catalog.txid_current_snapshot()) \
         THEN pg_catalog.txid_status(id) IS NOT DISTINCT FROM status ELSE false END) FROM (VALUES {}) AS m (id, status)",
        rows.collect::<Vec<_>>().join(", ")
    );
    let rows = connection
        .catalog_rows(&text, &[])
        .await
        .map_err(|error| statement_error(&error))?;
    Ok(rows
        .first()
        .is_some_and(|row| matches!(row.try_get(0), Ok(true))))
}
