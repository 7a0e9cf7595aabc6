//! Executes a group's statement for an array of keys, and streams the resulting rows.

use std::collections::HashMap;
use std::pin::pin;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join;
use postgres_types::{FromSql, ToSql};
use tokio::sync::mpsc;
use tokio_postgres::{Row as Tuple, RowStream};

use crate::analysis::keys::arrays;
use crate::analysis::plan::Plan;
use crate::error::{Failure, PgError, Scope, bad_statement, is_outdated};
use crate::pool::connections::Connection;
use crate::pool::one_shot::{Parameter, PendingCommit, Raw, finish};
use crate::pool::session::with_lock_timeout;
use crate::replica::replayed;
use crate::request::Row;
use gcache_core::cache::LoadErrorKind;
use gcache_core::ownership::replica_fences::ServerRequirement;

/// The maximum number of duplicate or unrequested rows. Beyond it, the statement is abandoned and its connection
/// closed, because there may be millions more.
const MAX_SURPLUS_ROWS: usize = 1_000;

/// A statement's result for one key.
#[derive(Debug)]
pub(crate) enum KeyOutcome {
    Row(Row),
    /// The size of a value that exceeds the statement's limit.
    TooLong(u64),
}

impl KeyOutcome {
    /// The number of value bytes received.
    fn bytes(&self) -> u64 {
        match self {
            Self::Row(Ok(Some(value))) => value.len() as u64,
            Self::Row(_) | Self::TooLong(_) => 0,
        }
    }
}

/// Runs the statement for `keys`, which must be distinct and valid, and sends each result to `rows` with its key's
/// index. A replica must satisfy `needs`. Values above `max_bytes` are not transferred. Continues if the receiver is
/// dropped. Returns the size of the largest value received.
///
/// # Errors
/// The statement failed, or returned invalid rows.
pub(crate) async fn run(
    connection: &Connection,
    plan: &Plan,
    (keys, needs): (&[Bytes], &[ServerRequirement]),
    max_bytes: u64,
    rows: &mpsc::Sender<(usize, KeyOutcome)>,
) -> Result<u64, Failure> {
    let arrays = arrays(&plan.key_types, keys);
    let max_bytes = i64::try_from(max_bytes).unwrap_or(i64::MAX);
    let parameters = plan.parameters(&arrays, &max_bytes);
    let _in_flight = connection.track_statement();
    // One round trip, with the position query sent first. Both must be polled throughout: the driver stops reading
    // the socket while a response is not consumed.
    let fence = check_fence(connection, needs);
    let joined = pin!(join(
        fence,
        begin(connection, plan, keys.len(), &parameters)
    ));
    let (fence, response) = connection.between_transactions(joined).await;
    if response
        .as_ref()
        .map_or_else(|error| error.as_db_error().is_some(), |_| true)
    {
        connection.record_activity();
    }
    if fence.is_err() {
        // The statement may have been prepared before the replica replayed a schema change.
        let statements = &connection.client().statement_cache;
        statements.remove(plan.prepared_text(keys.len()), &plan.parameter_types());
    }
    let (tuples, commit) = response.map_err(|error| Failure::from_driver(&error, keys))?;
    fence?;
    let mut reader = RowReader::new(plan, keys);
    let result = reader.read_all(connection, tuples, rows).await;
    if !matches!(&result, Err(failure) if failure.is_lost) {
        finish(commit).await;
    }
    result
}

/// Checks that the next statement on `connection` reads data that satisfies all `needs`.
async fn check_fence(connection: &Connection, needs: &[ServerRequirement]) -> Result<(), Failure> {
    if connection.meets(needs) {
        return Ok(());
    }
    // Only this response counts. The connection may meanwhile record a position that was read after the statement.
    let replayed = replayed(connection).await.map_err(Failure::for_server)?;
    if needs.iter().all(|need| need.is_met(replayed)) {
        return Ok(());
    }
    let message = "the read replica has not replayed the WAL up to the required position";
    let error = PgError::new(LoadErrorKind::Unavailable, message);
    Err(Failure::for_server(error))
}

/// Sends the statement. It is prepared once per connection, unless it needs a custom plan or its own transaction, as it
/// does behind a pooler.
async fn begin<'a>(
    connection: &'a Connection,
    plan: &'a Plan,
    keys: usize,
    parameters: &'a [Parameter<'a>],
) -> Result<(RowStream, PendingCommit<'a>), tokio_postgres::Error> {
    if plan.catches_lock_timeouts {
        let begin = with_lock_timeout(connection.begin.as_deref(), None);
        // Boxed to keep the future of every statement small.
        return Box::pin(connection.execute_after(&begin, &plan.text, parameters)).await;
    }
    if plan.needs_custom_plan || connection.begin.is_some() {
        return connection.execute(&plan.text, parameters).await;
    }
    let client = connection.client();
    let types = plan.parameter_types();
    for is_retry in [false, true] {
        let statement = client
            .prepare_typed_cached(plan.prepared_text(keys), &types)
            .await?;
        let values = parameters.iter().map(|(value, _)| *value as &dyn ToSql);
        match client.query_raw(&statement, values).await {
            Err(error) if is_outdated(&error) && !is_retry => client.statement_cache.clear(),
            result => return result.map(|tuples| (tuples, None)),
        }
    }
    unreachable!("the retry always returns")
}

