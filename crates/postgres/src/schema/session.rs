//! Runs catalog statements on a pooled or a dedicated connection.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join, join3};
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tokio_postgres::{Client, Row};

use crate::analysis::describe::Untyped;
use crate::error::{PgError, is_invalid, is_lock_timeout, statement_error, unavailable};
use crate::pool::catalog_path::{catalog_query, use_application_path};
use crate::pool::connections::Connection;
use crate::pool::one_shot::Parameter;
use gcache_runtime::task::{boxed, join_all};
use gcache_sql::parameter_count;

/// A connection on which each call gets a read-only transaction of its own.
#[derive(Clone, Copy)]
pub enum Session<'a> {
    /// The reader's connection. No other task may send statements meanwhile. Its session is read-only, and has the
    /// timeouts of a catalog query, the catalog's search path and no JIT.
    Dedicated(&'a Client),
    /// A connection shared with loads, whose lock timeout must therefore not grow.
    Load(&'a Connection),
    /// The connection of a CLI command.
    Command(&'a Connection),
}

/// What a locked table, or another transient failure of one statement, does to the analysis of several.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnLock {
    /// The analysis waits for the lock, and fails as a whole after the timeout.
    Wait,
    /// The statement is omitted.
    Skip,
}

/// The number of statements that share a round trip.
pub(crate) const PIPELINE_DEPTH: usize = 128;

/// The lock timeout in a pipeline, where every statement can hit the same lock.
const PIPELINED_LOCK_TIMEOUT: Duration = Duration::from_millis(2);

/// The time limit of a catalog query.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a catalog query waits for a lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Extra time beyond a statement's timeout, for the server to report the timeout.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

impl Session<'_> {
    /// Runs a statement that reads the catalog. Cancel-safe.
    pub async fn rows(self, text: &str, parameters: &[Parameter<'_>]) -> Result<Vec<Row>, PgError> {
        self.catalog_rows(LOCK_TIMEOUT, text, parameters).await
    }

    /// On a dedicated connection, the session's lock timeout applies instead.
    async fn catalog_rows(
        self,
        lock_timeout: Duration,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, PgError> {
        match self {
            Self::Load(connection) | Self::Command(connection) => {
                let begin = self.begin(CHECK_TIMEOUT, lock_timeout);
                within(
                    CHECK_TIMEOUT,
                    connection.catalog_rows_after(&begin, text, parameters),
                )
                .await
            }
            Self::Dedicated(client) => {
                within(
                    CHECK_TIMEOUT,
                    client.query_typed(&catalog_query(text), parameters),
                )
                .await
            }
        }
    }

    /// Like [`rows`](Self::rows). `None` if the statement is skipped because of a lock. It must be a query that locks
    /// user tables only through the functions that it calls.
    pub(crate) async fn rows_unless_locked(
        self,
        text: &str,
        parameters: &[Parameter<'_>],
        on_lock: OnLock,
    ) -> Result<Option<Vec<Row>>, PgError> {
        if on_lock == OnLock::Wait {
            return self.rows(text, parameters).await.map(Some);
        }
        let rows = if let Self::Dedicated(_) = self {
            // The condition is evaluated first, which saves the three statements of a transaction block.
            let text = format!(
                "SELECT * FROM (\n{text}\nOFFSET 0) AS q \
                 WHERE (SELECT pg_catalog.set_config('lock_timeout', '{}', true)) IS NOT NULL",
                PIPELINED_LOCK_TIMEOUT.as_millis()
            );
            self.rows(&text, parameters).await
        } else {
            self.catalog_rows(PIPELINED_LOCK_TIMEOUT, text, parameters)
                .await
        };
        match rows {
            Err(error) if is_lock_timeout(&error) => Ok(None),
            rows => rows.map(Some),
        }
    }

    /// Runs a statement whose rows are JSON documents.
    pub async fn documents<T: DeserializeOwned>(
        self,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<T>, PgError> {
        let rows = self.rows(text, parameters).await?;
        let documents = rows.iter().map(|row| serde_json::from_str(row.get(0)));
        let documents: Result<_, _> = documents.collect();
        documents.map_err(|error| unavailable(format!("unexpected catalog contents: {error}")))
    }

    /// Runs a statement that contains the application's SQL, under its search path. Cancel-safe.
    pub(crate) async fn application_rows(
        self,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, PgError> {
        self.application_rows_within(CHECK_TIMEOUT, LOCK_TIMEOUT, text, parameters)
            .await
    }

    /// The same with other timeouts. The end of the transaction is sent with its start.
    pub(crate) async fn application_rows_within(
        self,
        limit: Duration,
        lock_timeout: Duration,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, PgError> {
        let begin = self.begin(limit, lock_timeout);
        within(limit, self.transaction(&begin, text, parameters)).await
    }

    /// Pipelines statements under the application's search path, with NULL for all parameters, and returns the result of
    /// each. Cancel-safe.
    ///
    /// # Errors
    /// The database is unavailable or, with [`OnLock::Wait`], a statement has failed transiently.
    pub(crate) async fn rows_of_each(
        self,
        texts: &[String],
        on_lock: OnLock,
    ) -> Result<Vec<Result<Vec<Row>, PgError>>, PgError> {
        let mut results = Vec::new();
        for window in texts.chunks(PIPELINE_DEPTH) {
            let replies = within(CHECK_TIMEOUT, boxed(self.pipeline(window))).await?;
            for (text, mut result) in window.iter().zip(replies) {
                if on_lock == OnLock::Wait && result.as_ref().is_err_and(is_lock_timeout) {
                    result = self
                        .application_rows(text, &Untyped::nulls(parameter_count(text)))
                        .await;
                }
                match result {
                    Err(error) if on_lock == OnLock::Wait && !is_invalid(&error) => {
                        return Err(error);
                    }
                    result => results.push(result),
                }
            }
        }
        Ok(results)
    }

    /// A pooler cannot pipeline transactions, so the statements share one unless the connection is dedicated. The
    /// rollback after each statement then clears its error and releases its locks.
    async fn pipeline(
        self,
        texts: &[String],
    ) -> Result<Vec<Result<Vec<Row>, PgError>>, tokio_postgres::Error> {
        let (client, [begin, end]): (&Client, _) = match self {
            Self::Load(connection) | Self::Command(connection) => {
                let begin =
                    self.begin(CHECK_TIMEOUT, PIPELINED_LOCK_TIMEOUT) + "; SAVEPOINT gcache";
                (connection.client(), [begin, "COMMIT".to_owned()])
            }
            Self::Dedicated(client) => {
                let set = |it: Duration| format!("SET lock_timeout = {}", it.as_millis());
                let begin = format!(
                    "{}; {}",
                    set(PIPELINED_LOCK_TIMEOUT),
                    use_application_path(false)
                );
                let end = set(LOCK_TIMEOUT) + "; SET search_path = pg_catalog, pg_temp";
                (client, [begin, end])
            }
        };
        let nulls: Vec<_> = texts
            .iter()
            .map(|text| Untyped::nulls(parameter_count(text)))
            .collect();
        let mut statements = Vec::new();
        for (text, nulls) in texts.iter().zip(&nulls) {
            let rollback = async move {
                match self {
                    Self::Load(_) | Self::Command(_) => {
                        client.batch_execute("ROLLBACK TO gcache").await
                    }
                    Self::Dedicated(_) => Ok(()),
                }
            };
            statements.push(join(client.query_typed(text, nulls), rollback));
        }
        // The first poll sends all requests, in this order.
        let requests = pin!(join3(
            client.batch_execute(&begin),
            join_all(statements),
            client.batch_execute(&end)
        ));
        let (begun, replies, committed) = match self {
            Self::Load(connection) | Self::Command(connection) => {
                connection.between_transactions(requests).await
            }
            Self::Dedicated(_) => requests.await,
        };
        begun.and(committed)?;
        let results = replies.into_iter().map(|(rows, rollback)| {
            rollback.map(|()| rows.map_err(|error| statement_error(&error)))
        });
        results.collect()
    }

    fn begin(self, limit: Duration, lock_timeout: Duration) -> String {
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
        if !matches!(self, Self::Load(_)) || lock_timeout == PIPELINED_LOCK_TIMEOUT {
            begin += &format!("; SET LOCAL lock_timeout = {}", lock_timeout.as_millis());
        }
        begin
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
                let begin = format!("{begin}; {}", use_application_path(true));
                let (begin_result, rows, commit_result) = join3(
                    client.batch_execute(&begin),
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

/// Waits for a request whose statement timeout is `limit`.
async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, PgError> {
    let result = timeout(limit + GRACE_PERIOD, request).await;
    let result = result.map_err(|_| unavailable("the database did not respond in time"))?;
    result.map_err(|error| statement_error(&error))
}
