//! Keeps the WAL that the cluster's replication slots retain within `changes.max_retained`.
//!
//! The reader checks for all nodes, so that the limit also holds for the spare's copy and for a frozen node's slot.

use std::convert::Infallible;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::error::ReaderError;
use gcache_core::changes::takeover::exceeds_retention;
use gcache_postgres::changes::{ChangeError, Health, ProbeConnection};

/// The interval between checks while the WAL grows.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The time until the next check has dropped a slot.
const REACTION_TIME: Duration = Duration::from_millis(500);

/// Checks one slot repeatedly.
pub(super) struct Retention {
    slot: String,
    /// `None` for the server's `max_wal_size`.
    configured: Option<u64>,
    /// The end of the WAL at the last check.
    previous: Mutex<Option<(u64, Instant)>>,
    spill: Mutex<Spill>,
}

/// Bounds the size of a slot's spill files, of which the server reports only a running total.
#[derive(Default)]
struct Spill {
    /// The part of the total that belongs to transactions that have ended.
    removed: u64,
    /// An earlier end of the WAL, with the total at that time.
    mark: (u64, u64),
}

impl Spill {
    /// Every open transaction began at or after `restart_lsn`, and has spilled only since then.
    fn current(&mut self, total: u64, restart_lsn: u64, wal_end: u64) -> u64 {
        if restart_lsn >= self.mark.0 {
            self.removed = std::mem::replace(&mut self.mark, (wal_end, total)).1;
        }
        total.saturating_sub(self.removed)
    }
}

/// The result of a check.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotHealth {
    pub(super) health: Health,
    pub(super) limit: u64,
    /// The WAL that the server is expected to write within [`REACTION_TIME`].
    pub(super) margin: u64,
    /// The size of the spill files, which count toward the limit.
    spilled: u64,
}

/// Decides when to advance the slot. It lags by up to two of the server's records of running transactions, so on a busy
/// server it would reach the limit without any long transaction.
#[derive(Default)]
pub(super) struct Advances {
    is_running: bool,
    /// The end of the WAL at the last advance.
    last: u64,
}

impl Advances {
    /// Whether to start one: once a quarter of the limit is retained, and then after each further sixteenth.
    pub(super) fn start(&mut self, slot: &SlotHealth) -> bool {
        let (retained, end) = (slot.health.retained_bytes, slot.health.wal_end.0);
        let is_due = !self.is_running
            && retained > Some(slot.limit / 4)
            && end.saturating_sub(self.last) >= slot.limit / 16;
        if is_due {
            (self.is_running, self.last) = (true, end);
        }
        is_due
    }

    pub(super) fn finished(&mut self) {
        self.is_running = false;
    }
}

/// The WAL to expect within [`REACTION_TIME`], after `written` bytes in `elapsed`. A burst is not extrapolated, and
/// half of the limit always remains usable.
fn margin(written: u64, elapsed: Duration, limit: u64) -> u64 {
    let share = REACTION_TIME.div_duration_f64(elapsed.max(REACTION_TIME));
    ((written as f64 * share) as u64).min(limit / 2)
}

impl Retention {
    pub(super) fn new(slot: &str, configured: Option<u64>) -> Self {
        Self {
            slot: slot.to_owned(),
            configured,
            previous: Mutex::default(),
            spill: Mutex::default(),
        }
    }

    /// Reads the slot's state, and ends the sessions of the cluster's other slots that have reached the limit.
    /// Cancel-safe.
    pub(super) async fn check(
        &self,
        connection: &ProbeConnection,
    ) -> Result<SlotHealth, ChangeError> {
        let health = connection.health(&self.slot).await?;
        let limit = self.configured.unwrap_or(health.max_wal_bytes);
        let (end, now) = (health.wal_end.0, Instant::now());
        let previous = self.previous.lock().replace((end, now));
        let margin = previous.map_or(0, |(start, at)| {
            margin(end.saturating_sub(start), now - at, limit)
        });
        let restart_lsn = end.saturating_sub(health.retained_bytes.unwrap_or(end));
        let spilled = self
            .spill
            .lock()
            .current(health.spilled_bytes, restart_lsn, end);
        let allowed = (limit - margin).saturating_sub(spilled);
        if exceeds_retention(health.sibling_retained_bytes, allowed)
            && let Err(error) = connection.drop_siblings(&self.slot, allowed).await
        {
            tracing::debug!(%error, "failed to drop another node's replication slot");
        }
        Ok(SlotHealth {
            health,
            limit,
            margin,
            spilled,
        })
    }

    /// Checks a slot that no driver streams from yet, until it must be dropped. Cancel-safe.
    pub(super) async fn watch(
        &self,
        connection: &ProbeConnection,
    ) -> Result<Infallible, ReaderError> {
        loop {
            sleep(CHECK_INTERVAL).await;
            self.check(connection).await?.retained()?;
        }
    }
}

impl SlotHealth {
    /// Returns the bytes that the slot retains, unless streaming from it could harm the database.
    pub(super) fn retained(self) -> Result<u64, ReaderError> {
        if self.health.is_synchronous_standby {
            return Err(ReaderError::SynchronousStandby);
        }
        let retained = self.health.retained_bytes.ok_or(ReaderError::SlotLost)?;
        let (used, limit) = (retained.saturating_add(self.spilled), self.limit);
        if exceeds_retention(used, limit - self.margin) {
            return Err(ReaderError::Retention {
                retained: used,
                limit,
            });
        }
        Ok(retained)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spill_counts_until_the_slot_has_passed_it() {
        let mut spill = Spill::default();
        let checks = [(5, 100, 200), (9, 100, 300), (9, 250, 400), (9, 400, 500)];
        let sizes = checks.map(|(total, restart, end)| spill.current(total, restart, end));
        assert_eq!(sizes, [5, 9, 4, 0]);
    }

    #[test]
    fn the_margin_follows_the_rate_of_writes_up_to_half_the_limit() {
        for (written, elapsed_ms, expected) in [
            (0, 250, 0),
            (100, 0, 100),
            (100, 2_000, 25),
            (900, 250, 500),
        ] {
            let elapsed = Duration::from_millis(elapsed_ms);
            assert_eq!(margin(written, elapsed, 1_000), expected);
        }
    }
}
