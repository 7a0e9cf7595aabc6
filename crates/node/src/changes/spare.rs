//! The spare: keeps a recent copy of the reader's replication slot, so that it can take over without a gap.
//!
//! A copy does not advance, and an SQL error drops all slots of a connection. Each copy is therefore made on a new
//! connection, and replaces the previous one only once it exists.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::context::{Assignment, Context};
use gcache_core::changes::takeover::{SlotCopy, exceeds_retention};
use gcache_core::membership::leave::READER_CATCH_UP_MS;
use gcache_core::topology::model::changes::SPARE_CONNECTIONS;
use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::view::View;
use gcache_postgres::changes::{ChangeError, ChangeErrorKind, ChangeSource, Slot};
use gcache_rpc::changes::{Session, SpareStatus};

/// The interval between copies. A takeover decodes this much WAL again, and that of older open transactions.
const COPY_INTERVAL: Duration = Duration::from_secs(5);

/// How long a copy that has caught up is kept for the takeover. The server ends a silent stream after 30 s.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(12);

/// The pause after a failed copy.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after the server refused to copy slots. An operator may grant the privilege later.
const REFUSED_INTERVAL: Duration = Duration::from_secs(60);

/// A copy of a reader's slot. Dropping it drops the slot.
pub(super) struct HeldCopy {
    pub(super) slot: Slot,
    pub(super) origin: SlotCopy,
}

/// Keeps a recent slot copy in `copy` until cancelled.
pub(super) async fn run(
    context: &Context,
    assignment: &Assignment,
    copy: &mut Option<HeldCopy>,
) -> Infallible {
    let term = assignment.term;
    tracing::info!(term, "this node is the spare change reader");
    let source = match &context.source {
        Ok(source) => source,
        Err(reason) => {
            let reason = reason.clone();
            let status = SpareStatus::Failed { reason };
            context.tracker.report_spare(term, status);
            pending::<!>().await;
        }
    };
    let _reserved = source.reserve(SPARE_CONNECTIONS as usize);
    let mut reported = SpareStatus::Waiting;
    context.tracker.report_spare(term, reported.clone());
    let spare = Spare {
        source,
        session: wait_for_session(context, term).await,
        max_retained_bytes: context.max_retained_bytes,
    };
    let mut will_catch_up = true;
    loop {
        let takes_over = will_catch_up && is_reader_leaving(&context.view());
        let publication = takes_over.then_some(&*context.publication);
        will_catch_up &= !takes_over;
        let renewed = spare
            .renew(&assignment.new_slot_name(), publication, copy)
            .await;
        let (status, pause) = match renewed {
            Ok(Ok(())) if takes_over => catch_up(context, &spare.session, copy).await,
            Ok(Ok(())) => (
                SpareStatus::Ready {
                    stream: spare.session.stream,
                    will_catch_up,
                },
                COPY_INTERVAL,
            ),
            Ok(Err(reason)) => (
                SpareStatus::Failed {
                    reason: reason.to_owned(),
                },
                RETRY_INTERVAL,
            ),
            Err(ChangeError {
                kind: ChangeErrorKind::CopyRefused,
                message: reason,
            }) => (SpareStatus::Refused { reason }, REFUSED_INTERVAL),
            Err(ChangeError {
                message: reason, ..
            }) => (SpareStatus::Failed { reason }, RETRY_INTERVAL),
        };
        if status != reported {
            log(&status);
            context.tracker.report_spare(term, status.clone());
            reported = status;
        }
        tokio::select! {
            () = sleep(pause) => {}
            _ = context.until_view(is_reader_leaving), if will_catch_up => {}
        }
    }
}

/// Whether the reader has announced that it is leaving.
pub(super) fn is_reader_leaving(view: &View) -> bool {
    let reader = view
        .changes()
        .reader
        .and_then(|reader| view.member(reader.node));
    reader.is_some_and(|reader| reader.status == MemberStatus::Leaving)
}

/// Waits while the server decodes the WAL that the copy retains, which the reader's stream covers meanwhile. Returns the
/// status to report, and the pause before the next copy.
async fn catch_up(
    context: &Context,
    session: &Session,
    copy: &mut Option<HeldCopy>,
) -> (SpareStatus, Duration) {
    let ready = |will_catch_up| SpareStatus::Ready {
        stream: session.stream,
        will_catch_up,
    };
    context.tracker.report_spare(session.term, ready(true));
    if let Some(held) = copy
        && let Ok(Err(error)) = timeout(
            Duration::from_millis(READER_CATCH_UP_MS),
            held.slot.catch_up(),
        )
        .await
    {
        *copy = None;
        return (
            SpareStatus::Failed {
                reason: error.message,
            },
            Duration::ZERO,
        );
    }
    (ready(false), TAKEOVER_TIMEOUT)
}

/// Waits until the reader of `term` has announced its slot, which is fixed for the term.
async fn wait_for_session(context: &Context, term: u64) -> Session {
    let mut sessions = context.tracker.sessions();
    let is_current_term =
        |session: &Option<Session>| session.as_ref().is_some_and(|session| session.term == term);
    let session = sessions.wait_for(is_current_term).await;
    let session = session.ok().and_then(|session| session.clone());
    session.expect("the tracker outlives its receivers")
}

struct Spare<'a> {
    source: &'a ChangeSource,
    session: Session,
    max_retained_bytes: Option<u64>,
}

impl Spare<'_> {
    /// Replaces `copy` with a new slot copy. If the reader's slot no longer exists, the old copy is kept for the
    /// takeover, until the server drops it as idle. With a `publication`, the server starts decoding the copy. The inner
    /// error says why the reader's slot cannot be copied.
    async fn renew(
        &self,
        name: &str,
        publication: Option<&str>,
        copy: &mut Option<HeldCopy>,
    ) -> Result<Result<(), &'static str>, ChangeError> {
        let Session { term, stream, slot } = &self.session;
        let connection = self.source.replication_connection().await?;
        let limit = self.max_retained_bytes.unwrap_or(connection.max_wal_bytes);
        let is_excessive =
            |bytes: Option<u64>| bytes.is_some_and(|bytes| exceeds_retention(bytes, limit));
        if let Some(name) = copy.as_ref().map(|copy| copy.slot.name().to_owned())
            && is_excessive(connection.retained_bytes(&name).await?)
        {
            *copy = None;
        }
        let retained = connection.retained_bytes(slot).await?;
        if retained.is_none() {
            return Ok(Err("the reader's replication slot no longer exists"));
        }
        if is_excessive(retained) {
            return Ok(Err(
                "the reader's replication slot exceeds changes.max_retained",
            ));
        }
        let mut slot = connection.copy_slot(slot, name).await?;
        if let Some(publication) = publication {
            slot = slot.start_early(publication).await?;
        }
        *copy = Some(HeldCopy {
            slot,
            origin: SlotCopy {
                stream: *stream,
                copied_term: *term,
            },
        });
        Ok(Ok(()))
    }
}

fn log(status: &SpareStatus) {
    match status {
        SpareStatus::Waiting => {}
        SpareStatus::Ready { .. } => tracing::info!("copied the reader's replication slot"),
        SpareStatus::Failed { reason } => {
            tracing::warn!(reason, "failed to copy the reader's replication slot");
        }
        SpareStatus::Refused { reason } => tracing::warn!(
            reason,
            "the server refuses to copy replication slots, so each change of reader leaves a gap in the stream"
        ),
    }
}
