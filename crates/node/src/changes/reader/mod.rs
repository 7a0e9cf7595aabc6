//! The reader: streams from one replication slot for one term, and resigns when it loses the slot or the node leaves.
//!
//! `setup` obtains the slot, and `driver` connects [`gcache_core::changes::reader`] to the stream and the nodes. `jobs` has
//! the driver's queries, `group` starts each group, `revision` keeps it started across harmless schema changes,
//! `statements` admits the statements of a started group, `commit` writes to the Raft log, and `retention` limits the
//! retained WAL.

mod commit;
mod connection;
mod context;
mod driver;
mod error;
mod group;
mod jobs;
mod progress;
mod retention;
mod revision;
mod settings;
mod setup;
mod spare_reports;
mod statements;

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::commit::Committer;
use self::driver::Driver;
use self::error::ReaderError;
use self::setup::OpenedStream;
use self::spare_reports::{SpareReports, has_caught_up, has_spare, is_settled, spare_status};
use super::context::{Assignment, Context};
use super::spare::{HeldCopy, is_reader_leaving};
use super::status::Phase;
use gcache_core::membership::leave::{READER_ANNOUNCE_MS, READER_CATCH_UP_MS, READER_HANDOVER_MS};
use gcache_core::topology::model::changes::READER_CONNECTIONS;
use gcache_postgres::changes::ChangeErrorKind;
use gcache_rpc::changes::SpareStatus;
use gcache_runtime::net::jittered;
use gcache_runtime::task::boxed;

/// The backoff range for attempts to obtain a slot.
const MIN_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// The time for the first attempt to create a slot. It is short, because the server retains the WAL of a frozen reader
/// until the attempt ends. It doubles whenever open transactions outlast it, since each attempt starts over.
const MIN_SLOT_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_SLOT_TIMEOUT: Duration = Duration::from_hours(24);

/// A reader that cannot reach the database for this long resigns in favor of the spare, which may be in a healthier
/// zone.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a reader waits for its term to settle.
const SETTLE_TIMEOUT: Duration = Duration::from_mins(1);

/// Minimum term duration, which limits the rate of reader changes when every stream fails immediately.
const MIN_TERM: Duration = Duration::from_secs(1);

/// Runs the reader for the assignment's term, until cancelled. `copy` carries a slot copy from the previous term,
/// and into the next.
pub(super) async fn run(
    context: &Arc<Context>,
    assignment: &Assignment,
    copy: &mut Option<HeldCopy>,
) -> Infallible {
    tracing::info!(term = assignment.term, "this node is the change reader");
    context.hub.update_status(|status| {
        status.term = assignment.term;
        status.max_retained_bytes = context.max_retained_bytes.unwrap_or_default();
    });
    let term = Term {
        context,
        assignment,
        committer: Arc::new(Committer::new(Arc::clone(context), assignment)),
        spare: watch::Sender::default(),
    };
    tokio::select! {
        () = term.read(copy) => {}
        () = term.hand_over() => {}
    }
    pending().await
}

struct Term<'a> {
    context: &'a Arc<Context>,
    assignment: &'a Assignment,
    committer: Arc<Committer>,
    spare: watch::Sender<SpareReports>,
}

