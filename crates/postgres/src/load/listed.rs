//! Runs one statement of a statement group, and streams its rows into a result.
//!
//! A statement is prepared only if its generic plan is safe (`unique_keys`) or has proved fast (`generic_plans`). Any
//! other is unnamed, so that PostgreSQL plans it for its arguments, as it would for the application.

use std::borrow::Cow;
use std::fmt::Write;
use std::pin::pin;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::future::try_join4;
use tokio_postgres::error::SqlState;
use tokio_postgres::{RowStream, Statement};

use super::OriginState;
use super::row_budget::GroupBudget;
use super::settings::{SESSION_ID, SessionId, SettingsCheck};
use crate::analysis::describe::Untyped;
use crate::error::{Failure, PgError, bad_statement, is_outdated};
use crate::pool::connections::Connection;
use gcache_core::cache::LoadErrorKind;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::model::rules::are_distinct;
use gcache_runtime::task::boxed;
use gcache_sql::model::keys::IntervalStyle;
use gcache_sql::model::rows::{Column, ResultWriter};
use gcache_types::hash::KeyHash;
use gcache_types::sql_names::quote_identifier;

/// Only this many of a group's statements are prepared, to limit the server's memory.
pub(super) const MAX_PREPARED_PER_GROUP: usize = 256;

/// Beyond this many prepared statements, which include those of earlier generations, a connection closes them all.
const MAX_PREPARED: usize = 2 * MAX_PREPARED_PER_GROUP;

/// Begins a transaction that uses generic plans, unless the operator has chosen a mode. A plan with a high estimate
/// would be compiled on each execution, which cannot be interrupted.
const BEGIN_FORCED: &str = "BEGIN; SET LOCAL jit = off; \
    SELECT pg_catalog.set_config('plan_cache_mode', 'force_generic_plan', true) \
    WHERE pg_catalog.current_setting('plan_cache_mode') OPERATOR(pg_catalog.=) 'auto'";

/// A result needs no reservation up to this size, because the number of connections limits the total.
const UNRESERVED_BYTES: u64 = 1 << 20;

/// This much of an oversize result is discarded to keep the connection. There may be millions of further rows.
const MAX_DISCARDED_BYTES: u64 = 8 << 20;

/// The columns of a result in the table format.
pub(super) struct Columns {
    list: Vec<Column>,
    pub(super) has_distinct_names: bool,
    /// The SQL for a row of `q` as a record, which keeps repeated column names and each type's text output.
    record: String,
}

impl Columns {
    pub(super) fn new(list: Vec<Column>) -> Self {
        let names: Vec<_> = list.iter().map(|column| &column.name).collect();
        let has_distinct_names = are_distinct(&names, usize::MAX);
        let record = if has_distinct_names {
            let fields = names.iter().map(|it| format!("q.{}", quote_identifier(it)));
            format!("ROW({})", fields.collect::<Vec<_>>().join(", "))
        } else {
            "ROW(q.*)".to_owned()
        };
        Self {
            list,
            has_distinct_names,
            record,
        }
    }
}

/// A listed statement with its arguments.
pub(super) struct Listed<'a> {
    pub(super) group: &'a CacheGroup,
    pub(super) sql: Cow<'a, str>,
    /// A time zone other than UTC, which needs no escaping.
    pub(super) zone: Option<&'a str>,
    pub(super) interval_style: Option<IntervalStyle>,
    pub(super) arguments: Vec<Untyped>,
    /// Set for the table format.
    pub(super) columns: Option<Arc<Columns>>,
    /// Identifies the statement, if it is to be prepared. That requires a connection without `begin`.
    pub(super) prepared_id: Option<u64>,
    /// Whether the prepared statement must use its generic plan.
    pub(super) is_forced: bool,
    /// Set if the result may be cached under a comparison.
    pub(super) settings: Option<Arc<SettingsCheck>>,
    /// Whether it would be cheap to run again.
    pub(super) is_fast: bool,
    /// The size beyond which the result is discarded.
    pub(super) max_value_bytes: u64,
    pub(super) hash: KeyHash,
    pub(super) shared: &'a OriginState,
    pub(super) share: &'a GroupBudget,
}

/// What a statement has returned.
pub(super) struct Output {
    /// The result, or a lower bound of its size if it is too large.
    pub(super) value: Result<Bytes, u64>,
    pub(super) max_row_bytes: u64,
    /// Whether all rows were read. If not, the connection must be closed.
    pub(super) is_complete: bool,
    session: Option<SessionId>,
}

