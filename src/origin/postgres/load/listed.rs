//! Runs one statement of a statement group, and streams its rows into a result.
//!
//! A lookup is prepared once per connection. Any other statement is unnamed, so that PostgreSQL plans it for its
//! arguments, as it would for the application.

use std::pin::pin;
use std::sync::Arc;

use futures_util::TryStreamExt;
use tokio::sync::mpsc;
use tokio_postgres::RowStream;
use tokio_postgres::error::SqlState;

use super::settings::{SESSION_ID, SessionId, SettingsCheck};
use super::statement::KeyOutcome;
use crate::cache::LoadErrorKind;
use crate::ids::{Generation, GroupId};
use crate::origin::postgres::analysis::describe::Untyped;
use crate::origin::postgres::error::{Failure, PgError, bad_statement, is_outdated};
use crate::origin::postgres::pool::connections::Connection;
use crate::origin::postgres::pool::one_shot::finish;
use crate::sql_names::quote_identifier;
use crate::statements::rows::{Column, ResultWriter};
use crate::topology::model::rules::are_distinct;

/// Only this many of a group's statements are prepared, to limit the server's memory.
pub(super) const MAX_PREPARED_PER_GROUP: usize = 256;

/// Beyond this many prepared statements, which include those of earlier generations, a connection closes them all.
const MAX_PREPARED: usize = 2 * MAX_PREPARED_PER_GROUP;

pub(super) fn has_distinct_names(columns: &[Column]) -> bool {
    are_distinct(
        &columns
            .iter()
            .map(|column| &column.name)
            .collect::<Vec<_>>(),
        usize::MAX,
    )
}

/// A listed statement with its arguments.
pub(super) struct Listed {
    pub(super) sql: String,
    pub(super) arguments: Vec<Untyped>,
    /// Set for the table format.
    pub(super) columns: Option<Arc<[Column]>>,
    /// Whether to prepare it on a direct connection.
    pub(super) is_prepared: bool,
    pub(super) date_style: Option<&'static str>,
    /// Set if the result may be cached under a comparison.
    pub(super) settings: Option<Arc<SettingsCheck>>,
    pub(super) group: GroupId,
    pub(super) generation: Generation,
    /// The size beyond which the result is abandoned.
    pub(super) max_value_bytes: u64,
}

impl Listed {
    /// Sends the result to `outcomes`, or its size if that exceeds `max_bytes`. Returns the size of the largest row.
    pub(super) async fn run(
        &self,
        connection: &Connection,
        max_bytes: u64,
        outcomes: &mpsc::Sender<(usize, KeyOutcome)>,
    ) -> Result<u64, Failure> {
        let text = self.text();
        let parameters: Vec<_> = self.arguments.iter().map(Untyped::parameter).collect();
        let _in_flight = connection.track_statement();
        let failure = |error| classify(connection, &error);
        let response = match (&connection.begin, self.date_style) {
            // A pooler's session can have another date order than the one that clients are compared with.
            (Some(begin), Some(style)) => {
                let begin = format!("{begin}; SET LOCAL DateStyle = '{style}'");
                Box::pin(connection.execute_after(&begin, &text, &parameters)).await
            }
            (None, _) if self.is_prepared => {
                let prepared = pin!(self.execute_prepared(connection, &text));
                (connection.between_transactions(prepared).await).map(|rows| (rows, None))
            }
            _ => connection.execute(&text, &parameters).await,
        };
        let (rows, commit) = response.map_err(failure)?;
        let mut writer = ResultWriter::new(self.generation, self.columns.as_deref(), max_bytes);
        let mut session = None;
        let read = async {
            let (mut rows, mut largest) = (pin!(rows), 0);
            while let Some(row) = rows.try_next().await.map_err(failure)? {
                connection.record_activity();
                session = session.or_else(|| SessionId::of(&row));
                let text = row
                    .try_get::<_, &str>(0)
                    .ok()
                    .filter(|_| writer.size() <= self.max_value_bytes);
                let text = text.ok_or_else(|| self.too_large())?;
                let changed = || {
                    Failure::for_statement(bad_statement("the statement's columns have changed"))
                        .lost()
                };
                if !text.is_empty() {
                    writer.push(text).ok_or_else(changed)?;
                }
                largest = largest.max(text.len() as u64);
            }
            connection.record_activity();
            Ok::<_, Failure>(largest)
        };
        let result = read.await;
        if !matches!(&result, Err(failure) if failure.is_lost) {
            finish(commit).await;
        }
        if result.is_ok() {
            if let Some(settings) = &self.settings {
                settings.verify(connection, session).await?;
            }
            let outcome = writer.finish().map_or_else(KeyOutcome::TooLong, |value| {
                KeyOutcome::Row(Ok(Some(value.into())))
            });
            // The receiver may have been dropped.
            drop(outcomes.send((0, outcome)).await);
        }
        result
    }

