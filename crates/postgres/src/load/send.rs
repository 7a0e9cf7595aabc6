//! Sends one statement of a load: acquires memory and a connection, retries failures, and delivers the rows.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::OriginState;
use super::batch::{KeySet, RowSink};
use super::row_budget::{Lengths, MemoryPermit};
use super::statement::{self, KeyOutcome};
use crate::analysis::plan::Plan;
use crate::error::{Failure, PgError};
use crate::pool::server::{Lane, Server};
use crate::replica::Replica;
use crate::request::ValueLimit;
use gcache_core::cache::LoadErrorKind;
use gcache_core::ownership::replica_fences::ServerRequirement;
use gcache_core::topology::model::group::CacheGroup;

/// The value bytes delivered between yields to the runtime, because delivery copies them.
const YIELD_AFTER_BYTES: usize = 256 << 10;

/// A connection is closed after a row above this size, because it retains a buffer of up to twice its largest row.
pub(super) const MAX_RETAINED_ROW_BYTES: u64 = 4 << 20;

/// The server on which a statement runs.
#[derive(Clone)]
pub(crate) enum Target {
    Primary,
    /// On this replica, if a connection to it meets these needs.
    Replica(Arc<Replica>, Arc<[ServerRequirement]>),
    /// On this replica regardless of fences, because the primary is unreachable.
    Unfenced(Arc<Replica>),
}

/// One statement to send.
pub struct Request<'a, 'keys, 'land> {
    pub(super) group: &'a CacheGroup,
    pub(super) plan: &'a Arc<Plan>,
    pub(super) key_set: &'a KeySet,
    pub(super) sink: &'a RowSink<'keys, 'land>,
    /// The numbers of its keys in `key_set`.
    pub(super) keys: &'a [usize],
    /// The length above which a value is not returned.
    pub(super) max_row: u64,
    pub(super) target: &'a Target,
    /// When to stop waiting for a lock.
    pub(super) deadline: Instant,
}

/// The result of a statement, apart from the rows already delivered.
pub struct StatementSummary {
    /// The numbers and sizes of the keys whose rows exceeded the statement's limit.
    pub too_long: Vec<(usize, u64)>,
    pub lengths: Lengths,
}

impl Target {
    pub(super) fn server<'a>(&'a self, shared: &'a OriginState) -> &'a Server {
        match self {
            Self::Primary => &shared.primary,
            Self::Replica(replica, _) | Self::Unfenced(replica) => &replica.server,
        }
    }

    fn needs(&self) -> &[ServerRequirement] {
        match self {
            Self::Primary | Self::Unfenced(_) => &[],
            Self::Replica(_, needs) => needs,
        }
    }

    /// Waits until the server is excluded from reads.
    async fn excluded(&self) {
        match self {
            Self::Primary => std::future::pending().await,
            Self::Replica(replica, _) => replica.excluded().await,
            Self::Unfenced(replica) => replica.excluded_as_fallback().await,
        }
    }
}

impl OriginState {
    /// Sends one statement. On the primary, it is retried while a lock blocks it, and once on another connection after
    /// a connection failure: the statement is read-only, and an idle connection may have died undetected.
    pub async fn execute(
        self: &Arc<Self>,
        request: &Request<'_, '_, '_>,
    ) -> Result<StatementSummary, Failure> {
        let group = request.group.id;
        if !matches!(request.target, Target::Primary) {
            // No retries on a replica: the caller falls back to the primary.
            return self.send(request, Lane::Group(group)).await;
        }
        let attempt = |lane| async move {
            match self.send(request, lane).await {
                Err(failure)
                    if failure.error.kind == LoadErrorKind::Unavailable && failure.is_sent =>
                {
                    tracing::debug!(error = %failure.error, "retrying statement");
                    self.send(request, lane).await
                }
                summary => summary,
            }
        };
        self.primary
            .retry_locked(group, request.deadline, attempt)
            .await
    }

