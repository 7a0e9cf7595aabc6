//! Checks that a result was loaded under the settings that its statement group publishes.
//!
//! Each result names the server session that produced it, so a verdict can be reused until that session reloads its
//! configuration. This also holds behind a pooler, where a connection has no session of its own.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use postgres_types::Type;
use tokio::time::Instant;
use tokio_postgres::Row;

use crate::error::{Cause, Failure, PgError};
use crate::pool::connections::Connection;
use crate::pool::one_shot::Parameter;
use crate::pool::server::Server;
use gcache_core::cache::LoadErrorKind;
use gcache_sql::model::comparison::{Comparison, custom_names};

/// An SQL expression for the digest of the setting in the column `name`.
pub(crate) const DIGEST: &str = "('x' OPERATOR(pg_catalog.||) pg_catalog.encode(pg_catalog.sha256(pg_catalog.convert_to(\
    COALESCE(pg_catalog.current_setting(name, true), ''), 'UTF8')), 'hex'))::bit(64)::bigint";

/// The SQL of a [`SessionId`], for the second and third column of a row.
pub(super) const SESSION_ID: &str = "pg_catalog.pg_backend_pid(), pg_catalog.pg_conf_load_time()";

/// Verdicts expire, because process IDs are reused and a pooler's other clients can change a session.
const VERDICT_LIFETIME: Duration = Duration::from_secs(10);

/// A pooler may run the check in another session than the statement.
const MAX_ATTEMPTS: usize = 3;

/// New connections do not help a node whose URL has other options, so they are tried only this often.
const REPLACEMENT_INTERVAL: Duration = Duration::from_mins(1);

/// A server process, and when it last loaded the configuration files.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct SessionId(i32, SystemTime);

impl SessionId {
    pub(super) fn of(row: &Row) -> Option<Self> {
        Some(Self(row.try_get(1).ok()?, row.try_get(2).ok()?))
    }
}

struct Verdict {
    expires_at: Instant,
    /// The first setting that differs.
    difference: Option<String>,
}

/// Compares this node's sessions with one comparison.
pub(super) struct SettingsCheck {
    comparison: Arc<Comparison>,
    /// The comparison's names, and those in this node's URL.
    names: Vec<String>,
    verdicts: Mutex<HashMap<SessionId, Verdict>>,
    replaced_at: Mutex<Option<Instant>>,
}

impl SettingsCheck {
    pub(super) fn new(comparison: &Arc<Comparison>, server: &Server) -> Self {
        let mut names = custom_names(server.connections.dialer().url_options());
        names.extend(comparison.digests.keys().cloned());
        Self {
            comparison: Arc::clone(comparison),
            names,
            verdicts: Mutex::default(),
            replaced_at: Mutex::default(),
        }
    }

    pub(super) fn is_for(&self, comparison: &Arc<Comparison>) -> bool {
        self.comparison == *comparison
    }

    /// Checks the session that has just run a statement on `connection`.
    ///
    /// # Errors
    /// Unless the session is known to match, the result does not belong to its key, which includes the comparison. The
    /// kind is then `BadKey`, which is never cached.
    pub(super) async fn verify(
        &self,
        connection: &Connection,
        session: Option<SessionId>,
    ) -> Result<(), Failure> {
        for _ in 0..MAX_ATTEMPTS {
            if let Some(verdict) = self.verdict(session) {
                return verdict;
            }
            // Boxed to keep the future of every load small.
            let compared = Box::pin(self.compare(connection)).await;
            compared.map_err(|error| Failure::from_driver(&error, &[]))?;
        }
        self.verdict(session).unwrap_or_else(|| {
            let message = "the settings of the database session could not be checked";
            Err(Failure::for_row(PgError::new(
                LoadErrorKind::BadKey,
                message,
            )))
        })
    }

    /// Replaces the connections if `error` reports other settings, because those of a role apply only at login.
    pub(super) fn handle_error(&self, error: &PgError, group: &str, server: &Server) {
        let mut replaced_at = self.replaced_at.lock();
        if error.cause == Cause::OtherSettings
            && replaced_at.is_none_or(|at| at.elapsed() >= REPLACEMENT_INTERVAL)
        {
            tracing::warn!(
                group,
                %error,
                "replacing database connections; if this recurs, give all nodes the same role and options in \
                 origin.url, correct an invalid value of the setting, or make the pooler reconnect"
            );
            server.retire_older(*replaced_at.insert(Instant::now()));
        }
    }

    fn verdict(&self, session: Option<SessionId>) -> Option<Result<(), Failure>> {
        let verdicts = self.verdicts.lock();
        let verdict = verdicts
            .get(&session?)
            .filter(|it| Instant::now() < it.expires_at)?;
        Some(verdict.difference.as_ref().map_or(Ok(()), |name| {
            let message =
                format!("the database session and the group differ in the setting {name}");
            let error = PgError::new(LoadErrorKind::BadKey, message);
            Err(Failure::for_row(error.caused_by(Cause::OtherSettings)))
        }))
    }

    /// Records a verdict for the session that responds.
    async fn compare(&self, connection: &Connection) -> Result<(), tokio_postgres::Error> {
        let (text, parameters) = self.query();
        self.record(connection.rows(&text, &parameters).await?)
    }

    /// Records a verdict for the session of an open transaction. The first poll sends the query.
    pub(super) async fn compare_in_transaction(
        &self,
        connection: &Connection,
    ) -> Result<(), tokio_postgres::Error> {
        let (text, parameters) = self.query();
        self.record(connection.client().query_typed(&text, &parameters).await?)
    }

    fn query(&self) -> (String, [Parameter<'_>; 1]) {
        let text = format!(
            "SELECT ARRAY(SELECT {DIGEST} FROM pg_catalog.unnest($1) AS name), {SESSION_ID}"
        );
        (text, [(&self.names, Type::TEXT_ARRAY)])
    }

    fn record(&self, rows: Vec<Row>) -> Result<(), tokio_postgres::Error> {
        for row in rows {
            let mut settings = self.names.iter().zip(row.try_get::<_, Vec<i64>>(0)?);
            let difference = settings
                .find(|(name, digest)| !self.comparison.accepts(name, digest.cast_unsigned()));
            let (now, mut verdicts) = (Instant::now(), self.verdicts.lock());
            let verdict = Verdict {
                expires_at: now + VERDICT_LIFETIME,
                difference: difference.map(|(name, _)| name.clone()),
            };
            verdicts.retain(|_, it| now < it.expires_at);
            verdicts.extend(SessionId::of(&row).map(|session| (session, verdict)));
        }
        Ok(())
    }
}
