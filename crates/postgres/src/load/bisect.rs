//! Bisects failed batches to isolate a bad key or row.

use std::fmt::Write;

use bytes::Bytes;
use postgres_types::Type;
use tokio_postgres::error::{DbError, SqlState};

use super::batch::{KeySet, RowSink};
use super::send::StatementSummary;
use crate::error::{Failure, PgError, Scope, is_lock_timeout, statement_error};
use crate::pool::connections::Connection;
use crate::request::ValueLimit;
use gcache_core::cache::LoadErrorKind;

/// A failed batch of at most this many keys is retried key by key, which takes fewer statements than bisecting it.
const SINGLES_MAX: usize = 4;

/// The error with which the check reports its result, since a `DO` block returns no rows.
const RESULT_STATE: &str = "GC404";
const RESULT_PREFIX: &str = "gcache found uncastable keys at positions:";

/// The keys of one statement, identified by their numbers in the load's key set.
pub(super) struct Batch {
    pub(super) keys: Vec<usize>,
    /// The maximum size of a value that the statement returns.
    pub(super) max_row: u64,
}

/// The remaining work of a load on one server.
pub(super) struct Work<'a> {
    pub(super) key_set: &'a KeySet,
    pub(super) batches: Vec<Batch>,
    pub(super) max_value: ValueLimit,
    /// The statement has just been validated, so its failures are attributed to rows.
    pub(super) is_validated: bool,
    /// The keys were split across several statements, so the deadline may expire before the last ones run.
    pub(super) is_split: bool,
    /// Keys that failed alone with an error that may come from a cast of the key.
    pub(super) cast_failures: Vec<FailedKey>,
}

impl Work<'_> {
    /// Queues the keys of `batch` in their order, at most `size` per statement.
    pub(super) fn split(&mut self, batch: &Batch, size: usize) {
        let part = |keys: &[usize]| Batch {
            keys: keys.to_vec(),
            max_row: batch.max_row,
        };
        self.batches.extend(batch.keys.chunks(size).rev().map(part));
        self.is_split |= batch.keys.len() > size;
    }

    /// Splits a failed batch into smaller batches and queues them.
    pub(super) fn bisect(&mut self, batch: &Batch) {
        let keys = batch.keys.len();
        self.split(
            batch,
            if keys <= SINGLES_MAX {
                1
            } else {
                keys.div_ceil(2)
            },
        );
    }

    /// Handles a successful statement. Keys without a row are absent; oversize rows fail or are queued again.
    pub(super) fn succeeded(
        &mut self,
        summary: StatementSummary,
        remaining: &[usize],
        sink: &RowSink<'_, '_>,
    ) {
        let mut retry_keys = Vec::new();
        for (key, bytes) in summary.too_long {
            if let Err(error) = self.max_value.check(bytes) {
                self.key_set.deliver(sink, key, Err(error));
            } else {
                retry_keys.push(key);
            }
        }
        let absent = remaining.iter().filter(|key| !retry_keys.contains(key));
        let absent: Vec<usize> = absent.copied().collect();
        for key in self.key_set.remaining(sink, &absent) {
            self.key_set.deliver(sink, key, Ok(None));
        }
        let (_, max_bytes) = summary.lengths.too_long;
        self.batches.push(Batch {
            keys: retry_keys,
            max_row: max_bytes.min(self.max_value.bytes),
        });
    }

    /// Handles a failed statement for `sent` keys. Retries the `remaining` keys in smaller batches to isolate the bad
    /// key.
    ///
    /// # Errors
    /// The failure affects all keys.
    pub(super) fn failed(
        &mut self,
        failure: Failure,
        sent: usize,
        remaining: Batch,
        sink: &RowSink<'_, '_>,
    ) -> Result<(), PgError> {
        let Failure {
            error,
            scope,
            db_error,
            ..
        } = failure;
        let is_slow = error.kind == LoadErrorKind::Timeout && !is_lock_timeout(&error);
        if is_slow && self.is_split {
            // The keys of the other statements were not tried.
            for key in remaining.keys {
                self.key_set.deliver(sink, key, Err(error.clone().into()));
            }
            return Ok(());
        }
        if scope == Scope::Server || (scope == Scope::Statement && !self.is_validated) {
            return Err(error);
        }
        match remaining.keys[..] {
            // The error was already delivered to the key that caused the failure.
            _ if scope == Scope::FailedKey && remaining.keys.len() < sent => {
                self.batches.push(remaining)
            }
            [number] if sent == 1 => {
                if error.kind == LoadErrorKind::BadKey {
                    // A key that PostgreSQL cannot parse matches no row.
                    self.key_set.deliver(sink, number, Ok(None));
                } else if let Some(db_error) =
                    db_error.filter(|db_error| is_conversion_error(db_error.code()))
                {
                    let key = self.key_set.keys(&[number]).remove(0);
                    self.cast_failures.push(FailedKey {
                        number,
                        key,
                        db_error,
                        error,
                    });
                } else {
                    self.key_set.deliver(sink, number, Err(error.into()));
                }
            }
            _ => self.bisect(&remaining),
        }
        Ok(())
    }
}

