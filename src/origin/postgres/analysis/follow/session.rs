//! Runs catalog statements on a pooled or a dedicated connection.

use std::time::Duration;

use futures_util::future::join3;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tokio_postgres::{Client, Row};

use crate::origin::postgres::error::{PgError, statement_error, unavailable};
use crate::origin::postgres::pool::connections::Connection;
use crate::origin::postgres::pool::one_shot::Parameter;

/// A connection on which each statement gets a read-only transaction of its own.
#[derive(Clone, Copy)]
pub(in crate::origin::postgres) enum Session<'a> {
    /// The reader's connection. No other task may send statements meanwhile.
    Dedicated(&'a Client),
    /// A connection shared with loads, whose lock timeout must therefore stay unchanged.
    Load(&'a Connection),
    /// The connection of a CLI command.
    Command(&'a Connection),
}

/// The time limit of a catalog query.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a catalog query waits for a lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Extra time beyond a statement's timeout, for the server to report the timeout.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

impl Session<'_> {
    /// Runs a statement that reads the catalog. Cancel-safe.
    pub(super) async fn rows(
        self,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, PgError> {
        self.rows_within(CHECK_TIMEOUT, LOCK_TIMEOUT, text, parameters)
            .await
    }

    /// Runs a statement whose rows are JSON documents.
    pub(super) async fn documents<T: DeserializeOwned>(
        self,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<T>, PgError> {
        let rows = self.rows(text, parameters).await?;
        let documents = rows.iter().map(|row| serde_json::from_str(row.get(0)));
        let documents: Result<_, _> = documents.collect();
        documents.map_err(|error| unavailable(format!("unexpected catalog contents: {error}")))
    }

    /// Runs a statement in one round trip. Cancel-safe: the end of the transaction is sent with its start.
    pub(super) async fn rows_within(
        self,
        limit: Duration,
        lock_timeout: Duration,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, PgError> {
        let start = match self {
            Self::Load(connection) | Self::Command(connection) => connection.begin.as_deref(),
            Self::Dedicated(_) => None,
        };
        // The planner overestimates recursion, and JIT compilation would take longer than the statement.
        let mut begin = format!(
            "{}; SET LOCAL statement_timeout = {}; SET LOCAL jit = off",
            start.unwrap_or("BEGIN READ ONLY"),
            limit.as_millis()
        );
        if !matches!(self, Self::Load(_)) {
            begin += &format!("; SET LOCAL lock_timeout = {}", lock_timeout.as_millis());
        }
        let rows = timeout(
            limit + GRACE_PERIOD,
            self.transaction(&begin, text, parameters),
        )
        .await;
        let rows = rows.map_err(|_| unavailable("the database did not respond in time"))?;
        rows.map_err(|error| statement_error(&error))
    }

    async fn transaction(
        self,
        begin: &str,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, tokio_postgres::Error> {
        match self {
            Self::Load(connection) | Self::Command(connection) => {
                connection.rows_after(begin, text, parameters).await
            }
            Self::Dedicated(client) => {
                let (begin_result, rows, commit_result) = join3(
                    client.batch_execute(begin),
                    client.query_typed(text, parameters),
                    client.batch_execute("COMMIT"),
                )
                .await;
                begin_result
                    .and(rows)
                    .and_then(|rows| commit_result.map(|()| rows))
            }
        }
    }
}