impl Term<'_> {
    /// Streams until an error occurs, and then resigns.
    async fn read(&self, copy: &mut Option<HeldCopy>) {
        let (context, started_at) = (self.context, Instant::now());
        let source = context.source.as_ref().ok();
        let _reserved = source.map(|source| source.reserve(READER_CONNECTIONS as usize));
        let shutdown = async {
            match source {
                Some(source) => source.shutdown_begun().await,
                None => pending().await,
            }
        };
        let error = tokio::select! {
            error = boxed(self.stream(copy)) => error,
            () = shutdown => ReaderError::ShuttingDown,
        };
        context.metrics.clear_stream();
        tracing::warn!(%error, "the change stream has ended, resigning as reader");
        context.hub.update_status(|status| {
            status.phase = Phase::Stopped;
            status.problem = Some(error.to_string());
            status.slot = None;
        });
        sleep_until(started_at + MIN_TERM).await;
        self.committer.resign().await;
    }

    /// Opens the stream, and runs it until it fails.
    async fn stream(&self, copy: &mut Option<HeldCopy>) -> ReaderError {
        let opened = match boxed(self.open_settled(copy.take())).await {
            Ok(opened) => opened,
            Err(error) => return error,
        };
        let stream = opened.session.stream;
        let mut driver = Driver::new(opened, Arc::clone(&self.committer), self.spare.clone());
        let error = boxed(driver.run()).await;
        if error == ReaderError::Distrusted && !has_spare(&self.context.view()) {
            match boxed(driver.copy_slot(&self.assignment.new_slot_name())).await {
                Ok(slot_copy) => *copy = Some(slot_copy),
                Err(error) => {
                    tracing::warn!(%error, "failed to copy the replication slot, so the stream will have a gap")
                }
            }
        } else if error.needs_new_slot() {
            drop(driver);
            self.context.metrics.clear_stream();
            // With no group to continue, the successor discards its copy.
            self.committer.stop_all(stream).await;
        }
        error
    }

    /// Opens the stream while the term settles, and watches its slot until then.
    async fn open_settled(&self, copy: Option<HeldCopy>) -> Result<OpenedStream, ReaderError> {
        let (sender, settled) = oneshot::channel();
        let settle = async {
            self.settle().await?;
            let _open_failed = sender.send(());
            Ok::<_, ReaderError>(())
        };
        let open = async {
            let opened = self.open(copy).await?;
            let probes = opened.database.probes().await?;
            tokio::select! {
                _ = settled => {}
                Err(error) = opened.database.retention.watch(&probes) => return Err(error),
            }
            Ok(opened)
        };
        Ok(tokio::try_join!(open, settle)?.0)
    }

    /// Waits until no owner can still revalidate a result by the logs of an earlier reader, which would lack the
    /// commits that this one is about to invalidate. Cancel-safe.
    async fn settle(&self) -> Result<(), ReaderError> {
        let view = self.context.view();
        if view.cache_groups().any(|it| it.statements().is_some()) {
            let settled = timeout(SETTLE_TIMEOUT, self.context.proposer.settled(view.epoch()));
            settled.await.map_err(|_| ReaderError::Unsettled)?;
        }
        Ok(())
    }

    /// Retries until the stream is open. Fails only if another node should take over.
    async fn open(&self, mut copy: Option<HeldCopy>) -> Result<OpenedStream, ReaderError> {
        let context = self.context;
        let (mut backoff, mut reached_at) = (MIN_BACKOFF, Instant::now());
        let (mut last_logged, mut slot_timeout) = (String::new(), MIN_SLOT_TIMEOUT);
        loop {
            let attempt = setup::open(context, self.assignment, &mut copy, slot_timeout);
            let error = match boxed(attempt).await {
                Ok(opened) => return Ok(opened),
                Err(error) => error,
            };
            if error.kind() == Some(ChangeErrorKind::Blocked) {
                slot_timeout = (slot_timeout * 2).min(MAX_SLOT_TIMEOUT);
            }
            if error.kind() != Some(ChangeErrorKind::Unavailable) {
                reached_at = Instant::now();
            }
            if reached_at.elapsed() >= UNREACHABLE_TIMEOUT && has_spare(&context.view()) {
                return Err(error);
            }
            let problem = error.to_string();
            if problem != last_logged {
                tracing::warn!(%error, "failed to start the change stream");
                last_logged.clone_from(&problem);
            }
            context.hub.update_status(|status| {
                status.phase = Phase::Connecting;
                status.problem = Some(problem);
            });
            sleep(jittered(backoff)).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    /// Waits until the spare's status satisfies `condition`. Cancel-safe.
    async fn until_spare(&self, condition: fn(&SpareStatus) -> bool) {
        let (mut reports, mut views) = (self.spare.subscribe(), self.context.views());
        loop {
            let status = spare_status(&reports.borrow_and_update(), &views.borrow_and_update());
            if condition(&status) {
                return;
            }
            tokio::select! {
                _ = reports.changed() => {}
                _ = views.changed() => {}
            }
        }
    }

    /// During a graceful leave, resigns once the spare has caught up on a slot copy, is refused one by the server, or
    /// times out.
    async fn hand_over(&self) {
        let context = self.context;
        context.proposer.leaving().await;
        let limit = Duration::from_millis(READER_HANDOVER_MS);
        let announce_limit =
            Duration::from_millis(READER_ANNOUNCE_MS).min(context.leave_timeout / 8);
        if timeout(limit, self.until_spare(is_settled)).await.is_err() {
            tracing::warn!(
                ?limit,
                "no spare has a copy of the replication slot, so the stream will have a gap"
            );
        } else if timeout(announce_limit, context.until_view(is_reader_leaving))
            .await
            .is_ok()
        {
            let limit = Duration::from_millis(READER_CATCH_UP_MS).min(context.leave_timeout / 2);
            if timeout(limit, self.until_spare(has_caught_up))
                .await
                .is_err()
            {
                tracing::warn!(
                    ?limit,
                    "the spare has not caught up, so the groups may fall behind"
                );
            }
        }
        // Without a spare, this node would be assigned the role again.
        context.until_view(has_spare).await;
        tracing::info!("handing the change stream over to the spare");
        self.committer.resign().await;
    }
}
