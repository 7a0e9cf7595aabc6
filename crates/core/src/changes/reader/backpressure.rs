//! When the driver leaves the stream unread. Pure.

use super::Reader;
use crate::changes::Lsn;
use gcache_types::ids::Millis;

/// Maximum number of commits that wait for a probe. Above it, the reader stops reading the stream.
const MAX_INVISIBLE_COMMITS: usize = 16_384;

impl Reader {
    /// Whether the driver should stop reading the stream, as of the last poll. This backpressure leaves the backlog in
    /// the WAL while the nodes catch up, instead of causing a reset.
    #[must_use]
    pub fn is_congested(&self, now: Millis) -> bool {
        self.transactions.invisible_count() > MAX_INVISIBLE_COMMITS
            || self.is_half_full() && self.transactions.awaits_first_probes()
            || self.congested_until().is_some_and(|until| now < until)
    }

    /// Whether a further commit would only wait for a probe that is not due yet, as of the last poll.
    pub fn is_waiting_to_probe(&self) -> bool {
        !self.is_probing
            && self.transactions.invisible_count() > 0
            && self.barriers.horizon() == Lsn(0)
    }

    pub(super) fn congested_until(&self) -> Option<Millis> {
        self.is_half_full()
            .then(|| self.delivery.busy_until())
            .flatten()
    }

    fn is_half_full(&self) -> bool {
        self.pending_bytes() > self.settings.max_pending / 2
    }
}