/// A key whose own statement failed.
pub(super) struct FailedKey {
    /// Its number in the load.
    pub(super) number: usize,
    pub(super) key: Bytes,
    pub(super) db_error: Box<DbError>,
    pub(super) error: PgError,
}

/// Whether a conversion can fail with this state: a data exception, or a domain's check.
pub(super) fn is_conversion_error(state: &SqlState) -> bool {
    state.code().starts_with("22") || *state == SqlState::CHECK_VIOLATION
}

/// Returns the indexes of the keys in `failed` that one of `casts` rejects, with one statement for all of them. The
/// query takes its keys as an array of type `array`.
///
/// PostgreSQL reports the conversion errors of keys and of rows alike: "integer out of range" names no value. A key is
/// the cause if one of the query's conversions fails with the same SQLSTATE and message on the key alone. No row can
/// have such a key.
///
/// # Errors
/// The check could not run, as for a role that may not use PL/pgSQL.
pub(super) async fn uncastable(
    connection: &Connection,
    casts: &[String],
    array: &Type,
    failed: &[FailedKey],
) -> Result<Vec<usize>, PgError> {
    let errors = failed
        .iter()
        .map(|FailedKey { db_error, .. }| [db_error.code().code(), db_error.message()].concat());
    let errors: Vec<String> = errors.collect();
    let text = format!(
        "DO $$ DECLARE keys pg_catalog.bytea[] := {keys}; errors pg_catalog.bytea[] := {errors}; \
           casts pg_catalog.bytea[] := {casts}; expression pg_catalog.bytea; positions pg_catalog.text := '{RESULT_PREFIX}'; \
         BEGIN FOR i IN 1..pg_catalog.cardinality(keys) LOOP FOREACH expression IN ARRAY casts LOOP \
           BEGIN EXECUTE pg_catalog.concat('SELECT ', pg_catalog.convert_from(expression, 'UTF8')) \
             USING ARRAY[pg_catalog.convert_from(keys[i], 'UTF8')]::pg_catalog.{array}; \
           EXCEPTION WHEN OTHERS THEN \
             IF pg_catalog.concat(SQLSTATE, SQLERRM) OPERATOR(pg_catalog.=) pg_catalog.convert_from(errors[i], 'UTF8') THEN \
               positions := pg_catalog.concat(positions, ' ', i OPERATOR(pg_catalog.-) 1); EXIT; END IF; END; \
         END LOOP; END LOOP; \
         RAISE USING ERRCODE = '{RESULT_STATE}', MESSAGE = positions; END $$",
        keys = hex_array(failed.iter().map(|failed| &failed.key[..])),
        errors = hex_array(errors.iter().map(String::as_bytes)),
        casts = hex_array(casts.iter().map(String::as_bytes)),
        array = array.name(),
    );
    let Err(error) = connection.rows(&text, &[]).await else {
        return Ok(Vec::new());
    };
    let positions = error
        .as_db_error()
        .and_then(|result| result.message().strip_prefix(RESULT_PREFIX))
        .ok_or_else(|| statement_error(&error))?;
    let positions = positions.split_whitespace();
    Ok(positions.filter_map(|text| text.parse().ok()).collect())
}

/// An SQL array of byte strings. A `DO` block takes no parameters, and hex digits need no quoting.
fn hex_array<'a>(items: impl Iterator<Item = &'a [u8]>) -> String {
    let item = |bytes: &[u8]| {
        let mut hex = String::with_capacity(2 * bytes.len());
        for byte in bytes {
            let _infallible = write!(hex, "{byte:02x}");
        }
        format!("pg_catalog.decode('{hex}', 'hex')")
    };
    format!("ARRAY[{}]", items.map(item).collect::<Vec<_>>().join(", "))
}
