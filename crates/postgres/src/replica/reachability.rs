//! Decides from WAL position queries whether the primary is unreachable. No I/O.
//!
//! These queries use a dedicated connection and read no table, so a primary that is slow or locked still responds.

use std::time::Duration;

use tokio::time::Instant;

/// The outcome of one query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryOutcome {
    /// The primary responded, possibly by rejecting the login.
    Responded,
    /// The query timed out, or connecting to the current primary failed.
    Unreachable,
    /// The query failed for another reason, such as a closed connection.
    Inconclusive,
}

/// The primary's reachability, derived from the queries so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reachability {
    /// The start of the oldest query since the last response.
    silent_since: Option<Instant>,
    is_unreachable: bool,
    /// The start of the latest query that received a response.
    responded: Option<Instant>,
}

impl Reachability {
    /// Records that a query was sent.
    pub fn begin(&mut self, now: Instant) {
        self.silent_since.get_or_insert(now);
    }

    /// Records the outcome of the query that began at `started`.
    pub fn end(&mut self, started: Instant, outcome: QueryOutcome) {
        self.is_unreachable = outcome == QueryOutcome::Unreachable;
        if self.is_unreachable {
            self.begin(started);
        } else {
            self.silent_since = None;
        }
        if outcome == QueryOutcome::Responded {
            self.responded = self.responded.max(Some(started));
        }
    }

    /// When the outage began, if a query has failed or has had no response for `max_silence`.
    pub(crate) fn outage(&self, now: Instant, max_silence: Duration) -> Option<Instant> {
        let is_over_limit = |since: &Instant| now.saturating_duration_since(*since) >= max_silence;
        self.silent_since
            .filter(|since| self.is_unreachable || is_over_limit(since))
    }

    /// Whether a query that began at or after `since` received a response.
    pub fn has_responded(&self, since: Instant) -> bool {
        self.responded >= Some(since)
    }

    /// Whether a query is in flight or has failed, which makes another query redundant.
    pub fn is_silent(&self) -> bool {
        self.silent_since.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(1);

    #[test]
    fn silence_is_an_outage_from_the_oldest_unanswered_query_until_a_response() {
        let (mut primary, start) = (Reachability::default(), Instant::now());
        assert_eq!(primary.outage(start + 9 * LIMIT, LIMIT), None);
        primary.begin(start);
        primary.begin(start + LIMIT / 2);
        assert_eq!(primary.outage(start + LIMIT / 2, LIMIT), None);
        assert_eq!(primary.outage(start + LIMIT, LIMIT), Some(start));
        primary.end(start, QueryOutcome::Responded);
        assert_eq!(primary.outage(start + 9 * LIMIT, LIMIT), None);
        assert!(primary.has_responded(start) && !primary.has_responded(start + LIMIT));
    }

    #[test]
    fn a_failed_connection_is_an_outage_at_once_and_during_the_next_attempt() {
        let (mut primary, start) = (Reachability::default(), Instant::now());
        primary.end(start, QueryOutcome::Unreachable);
        assert_eq!(primary.outage(start, LIMIT), Some(start));
        primary.begin(start + LIMIT / 2);
        assert_eq!(primary.outage(start + LIMIT / 2, LIMIT), Some(start));
    }

    #[test]
    fn a_closed_connection_is_neither_an_outage_nor_a_response() {
        let (mut primary, start) = (Reachability::default(), Instant::now());
        primary.begin(start);
        primary.end(start, QueryOutcome::Inconclusive);
        assert_eq!(primary.outage(start + LIMIT, LIMIT), None);
        assert!(!primary.has_responded(start) && !primary.is_silent());
    }
}
