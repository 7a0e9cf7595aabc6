//! Reads that wait for permits. The reads of one group and flush wait together, so each costs no future.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::StreamExt;
use tokio::time::Instant;

use super::Lookups;
use super::batch::QueuedRead;
use crate::route::{ReadMode, WhenFull};
use gcache_core::topology::model::group::CacheGroup;
use gcache_types::overload::permits::{Full, Permits};

pub(super) struct Waiting {
    pub(super) group: Arc<CacheGroup>,
    pub(super) mode: ReadMode,
    /// The keys of the whole flush.
    pub(super) keys: Bytes,
    pub(super) reads: Vec<QueuedRead>,
    /// The limit that was reached.
    pub(super) full: Full,
    pub(super) deadline: Instant,
}

/// Reads whose wait has ended, with permits for some of them unless the deadline has passed.
pub(super) type Resumed<'a> = (Waiting, Option<Permits<'a>>);

impl Lookups<'_> {
    #[cold]
    pub(super) fn wait(&mut self, waiting: Waiting) {
        let gate = self.router.gate();
        self.waiting
            .get_or_insert_default()
            .push(Box::pin(async move {
                let permits = gate
                    .wait_for(
                        waiting.group.id,
                        waiting.reads.len(),
                        WhenFull::Wait,
                        waiting.deadline,
                    )
                    .await;
                (waiting, permits)
            }));
    }

    /// Starts the reads that have got permits, and refuses those whose deadline has passed.
    #[cold]
    pub(super) fn poll_waiting(&mut self, cx: &mut Context<'_>) {
        debug_assert!(self.queued.is_empty());
        while let Some(waits) = &mut self.waiting
            && let Poll::Ready(next) = waits.poll_next_unpin(cx)
        {
            match next {
                Some((waiting, Some(permits))) => {
                    for read in waiting.reads {
                        self.push(
                            read.tag,
                            &waiting.group,
                            &waiting.keys[read.key],
                            waiting.mode,
                        );
                    }
                    self.classes[0].permits = Some(permits);
                    self.flush(waiting.deadline, WhenFull::Wait);
                }
                Some((waiting, None)) => {
                    let refuse = || {
                        Err(self
                            .router
                            .gate()
                            .refuse_permit(&waiting.group, waiting.full))
                    };
                    self.finished
                        .extend(waiting.reads.iter().map(|read| (read.tag, refuse())));
                }
                None => self.waiting = None,
            }
        }
    }
}