/// Matches the rows of one statement to its keys.
struct RowReader<'a> {
    plan: &'a Plan,
    keys: &'a [Bytes],
    indexes: HashMap<&'a [u8], usize>,
    /// The keys that have a row.
    has_row: Vec<bool>,
    /// The key index of the previous row, and its result if that has not been sent yet.
    last: Option<(usize, Option<KeyOutcome>)>,
    surplus: usize,
    max_value_bytes: u64,
}

impl<'a> RowReader<'a> {
    fn new(plan: &'a Plan, keys: &'a [Bytes]) -> Self {
        let indexes = keys.iter().enumerate();
        Self {
            plan,
            keys,
            indexes: indexes.map(|(index, key)| (&key[..], index)).collect(),
            has_row: vec![false; keys.len()],
            last: None,
            surplus: 0,
            max_value_bytes: 0,
        }
    }

    /// Sends the rows as they arrive. If keys may be duplicated, the result is sorted, and each row is held back until
    /// the next one arrives.
    ///
    /// Reads to the end unless there are too many surplus rows, because unread rows block the next statement.
    async fn read_all(
        &mut self,
        connection: &Connection,
        tuples: RowStream,
        rows: &mpsc::Sender<(usize, KeyOutcome)>,
    ) -> Result<u64, Failure> {
        let mut tuples = pin!(tuples);
        let mut pending_failure = None;
        while let Some(tuple) = tuples.next().await {
            let tuple = match tuple {
                Ok(tuple) => tuple,
                Err(error) => {
                    return Err(
                        pending_failure.unwrap_or_else(|| Failure::from_driver(&error, self.keys))
                    );
                }
            };
            connection.record_activity();
            match self.take(&tuple) {
                // The receiver may have been dropped.
                Ok(Some(outcome)) => drop(rows.send(outcome).await),
                Ok(None) => {}
                // A statement failure takes precedence over a row failure.
                Err(failure) if failure.scope == Scope::Statement => {
                    pending_failure = Some(failure)
                }
                Err(failure) => pending_failure = pending_failure.or(Some(failure)),
            }
            if self.surplus > MAX_SURPLUS_ROWS {
                let failure =
                    pending_failure.unwrap_or_else(|| Failure::for_failed_key(duplicate_rows()));
                return Err(failure.lost());
            }
        }
        if let Some((index, Some(outcome))) = self.last.take() {
            drop(rows.send((index, outcome)).await);
        }
        pending_failure.map_or(Ok(self.max_value_bytes), Err)
    }

    /// Processes one row, and returns any result that is now final.
    fn take(&mut self, tuple: &Tuple) -> Result<Option<(usize, KeyOutcome)>, Failure> {
        if cell::<u32>(tuple, 2)? != Some(self.plan.value_type) {
            let message = "the type of the value column has changed";
            return Err(Failure::for_statement(bad_statement(message)));
        }
        let key = cell::<&str>(tuple, 0)?;
        let index = key.and_then(|key| self.indexes.get(key.as_bytes()).copied());
        let Some(index) = index else {
            self.surplus += 1;
            return Err(Failure::for_row(bad_statement(
                "the statement returned a row for a key that was not requested: gcache compares keys byte by \
                 byte, but PostgreSQL may treat different keys as equal",
            )));
        };
        let is_first = !std::mem::replace(&mut self.has_row[index], true);
        if !is_first {
            self.surplus += 1;
            // A duplicate of a unique key means that the table has changed since planning.
            if self.plan.is_unique {
                let message = "the table returned two rows for one key";
                return Err(Failure::for_statement(bad_statement(message)));
            }
            let unsent = match &mut self.last {
                Some((last_index, first)) if *last_index == index => first.take(),
                _ => None,
            };
            return Ok(unsent.map(|_| (index, KeyOutcome::Row(Err(duplicate_rows().into())))));
        }
        let outcome = decode_row(tuple)?;
        self.max_value_bytes = outcome.bytes().max(self.max_value_bytes);
        if self.plan.is_unique {
            return Ok(Some((index, outcome)));
        }
        let previous = self.last.replace((index, Some(outcome)));
        Ok(previous.and_then(|(index, outcome)| Some((index, outcome?))))
    }
}

fn duplicate_rows() -> PgError {
    let message = "the statement returned more than one row for this key";
    PgError::new(LoadErrorKind::BadValue, message)
}

/// Decodes a row. The length column distinguishes a NULL value from one that exceeds the limit.
fn decode_row(tuple: &Tuple) -> Result<KeyOutcome, Failure> {
    let value = cell::<Raw<'_>>(tuple, 1)?.map(|Raw(bytes)| Bytes::copy_from_slice(bytes));
    let bytes = cell::<i32>(tuple, 3)?;
    Ok(match (value, bytes) {
        (None, Some(bytes)) => KeyOutcome::TooLong(bytes.unsigned_abs().into()),
        (value, _) => KeyOutcome::Row(Ok(value)),
    })
}

fn cell<'a, T: FromSql<'a>>(tuple: &'a Tuple, column: usize) -> Result<Option<T>, Failure> {
    tuple.try_get(column).map_err(|_| {
        let message = "PostgreSQL returned a column of an unexpected type";
        Failure::for_statement(PgError::new(LoadErrorKind::Internal, message))
    })
}