    /// The SQL that returns each row as text, or NULL if it is too large, with the session's ID. The join adds an empty
    /// text to an empty result.
    fn text(&self) -> String {
        // A record keeps repeated column names and each type's text output. OFFSET 0 converts each row only once.
        let row = match &self.columns {
            Some(columns) if has_distinct_names(columns) => {
                let names = columns
                    .iter()
                    .map(|column| format!("q.{}", quote_identifier(&column.name)));
                format!("ROW({})", names.collect::<Vec<_>>().join(", "))
            }
            Some(_) => "ROW(q.*)".to_owned(),
            None => "pg_catalog.row_to_json(q.*)".to_owned(),
        };
        format!(
            "SELECT CASE WHEN t IS NULL THEN '' WHEN pg_catalog.octet_length(t) <= {} THEN t END, {SESSION_ID} \
             FROM (SELECT) AS base LEFT JOIN (SELECT {row}::text FROM (\n{}\n) AS q OFFSET 0) AS q (t) ON true",
            self.max_value_bytes, self.sql
        )
    }

    async fn execute_prepared(
        &self,
        connection: &Connection,
        text: &str,
    ) -> Result<RowStream, tokio_postgres::Error> {
        // A prepared statement keeps its parameter types, so a schema change must lead to another text.
        let text = format!("{text} -- {}.{}", self.group.0, self.generation.0);
        let client = connection.client();
        let execute = || async {
            let known = client.statement_cache.size();
            let statement = client.prepare_cached(&text).await?;
            if client.statement_cache.size() > known.max(MAX_PREPARED) {
                client.statement_cache.clear();
            }
            client.query_raw(&statement, &self.arguments).await
        };
        match execute().await {
            Err(error) if is_outdated(&error) => {
                client.statement_cache.clear();
                execute().await
            }
            result => result,
        }
    }

    /// The connection is closed, because there may be millions of further rows.
    fn too_large(&self) -> Failure {
        let message = format!(
            "the result is larger than the limit of {} bytes",
            self.max_value_bytes
        );
        Failure::for_row(PgError::new(LoadErrorKind::TooLarge, message)).lost()
    }
}

/// PostgreSQL's message for an invalid argument quotes it, so only the SQLSTATE is kept.
fn classify(connection: &Connection, error: &tokio_postgres::Error) -> Failure {
    let mut failure = Failure::from_driver(error, &[]);
    if let Some(error) = error.as_db_error() {
        connection.record_activity();
        let row_counts = [
            SqlState::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE,
            SqlState::INVALID_ROW_COUNT_IN_RESULT_OFFSET_CLAUSE,
        ];
        // The context names the parameter in every language.
        let is_argument = error.where_().is_some_and(|context| context.contains('$'))
            || row_counts.contains(error.code());
        if is_argument
            && matches!(
                failure.error.kind,
                LoadErrorKind::BadValue | LoadErrorKind::BadStatement
            )
        {
            let message = format!("PostgreSQL rejected an argument ({})", error.code().code());
            failure.error = PgError::new(LoadErrorKind::BadKey, message);
        }
    }
    failure
}
