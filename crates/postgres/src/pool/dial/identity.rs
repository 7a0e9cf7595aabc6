//! Reads a session's database identity, and decides whether a new connection may be used.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error, SimpleQueryMessage, SimpleQueryRow};

use super::dedicated::Purpose;
use super::opened::Opened;
use super::{DialerState, update_outcome};
use crate::error::{ConnectError, unavailable};
use crate::pool::catalog_path::{catalog_query, use_catalog_path};
use crate::pool::session::Session;
use crate::timelines::ObservedIdentity;
use crate::url::Endpoint;
use gcache_core::topology::model::audit_log::shortened;
use gcache_core::topology::model::databases::History;
use gcache_core::topology::model::identity::{DatabaseIdentity, MAX_TEXT_BYTES, ServerRun};
use gcache_types::hash::content_hash;

/// Each session has its own temporary schema, so that is omitted.
const QUERY: &str = "SELECT oid, datname, path.schemas, (extract(epoch FROM started) * 1000000)::int8, \
      (extract(epoch FROM pg_catalog.clock_timestamp() - started) * 1000)::int8, path.setting \
    FROM pg_catalog.pg_database, pg_catalog.pg_postmaster_start_time() AS started, \
      (SELECT coalesce(pg_catalog.array_agg(s ORDER BY n), '{}'), \
         pg_catalog.concat(pg_catalog.string_agg(pg_catalog.quote_ident(s) || ', ', '' ORDER BY n), 'pg_temp') \
       FROM pg_catalog.unnest(pg_catalog.current_schemas(false)) WITH ORDINALITY AS u(s, n) \
       WHERE s !~ '^pg_temp_') AS path(schemas, setting) \
    WHERE datname = pg_catalog.current_database()";

/// The length of the hash that ends an abbreviated list of schemas.
const HASH_BYTES: usize = 32;

/// The session's part of an identity.
pub(crate) struct SessionIdentity {
    row: SimpleQueryRow,
    sent_at: Instant,
}

/// Reads a session's identity. `None` if the role may not read it, and the session is then used unchecked.
pub(crate) async fn read(
    client: &Client,
    session: &Session,
) -> Result<Option<SessionIdentity>, Error> {
    let is_refused = |code: &SqlState| {
        [
            SqlState::INSUFFICIENT_PRIVILEGE,
            SqlState::UNDEFINED_FUNCTION,
            SqlState::FEATURE_NOT_SUPPORTED,
        ]
        .contains(code)
    };
    // A brief lock on the catalog must not fail the login.
    let query = format!(
        "SET LOCAL lock_timeout = 0{}; {}; {}",
        session.local_search_path(),
        use_catalog_path(true),
        catalog_query(QUERY)
    );
    let sent_at = Instant::now();
    let messages = match client.simple_query(&query).await {
        Err(error) if error.code().is_some_and(is_refused) => return Ok(None),
        result => result?,
    };
    let rows = messages.into_iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    });
    // The first row is that of the search path.
    Ok(rows.map(|row| SessionIdentity { row, sent_at }).nth(1))
}

impl SessionIdentity {
    /// Completes the identity. `is_primary_only` is whether the URL must always lead to the same server.
    pub(crate) fn complete(
        &self,
        history: Option<History>,
        is_primary_only: bool,
    ) -> Option<ObservedIdentity> {
        let number = |column: usize| self.row.get(column)?.parse::<i64>().ok();
        let started_at_unix_us = number(3)?;
        let server = |history: History| ServerRun {
            timeline: history.timeline,
            started_at_unix_us,
        };
        Some(ObservedIdentity {
            identity: DatabaseIdentity {
                system_id: history.map_or(0, |history| history.system_id),
                oid: number(0)?.try_into().ok()?,
                name: shortened(self.row.get(1)?, MAX_TEXT_BYTES).into(),
                schemas: abbreviated(self.row.get(2)?),
                server: history.filter(|_| is_primary_only).map(server),
            },
            search_path: self.row.get(5)?.into(),
            uptime: Duration::from_millis(number(4)?.try_into().unwrap_or(0)),
            sent_at: self.sent_at,
        })
    }
}

/// Limits the length of `text`, keeping different texts different.
fn abbreviated(text: &str) -> Arc<str> {
    if text.len() <= MAX_TEXT_BYTES {
        return text.into();
    }
    let hash = u128::from_be_bytes(content_hash(text.as_bytes()));
    let start = shortened(text, MAX_TEXT_BYTES - HASH_BYTES);
    format!("{start}{hash:032x}").into()
}

impl DialerState {
    /// Accepts a server, unless it is a former primary or has a different database from the cluster's.
    pub(super) async fn accept(
        &self,
        host: usize,
        endpoint: &Endpoint,
        opened: &Opened,
    ) -> Result<(), ConnectError> {
        let accepted_at = if self.role.is_primary {
            let accepted_at = self.accept_primary(host, endpoint, opened).await?;
            *self.accepted_at.lock() = Some((host, accepted_at));
            accepted_at
        } else {
            let accepted_at = Instant::now();
            self.accept_secondary_url(opened.history)?;
            if let Some(observed) =
                (opened.observed.as_ref()).filter(|_| self.purpose == Purpose::Pool)
            {
                let result = self.role.timelines.admit_replica(&observed.identity);
                result.map_err(ConnectError::misconfigured)?;
            }
            accepted_at
        };
        self.last_login.record(endpoint, opened);
        update_outcome(|outcome| outcome.accepted_at = Some(accepted_at));
        Ok(())
    }

    async fn accept_primary(
        &self,
        host: usize,
        endpoint: &Endpoint,
        opened: &Opened,
    ) -> Result<Instant, ConnectError> {
        let (timelines, started_at) = (&self.role.timelines, Instant::now());
        let primary = opened.history.filter(|_| !opened.is_standby);
        if primary.is_some() {
            self.check_hosts_once(host).await;
        }
        let is_former = primary.is_some_and(|it| it.timeline < timelines.highest(it.system_id));
        // This precedes the use of the timeline, which would report another database to the cluster.
        match &opened.observed {
            _ if is_former => {}
            Some(observed) => {
                let result = timelines.admit(observed).await;
                result.map_err(ConnectError::other_database)?;
            }
            None => timelines.login_failed(started_at),
        }
        Ok(match opened.history {
            None => Instant::now(),
            Some(history) if opened.is_standby => timelines.use_standby(history.system_id),
            Some(history) => {
                let result = timelines.use_primary(history, &endpoint.describe());
                result.map_err(unavailable)?
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_search_paths_are_bounded_and_stay_distinct() {
        let [first, second] = ["a", "b"].map(|last| abbreviated(&("é".repeat(200) + last)));
        assert!(first != second && first.len() <= MAX_TEXT_BYTES);
        assert_eq!(&*abbreviated("{public}"), "{public}");
    }
}
