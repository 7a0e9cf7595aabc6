//! Whether any read may be looked up: gcache's session, and the pauses after a failure and after DDL. Pure.

use std::sync::Arc;
use std::time::Duration;

use crate::check::expected::Expected;

/// After a lookup has failed, none is sent for this long. It doubles with each further failure.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(8);

#[derive(Clone, Default)]
pub(crate) struct Availability {
    /// `None` while gcache is unavailable.
    expected: Option<Arc<Expected>>,
    expected_id: u64,
    /// The name of gcache's database, once a check has identified a connection.
    pub(crate) database: Option<Box<[u8]>>,
    /// When the pauses after DDL and after a failure end.
    paused_until: Duration,
    retry_at: Duration,
    /// The length of a pause that DDL has started, until it is logged.
    pub(crate) ddl_pause: Option<Duration>,
    /// The last pause after a failure, until the next hit.
    pub(super) backoff: Duration,
}

impl Availability {
    /// gcache's session, unless all reads go to the database.
    pub(super) fn expected(&self, now: Duration) -> Option<Arc<Expected>> {
        self.expected.clone().filter(|_| !self.is_paused(now))
    }

    fn is_paused(&self, now: Duration) -> bool {
        now < self.paused_until.max(self.retry_at)
    }

    pub(super) fn is_new(&self, expected: &Expected) -> bool {
        expected.id != self.expected_id
    }

    pub(super) fn set_expected(&mut self, expected: Option<Arc<Expected>>) {
        if let Some(new) = expected.as_ref().filter(|it| self.is_new(it)) {
            (self.expected_id, self.database) = (new.id, None);
        }
        self.expected = expected;
    }

    /// Returns false if the DDL has run in another database than gcache's.
    pub(super) fn note_ddl(&mut self, database: Option<&[u8]>, now: Duration) -> bool {
        if self
            .database
            .as_deref()
            .zip(database)
            .is_some_and(|(own, other)| own != other)
        {
            return false;
        }
        if let Some(expected) = &self.expected {
            if now >= self.paused_until {
                self.ddl_pause = Some(expected.max_staleness);
            }
            self.paused_until = self.paused_until.max(now + expected.max_staleness);
        }
        true
    }

    /// Relays all reads for a while, because gcache is unreachable or lagging.
    pub(crate) fn note_failure(&mut self, now: Duration) {
        // Concurrent failures count once.
        if !self.is_paused(now) {
            self.backoff = (2 * self.backoff).clamp(FIRST_BACKOFF, MAX_BACKOFF);
            self.retry_at = now + self.backoff;
        }
    }

    /// Ends the pause after a failure, because the feed has resumed. Otherwise the backoff could double the time for
    /// which the database has all reads after the loss of the change reader.
    pub(crate) fn note_recovery(&mut self) {
        (self.retry_at, self.backoff) = (Duration::ZERO, Duration::ZERO);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Lookups have failed at 0, 1 and 3 s.
    fn after_three_failures() -> Availability {
        let mut availability = Availability::default();
        availability.set_expected(Some(Arc::new(Expected::example())));
        for seconds in [0, 1, 3] {
            availability.note_failure(seconds * SECOND);
        }
        availability
    }

    #[test]
    fn a_recovery_ends_the_pause_and_the_backoff() {
        let mut availability = after_three_failures();
        assert!(availability.expected(6 * SECOND).is_none());
        availability.note_recovery();
        assert!(availability.expected(3 * SECOND).is_some());
        availability.note_failure(4 * SECOND);
        assert!(availability.expected(4 * SECOND + FIRST_BACKOFF).is_some());
    }

    #[test]
    fn a_recovery_keeps_the_pause_after_ddl() {
        let (mut availability, ddl_at) = (after_three_failures(), 4 * SECOND);
        let end = ddl_at + Expected::example().max_staleness;
        availability.note_ddl(None, ddl_at);
        availability.note_recovery();
        assert!(availability.expected(ddl_at).is_none());
        assert!(availability.expected(end).is_some());
    }
}
