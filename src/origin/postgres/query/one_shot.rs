//! Runs statements that are prepared for one run: whatever they leave at the server ends with them.
//!
//! PostgreSQL plans such a statement for the parameters that it has. Where a session is everybody's, the statement is
//! sent in one go with the beginning and the end of a transaction: that costs no further round trip.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;

use futures_util::TryStreamExt;
use futures_util::future::maybe_done;
use postgres_types::{FromSql, ToSql, Type};
use tokio_postgres::{Error, Row, RowStream};

use crate::origin::postgres::pool::connections::Connection;

/// A parameter with its type. Types of results must be PostgreSQL's own, too: the driver looks up any other by a
/// statement that stays.
pub(in crate::origin::postgres) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// A column as it came, whatever its type.
pub(in crate::origin::postgres) struct Raw<'a>(pub(in crate::origin::postgres) &'a [u8]);

impl<'a> FromSql<'a> for Raw<'a> {
    fn from_sql(_: &Type, raw: &'a [u8]) -> Result<Self, Box<dyn std::error::Error + Sync + Send>> {
        Ok(Self(raw))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

/// The end of the transaction that a statement has for itself: to be awaited after its rows, and before anything else
/// is sent. There is none in a session of our own.
pub(in crate::origin::postgres) type End<'a> =
    Option<Pin<Box<dyn Future<Output = ()> + Send + 'a>>>;

/// Waits for the end of a statement's transaction.
pub(in crate::origin::postgres) async fn over(end: End<'_>) {
    if let Some(end) = end {
        end.await;
    }
}

impl Connection {
    /// Runs `work` so that what it sends does not land inside the transaction of another task on this connection.
    pub(super) async fn between_transactions<F: Future>(&self, mut work: Pin<&mut F>) -> F::Output {
        poll_fn(|context| {
            let _sending = self.sending.lock();
            work.as_mut().poll(context)
        })
        .await
    }

    /// Runs a statement.
    ///
    /// # Errors
    /// What the driver says. Further errors may follow the first rows.
    pub(in crate::origin::postgres) async fn ask<'a>(
        &'a self,
        text: &'a str,
        parameters: &'a [Parameter<'a>],
    ) -> Result<(RowStream, End<'a>), Error> {
        let Some(begin) = &self.begin else {
            let asked = self
                .client()
                .query_typed_raw(text, parameters.iter().cloned());
            let asked = pin!(asked);
            let asked = self.between_transactions(asked).await;
            return asked.map(|rows| (rows, None));
        };
        self.ask_after(begin, text, parameters).await
    }

    /// Runs a statement in a transaction that begins with `begin`.
    ///
    /// # Errors
    /// Those of [`Self::ask`].
    pub(super) async fn ask_after<'a>(
        &'a self,
        begin: &str,
        text: &'a str,
        parameters: &'a [Parameter<'a>],
    ) -> Result<(RowStream, End<'a>), Error> {
        let client = self.client();
        let mut begun = pin!(maybe_done(client.batch_execute(begin)));
        let parameters = parameters.iter().cloned();
        let mut asked = pin!(maybe_done(client.query_typed_raw(text, parameters)));
        let mut end = Box::pin(maybe_done(client.batch_execute("COMMIT")));
        // Each is sent when it is first polled: all three before anything is awaited.
        poll_fn(|context| {
            let _sending = self.sending.lock();
            let _sent = begun.as_mut().poll(context);
            let _sent = asked.as_mut().poll(context);
            let _sent = end.as_mut().poll(context);
            Poll::Ready(())
        })
        .await;
        begun.as_mut().await;
        asked.as_mut().await;
        let begun = begun.take_output().expect("it is over and taken once");
        let asked = asked.take_output().expect("it is over and taken once");
        match begun.and(asked) {
            Ok(rows) => Ok((rows, Some(end))),
            Err(error) => {
                end.await;
                Err(error)
            }
        }
    }

    /// Runs a statement, and returns all its rows: for those that have few.
    ///
    /// # Errors
    /// Those of [`Self::ask`].
    pub(in crate::origin::postgres) async fn rows(
        &self,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Error> {
        collected(self.ask(text, parameters).await?).await
    }

    /// The same in a transaction that begins with `begin`.
    ///
    /// # Errors
    /// Those of [`Self::ask`].
    pub(in crate::origin::postgres) async fn rows_after(
        &self,
        begin: &str,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Error> {
        collected(self.ask_after(begin, text, parameters).await?).await
    }
}

/// Returns all rows of a statement.
///
/// # Errors
/// What the driver says.
async fn collected((rows, end): (RowStream, End<'_>)) -> Result<Vec<Row>, Error> {
    let rows = rows.try_collect().await;
    over(end).await;
    rows
}
