//! Bisects failed batches to isolate a bad key or row.

use super::batch::{KeySet, RowSink};
use super::send::StatementSummary;
use super::uncastable::{FailedKey, is_conversion_error};
use crate::error::{Failure, PgError, Scope, is_lock_timeout};
use crate::request::ValueLimit;
use gcache_core::cache::LoadErrorKind;

/// A failed batch of at most this many keys is retried key by key, which takes fewer statements than bisecting it.
const SINGLES_MAX: usize = 4;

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
