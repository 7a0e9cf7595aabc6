//! The known WAL positions of the server, and the flushes that let the stream reach them. Pure.

use super::interface::{Action, Output, ProbeResult};
use crate::changes::Lsn;
use gcache_types::ids::Millis;

/// The shortest time between two flushes, each of which is a commit on the primary.
pub(super) const FLUSH_INTERVAL_MS: u64 = 5;

/// The retry delay after a failed flush.
const FLUSH_RETRY_MS: u64 = 250;

#[derive(Debug, Default)]
pub(super) struct Wal {
    inserted: Lsn,
    /// The insert position of the first probe that had the current snapshot.
    pub(super) visible_end: Lsn,
    pub(super) flushed: Lsn,
    pub(super) received: Lsn,
    pub(super) confirmed: Lsn,
    /// A flush changes the snapshot. Unless a probe sees that before the next write, each flush causes another.
    pub(super) needs_probe: bool,
    /// The LSN that the outstanding flush will make durable.
    flushing: Option<Lsn>,
    next_flush_at: Millis,
}

impl Wal {
    /// Returns the position that a barrier for this probe must reach. `is_unchanged` says that the previous probe had
    /// the same snapshot.
    ///
    /// In that case, unflushed WAL belongs to no visible commit, and the barrier ends before it. It must not claim the
    /// insert position: that WAL may hold a commit that becomes visible later, without moving the position.
    pub(super) fn probed(&mut self, result: &ProbeResult, is_unchanged: bool) -> Lsn {
        self.inserted = self.inserted.max(result.insert);
        self.flushed = self.flushed.max(result.flush);
        if !is_unchanged {
            self.visible_end = result.insert;
        }
        if self.flushed >= result.insert {
            return result.insert;
        }
        // Not the flush position, which can be inside a record.
        self.visible_end.max(self.received).min(result.insert)
    }

    /// Starts a flush, unless one is outstanding or was too recent.
    pub(super) fn flush(&mut self, now: Millis, output: &mut Output) {
        if self.flushing.is_none() && output.is_due(self.next_flush_at, now) {
            self.flushing = Some(self.inserted);
            self.next_flush_at = now.plus(FLUSH_INTERVAL_MS);
            output.actions.push(Action::Flush);
        }
    }

    pub(super) fn flush_finished(&mut self, now: Millis, is_ok: bool) {
        if let Some(position) = self.flushing.take().filter(|_| is_ok) {
            self.flushed = self.flushed.max(position);
            self.needs_probe = true;
        } else {
            self.next_flush_at = now.plus(FLUSH_RETRY_MS);
        }
    }
}