impl Output {
    pub(super) fn size(&self) -> u64 {
        self.value
            .as_ref()
            .map_or_else(|size| *size, |value| value.len() as u64)
    }
}

impl Listed<'_> {
    /// Runs the statement once. Nothing else may use the connection meanwhile.
    pub(super) async fn run(&self, connection: &Connection) -> Result<Output, Failure> {
        // A transaction may first wait for one of a pooler's sessions.
        let running = OnceLock::new();
        let on_start = || drop(running.set(self.shared.scheduler.track(self.hash)));
        let mut begin = connection.begin.as_deref();
        if let Some(id) = self.prepared_id.filter(|_| self.is_forced) {
            // Within the pipelined transaction, the execution would follow its COMMIT.
            let prepared = boxed(prepare(connection, &self.prepared_text(id))).await;
            prepared.map_err(|error| classify(connection, self.group, &error))?;
            begin = Some(BEGIN_FORCED);
        }
        let has_own_settings = self.zone.is_some() || self.interval_style.is_some();
        let output = if let Some(begin) = begin.or(has_own_settings.then_some("BEGIN")) {
            boxed(self.query_in_transaction(connection, begin, &on_start)).await?
        } else {
            on_start();
            self.query(connection).await?
        };
        if let (Some(settings), Ok(_)) = (&self.settings, &output.value) {
            settings.verify(connection, output.session).await?;
        }
        Ok(output)
    }

    /// Pipelines the whole transaction: each request is sent on its first poll.
    async fn query_in_transaction(
        &self,
        connection: &Connection,
        begin: &str,
        on_start: &(dyn Fn() + Sync),
    ) -> Result<Output, Failure> {
        // A pooler's session can have another date order than the one that clients are compared with.
        let begin = match self
            .group
            .derivation
            .as_ref()
            .and_then(|it| it.date_style())
        {
            Some(style) => format!("{begin}; SET LOCAL DateStyle = '{style}'"),
            None => begin.to_owned(),
        };
        let begin = match self.zone {
            Some(zone) => format!("{begin}; SET LOCAL TimeZone = '{zone}'"),
            None => begin,
        };
        let begin = match self.interval_style {
            Some(style) => format!("{begin}; SET LOCAL IntervalStyle = {}", style.name()),
            None => begin,
        };
        let begin = async {
            Ok(connection
                .client()
                .batch_execute(&begin)
                .await
                .map(|()| on_start()))
        };
        let query = async {
            let result = self.query(connection).await;
            let is_abandoned = (result.as_ref()).map_or_else(|it| it.is_lost, |it| !it.is_complete);
            // An error ends the join, which would otherwise wait for the remaining rows.
            if is_abandoned {
                Err(result)
            } else {
                Ok(result)
            }
        };
        // A later comparison may reach another of the pooler's sessions, and the result would be lost.
        let compare = async {
            if let Some(settings) = self
                .settings
                .as_ref()
                .filter(|_| !self.is_fast && connection.begin.is_some())
            {
                let _repeated_by_verify = settings.compare_in_transaction(connection).await;
            }
            Ok(())
        };
        let commit = async { Ok(connection.client().batch_execute("COMMIT").await) };
        match try_join4(begin, query, compare, commit).await {
            Ok((Err(error), ..))
                if error.code() == Some(&SqlState::INVALID_PARAMETER_VALUE)
                    && self.zone.is_some() =>
            {
                let message = "PostgreSQL rejected the time zone";
                Err(Failure::for_row(PgError::new(
                    LoadErrorKind::BadKey,
                    message,
                )))
            }
            Ok((Err(error), ..)) => Err(classify(connection, self.group, &error)),
            Ok((Ok(()), result, ..)) | Err(result) => result,
        }
    }

    async fn query(&self, connection: &Connection) -> Result<Output, Failure> {
        let rows = if let Some(id) = self.prepared_id {
            self.execute_prepared(connection, id).await
        } else {
            let text = self.text();
            let parameters: Vec<_> = self.arguments.iter().map(Untyped::parameter).collect();
            connection.client().query_typed_raw(&text, parameters).await
        };
        let failure = |error| classify(connection, self.group, &error);
        let mut rows = pin!(rows.map_err(failure)?);
        let limit = self.max_value_bytes;
        let columns = self.columns.as_ref().map(|it| &*it.list);
        let mut writer = ResultWriter::new(self.group.generation, columns, limit);
        let (mut session, mut memory, mut max_row_bytes) = (None, None, 0);
        let mut is_complete = true;
        while is_complete && let Some(row) = rows.try_next().await.map_err(failure)? {
            connection.record_activity();
            session = session.or_else(|| SessionId::of(&row));
            let text = row.try_get::<_, &str>(0).ok();
            max_row_bytes = max_row_bytes.max(text.map_or(0, str::len) as u64);
            if memory.is_none() && writer.size() + max_row_bytes > UNRESERVED_BYTES {
                memory = Some(
                    self.shared
                        .row_budget
                        .take_for_result(limit, self.share)
                        .await,
                );
            }
            is_complete = writer.size() <= limit.saturating_add(MAX_DISCARDED_BYTES);
            match text {
                Some("") => {}
                Some(text) => writer.push(text).ok_or_else(|| {
                    Failure::for_statement(bad_statement("the statement's columns have changed"))
                        .lost()
                })?,
                None => writer.skip_oversize_row(),
            }
        }
        Ok(Output {
            value: writer.finish().map(Bytes::from),
            max_row_bytes,
            is_complete,
            session,
        })
    }

    /// The SQL that returns each row as text, or NULL if it is too large, with the session's ID. The join adds an empty
    /// text to an empty result.
    fn text(&self) -> String {
        let row = (self.columns.as_ref()).map_or("pg_catalog.row_to_json(q.*)", |it| &it.record);
        // OFFSET 0 converts each row only once.
        format!(
            "SELECT CASE WHEN t IS NULL THEN '' WHEN pg_catalog.octet_length(t) OPERATOR(pg_catalog.<=) {} THEN t END, \
             {SESSION_ID} FROM (SELECT) AS base LEFT JOIN (SELECT {row}::pg_catalog.text FROM (\n{}\n) AS q OFFSET 0) \
             AS q (t) ON true",
            self.max_value_bytes, self.sql
        )
    }

    /// A prepared statement keeps its parameter types, so a schema change must lead to another text.
    fn prepared_text(&self, id: u64) -> String {
        let (group, generation) = (self.group.id.0, self.group.generation.0);
        let mut text = self.text();
        let _infallible = write!(text, " -- {group}.{generation}.{id}");
        text
    }

    async fn execute_prepared(
        &self,
        connection: &Connection,
        id: u64,
    ) -> Result<RowStream, tokio_postgres::Error> {
        let (text, client) = (self.prepared_text(id), connection.client());
        let execute = || async {
            let statement = prepare(connection, &text).await?;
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
}

/// Needs no round trip if the connection has the statement.
async fn prepare(connection: &Connection, text: &str) -> Result<Statement, tokio_postgres::Error> {
    let client = connection.client();
    let known = client.statement_cache.size();
    let statement = client.prepare_cached(text).await?;
    if client.statement_cache.size() > known.max(MAX_PREPARED) {
        client.statement_cache.clear();
    }
    Ok(statement)
}

/// PostgreSQL's message for an invalid argument quotes it, so only the SQLSTATE is kept.
fn classify(connection: &Connection, group: &CacheGroup, error: &tokio_postgres::Error) -> Failure {
    let mut failure = Failure::from_driver(error, &[]);
    if let Some(error) = error.as_db_error() {
        connection.record_activity();
        let row_counts = [
            SqlState::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE,
            SqlState::INVALID_ROW_COUNT_IN_RESULT_OFFSET_CLAUSE,
        ];
        // The context names the parameter in every language.
        let is_argument = error.where_().is_some_and(|context| context.contains('$'))
            || row_counts.contains(error.code())
            // Text search reports an invalid query as a syntax error.
            || error.file().is_some_and(|it| it.starts_with("ts")) && *error.code() == SqlState::SYNTAX_ERROR;
        if is_argument
            && matches!(
                failure.error.kind,
                LoadErrorKind::BadValue | LoadErrorKind::BadStatement
            )
        {
            let message = format!("PostgreSQL rejected an argument ({})", error.code().code());
            failure.error = PgError::new(LoadErrorKind::BadKey, message);
        } else if group.definition.has_token() && failure.error.message.contains(error.message()) {
            // Any message may quote a secret.
            failure.error.message =
                format!("PostgreSQL reported an error ({})", error.code().code());
        }
    }
    failure
}
