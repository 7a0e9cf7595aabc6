//! Failed queries that delay the groups although the stream is running, for the status and the log.

use std::time::Duration;

use tokio::time::Instant;

use crate::changes::reader::error::ReaderError;
use gcache_core::changes::reader::MappingFailure;
use gcache_postgres::follow::{FollowError, MappingError};

/// How long a failed flush is reported. Flushes run only on demand, so there may be no later one to clear it.
const FLUSH_REPORT_TIME: Duration = Duration::from_mins(1);

/// How long a mapping query that is being retried is reported. It exceeds the pause between two attempts.
const MAPPING_REPORT_TIME: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Problems {
    schema: Option<String>,
    mapping: Option<(String, Instant)>,
    flush: Option<(String, Instant)>,
}

impl Problems {
    /// The groups fall behind until a check succeeds.
    pub(super) fn record_schema_check(&mut self, error: Option<&FollowError>) {
        if let Some(error) = error.filter(|_| self.schema.is_none()) {
            tracing::warn!(%error, "failed to check the followed tables for schema changes");
        }
        self.schema = error
            .map(|error| format!("cannot check the followed tables for schema changes: {error}"));
    }

    /// The group falls behind while its query is retried.
    pub(super) fn record_mapping(&mut self, group: &str, error: Option<&MappingError>) {
        let Some(error) = error else {
            return;
        };
        let is_transient = error.failure == MappingFailure::Transient;
        if !is_transient || self.recent_mapping().is_none() {
            tracing::warn!(group, %error, "a mapping query failed");
        }
        if is_transient {
            let problem = format!("retrying a keys query of the group {group}: {error}");
            self.mapping = Some((problem, Instant::now()));
        }
    }

    /// Without a flush, a barrier waits for the next commit while a write transaction is open.
    pub(super) fn record_flush(&mut self, error: Option<ReaderError>) {
        if let Some(error) = error.as_ref().filter(|_| self.recent_flush().is_none()) {
            tracing::warn!(%error, "failed to flush the WAL");
        }
        self.flush = error.map(|error| {
            let problem = format!(
                "cannot flush the WAL, so reads with Gcache-After go to the database: {error}"
            );
            (problem, Instant::now())
        });
    }

    /// The most severe problem.
    pub(super) fn current(&self) -> Option<String> {
        let problem = self.schema.as_ref().or(self.recent_mapping());
        problem.or(self.recent_flush()).cloned()
    }

    fn recent_mapping(&self) -> Option<&String> {
        let (problem, failed_at) = self.mapping.as_ref()?;
        (failed_at.elapsed() < MAPPING_REPORT_TIME).then_some(problem)
    }

    fn recent_flush(&self) -> Option<&String> {
        let (problem, failed_at) = self.flush.as_ref()?;
        (failed_at.elapsed() < FLUSH_REPORT_TIME).then_some(problem)
    }
}
