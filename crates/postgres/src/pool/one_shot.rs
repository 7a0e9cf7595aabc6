//! Runs unnamed statements, which leave no state on the server.
//!
//! PostgreSQL plans such a statement for its actual parameters. Behind a pooler, it is pipelined with `BEGIN` and
//! `COMMIT`, so the transaction costs no extra round trip.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;

use futures_util::TryStreamExt;
use futures_util::future::maybe_done;
use postgres_types::{FromSql, ToSql, Type};
use tokio::time::Instant;
use tokio_postgres::{Error, Row, RowStream};
use xxhash_rust::xxh3::xxh3_64;

use super::connections::Connection;
use crate::pool::catalog_path::{catalog_query, use_catalog_path};

/// A parameter with its type. Result types must be built-in too, because the driver looks up any other type with a
/// named prepared statement.
pub(crate) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// The raw bytes of a column of any type.
pub(crate) struct Raw<'a>(pub(crate) &'a [u8]);

impl<'a> FromSql<'a> for Raw<'a> {
    fn from_sql(_: &Type, raw: &'a [u8]) -> Result<Self, Box<dyn std::error::Error + Sync + Send>> {
        Ok(Self(raw))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

/// The pending `COMMIT` of a statement's transaction, if it has one. Await it after the rows, and before sending
/// anything else.
pub(crate) type PendingCommit<'a> = Option<Pin<Box<dyn Future<Output = ()> + Send + 'a>>>;

/// Waits for the end of a statement's transaction.
pub(crate) async fn finish(commit: PendingCommit<'_>) {
    if let Some(commit) = commit {
        commit.await;
    }
}

impl Connection {
    /// Runs `work` so that its requests are not interleaved with another task's transaction on this connection.
    pub(crate) async fn between_transactions<F: Future>(&self, mut work: Pin<&mut F>) -> F::Output {
        poll_fn(|context| {
            let _sending = self.sending.lock();
            work.as_mut().poll(context)
        })
        .await
    }

    /// Runs a statement.
    ///
    /// # Errors
    /// Returns the driver's error. The row stream can also fail later.
    pub async fn execute<'a>(
        &'a self,
        text: &'a str,
        parameters: &'a [Parameter<'a>],
    ) -> Result<(RowStream, PendingCommit<'a>), Error> {
        let Some(begin) = &self.begin else {
            let query = self
                .client()
                .query_typed_raw(text, parameters.iter().cloned());
            let query = pin!(query);
            let query = self.between_transactions(query).await;
            return query.map(|rows| (rows, None));
        };
        self.execute_after(begin, text, parameters).await
    }

    /// Runs a statement in a transaction that begins with `begin`.
    ///
    /// # Errors
    /// See [`Self::execute`].
    pub(crate) async fn execute_after<'a>(
        &'a self,
        begin: &str,
        text: &'a str,
        parameters: &'a [Parameter<'a>],
    ) -> Result<(RowStream, PendingCommit<'a>), Error> {
        let client = self.client();
        let mut begin_request = pin!(maybe_done(client.batch_execute(begin)));
        let parameters = parameters.iter().cloned();
        let mut query = pin!(maybe_done(client.query_typed_raw(text, parameters)));
        let mut commit = Box::pin(maybe_done(client.batch_execute("COMMIT")));
        // A request is sent on its first poll, so poll all three before awaiting any.
        poll_fn(|context| {
            let _sending = self.sending.lock();
            let _sent = begin_request.as_mut().poll(context);
            let _sent = query.as_mut().poll(context);
            let _sent = commit.as_mut().poll(context);
            Poll::Ready(())
        })
        .await;
        begin_request.as_mut().await;
        query.as_mut().await;
        let begin_request = begin_request
            .take_output()
            .expect("the future has completed");
        let query = query.take_output().expect("the future has completed");
        match begin_request.and(query) {
            Ok(rows) => Ok((rows, Some(commit))),
            Err(error) => {
                commit.await;
                Err(error)
            }
        }
    }

    /// Counts a statement that answered no read, for `gcache group report`. The server must have responded.
    pub(crate) fn count_own(&self, text: &str, sent_at: Instant) {
        if self.is_primary {
            let hash = xxh3_64(text.as_bytes());
            self.timelines.meter().add_own(hash, 1, sent_at.elapsed());
        }
    }

    /// Runs one of gcache's own statements and collects its rows. Intended for small results.
    ///
    /// # Errors
    /// See [`Self::execute`].
    pub async fn rows(&self, text: &str, parameters: &[Parameter<'_>]) -> Result<Vec<Row>, Error> {
        let sent_at = Instant::now();
        let rows = collect_rows(self.execute(text, parameters).await?).await?;
        self.count_own(text, sent_at);
        Ok(rows)
    }

    /// Like [`Self::rows`], in a transaction that begins with `begin`.
    ///
    /// # Errors
    /// See [`Self::execute`].
    pub(crate) async fn rows_after(
        &self,
        begin: &str,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Error> {
        let sent_at = Instant::now();
        let rows = collect_rows(self.execute_after(begin, text, parameters).await?).await?;
        self.count_own(text, sent_at);
        Ok(rows)
    }
}

/// Collects a statement's rows, and waits for the end of its transaction.
async fn collect_rows((rows, commit): (RowStream, PendingCommit<'_>)) -> Result<Vec<Row>, Error> {
    let rows = rows.try_collect().await;
    finish(commit).await;
    rows
}

impl Connection {
    /// Runs a catalog query.
    ///
    /// # Errors
    /// See [`Self::execute`].
    pub(crate) async fn catalog_rows(
        &self,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Error> {
        let begin = self.begin.as_deref().unwrap_or("BEGIN READ ONLY");
        self.catalog_rows_after(begin, text, parameters).await
    }

    /// Like [`Self::catalog_rows`], in a transaction that begins with `begin`.
    ///
    /// # Errors
    /// See [`Self::execute`].
    pub(crate) async fn catalog_rows_after(
        &self,
        begin: &str,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Error> {
        let begin = format!("{begin}; {}", use_catalog_path(true));
        self.rows_after(&begin, &catalog_query(text), parameters)
            .await
    }
}
