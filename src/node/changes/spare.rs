//! The spare: keeps a recent copy of the reader's replication slot, so that it can take over without a gap.
//!
//! A copy does not advance, and an SQL error drops all slots of a connection. Each copy is therefore made on a new
//! connection, and replaces the previous one only once it exists.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use tokio::time::sleep;

use super::roles::{Assignment, Context};
use crate::changes::takeover::{SlotCopy, exceeds_retention};
use crate::origin::changes::{ChangeError, ChangeErrorKind, ChangeSource, Slot};
use crate::rpc::changes::{Session, SpareStatus};
use crate::topology::model::changes::SPARE_CONNECTIONS;

/// The interval between copies. A takeover decodes this much WAL again.
const COPY_INTERVAL: Duration = Duration::from_secs(5);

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
            return pending().await;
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
    loop {
        let (status, pause) = match spare.renew(&assignment.new_slot_name(), copy).await {
            Ok(status @ SpareStatus::Ready { .. }) => (status, COPY_INTERVAL),
            Ok(status) => (status, RETRY_INTERVAL),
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
        sleep(pause).await;
    }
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
    max_retained_bytes: u64,
}

impl Spare<'_> {
    /// Replaces `copy` with a new slot copy. If the reader's slot no longer exists, the old copy is kept for the
    /// takeover, until the server drops it as idle.
    async fn renew(
        &self,
        name: &str,
        copy: &mut Option<HeldCopy>,
    ) -> Result<SpareStatus, ChangeError> {
        let Session { term, stream, slot } = &self.session;
        let connection = self.source.replication_connection().await?;
        let is_excessive = |bytes: Option<u64>| {
            bytes.is_some_and(|bytes| exceeds_retention(bytes, self.max_retained_bytes))
        };
        if let Some(name) = copy.as_ref().map(|copy| copy.slot.name().to_owned())
            && is_excessive(connection.retained_bytes(&name).await?)
        {
            *copy = None;
        }
        let retained = connection.retained_bytes(slot).await?;
        if retained.is_none() {
            let reason = "the reader's replication slot no longer exists".to_owned();
            return Ok(SpareStatus::Failed { reason });
        }
        if is_excessive(retained) {
            let reason = "the reader's replication slot exceeds changes.max_retained".to_owned();
            return Ok(SpareStatus::Failed { reason });
        }
        *copy = Some(HeldCopy {
            slot: connection.copy_slot(slot, name).await?,
            origin: SlotCopy {
                stream: *stream,
                copied_term: *term,
            },
        });
        Ok(SpareStatus::Ready { stream: *stream })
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