    /// Runs one statement in a separate task. If the caller is cancelled, the task holds the slot until the server has
    /// finished, and the connection accepts no further statements.
    async fn send(
        self: &Arc<Self>,
        request: &Request<'_, '_, '_>,
        lane: Lane,
    ) -> Result<StatementSummary, Failure> {
        let &Request {
            group,
            key_set,
            sink,
            max_row,
            target,
            ..
        } = request;
        // An earlier attempt may have returned some rows.
        let keys = &key_set.remaining(sink, request.keys)[..];
        // Always reserve memory first, so that no statement holds a slot while it waits for memory.
        let state = self.group_state(group.id);
        let acquired = async {
            let memory = self.row_budget.take(max_row, &state.share).await;
            Ok((memory, self.acquire_slot(target.server(self), lane).await?))
        };
        let acquired = tokio::select! {
            acquired = acquired => acquired,
            () = target.excluded() => Err(replica_excluded()),
        };
        let (memory, slot) = acquired.map_err(Failure::from_connect_error)?;
        let started_at = Instant::now();
        let (sender, rows) = mpsc::channel(1);
        let (plan, texts) = (Arc::clone(request.plan), key_set.keys(keys));
        let (shared, server) = (Arc::clone(self), target.clone());
        let running = tokio::spawn(async move {
            let _memory: MemoryPermit = memory;
            let result = {
                let run = statement::run(&slot, &plan, (&texts, server.needs()), max_row, &sender);
                let mut running = std::pin::pin!(run);
                tokio::select! {
                    result = &mut running => Some(result),
                    () = sender.closed() => {
                        slot.discard();
                        slot.retire();
                        server.server(&shared).await_abandoned(&slot, running).await;
                        None
                    }
                }
            };
            // A fatal error arrives shortly before the server closes the connection.
            let must_close = match &result {
                Some(Ok(max_bytes)) => *max_bytes > MAX_RETAINED_ROW_BYTES,
                Some(Err(failure)) => failure.is_lost,
                None => false,
            };
            if must_close {
                slot.discard();
            }
            if slot.discard_if_expired() || must_close {
                slot.retire();
            }
            // Release the slot before the caller resumes, so that its next statement can use it.
            drop(slot);
            result
        });
        let limit = ValueLimit::for_group(&group.definition, self.transport_bytes);
        let delivery = deliver_rows(rows, (key_set, sink), keys, limit.bytes);
        let summary = tokio::select! {
            summary = delivery => summary,
            () = target.excluded() => return Err(Failure::for_server(replica_excluded())),
        };
        let result = running.await.ok().flatten().unwrap_or_else(|| {
            let message = "the statement was abandoned";
            let error = PgError::new(LoadErrorKind::Internal, message);
            Err(Failure::for_server(error))
        });
        self.count(group, target, (keys.len(), &summary), started_at.elapsed());
        result?;
        target.server(self).record_success();
        Ok(summary)
    }

    fn count(
        &self,
        group: &CacheGroup,
        target: &Target,
        (keys, summary): (usize, &StatementSummary),
        elapsed: Duration,
    ) {
        target.server(self).lanes.record_latency(elapsed);
        self.count_statement(elapsed);
        let (read, max_bytes) = summary.lengths.read;
        self.count_slow(group, (keys, read, max_bytes), elapsed);
    }
}

fn replica_excluded() -> PgError {
    let message = "the read replica is no longer in use";
    PgError::new(LoadErrorKind::Unavailable, message)
}

/// Delivers a statement's rows until the channel closes, and collects their sizes.
async fn deliver_rows(
    mut rows: mpsc::Receiver<(usize, KeyOutcome)>,
    (key_set, sink): (&KeySet, &RowSink<'_, '_>),
    keys: &[usize],
    max_value: u64,
) -> StatementSummary {
    let (mut too_long, mut lengths) = (Vec::new(), Lengths::default());
    let mut delivered_bytes = 0;
    while let Some((index, outcome)) = rows.recv().await {
        match outcome {
            KeyOutcome::Row(row) => {
                let bytes = row
                    .as_ref()
                    .map_or(0, |row| row.as_ref().map_or(0, Bytes::len));
                lengths.read = add_row(lengths.read, bytes as u64);
                key_set.deliver(sink, keys[index], row);
                delivered_bytes += bytes;
                if delivered_bytes >= YIELD_AFTER_BYTES {
                    delivered_bytes = 0;
                    tokio::task::yield_now().await;
                }
            }
            KeyOutcome::TooLong(bytes) => {
                // A value above the maximum is never read, so it must not raise the expected row size.
                if bytes <= max_value {
                    lengths.too_long = add_row(lengths.too_long, bytes);
                }
                too_long.push((keys[index], bytes));
            }
        }
    }
    StatementSummary { too_long, lengths }
}

/// Adds a row to a count and a maximum size.
fn add_row((rows, max_bytes): (usize, u64), bytes: u64) -> (usize, u64) {
    (rows + 1, max_bytes.max(bytes))
}
