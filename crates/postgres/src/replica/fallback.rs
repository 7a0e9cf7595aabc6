//! Decides whether a replica may serve unfenced reads while the primary is unreachable. No I/O.
//!
//! The rules for ordinary reads would exclude a healthy replica in the course of a failover: it never receives the last
//! WAL of a crashed primary, and it changes its timeline before or after this node reaches the new primary.

use std::time::Duration;

use tokio::time::Instant;

/// A replica compared with the last sample of the primary.
#[derive(Clone, Copy, Debug)]
pub(super) struct Comparison {
    /// Whether the replica belongs to the primary's database and has not diverged.
    pub(super) is_consistent: bool,
    pub(super) timeline: u32,
    pub(super) primary_timeline: u32,
    /// The highest timeline known to this node or its cluster.
    pub(super) highest_timeline: u32,
    /// Whether a promotion, a restore or another database was reported after the sample.
    pub(super) is_primary_superseded: bool,
    /// The replica's lag at the time of the sample.
    pub(super) lag: Duration,
    pub(super) replayed_lsn: u64,
    pub(super) primary_flushed_lsn: u64,
}

/// The state that determines a replica's eligibility as a fallback.
#[derive(Debug, Default)]
pub(super) struct Eligibility {
    /// When the replica was last known to follow the current primary.
    current_at: Option<Instant>,
    /// The LSN that the replica must replay after excess lag. Unlike the measured lag, it survives a restart of the
    /// primary.
    required_lsn: u64,
}

impl Eligibility {
    /// Updates the state, and returns whether the replica may be read. A replica that has not followed a change of the
    /// primary may be read for `max_lag`, because it cannot have missed older writes.
    pub(super) fn update(&mut self, replica: Comparison, max_lag: Duration, now: Instant) -> bool {
        let newest = replica.primary_timeline.max(replica.highest_timeline);
        let has_followed = replica.timeline > replica.primary_timeline;
        if replica.lag > max_lag {
            self.required_lsn = replica.primary_flushed_lsn;
        }
        // A new primary can have less WAL.
        self.required_lsn = self.required_lsn.min(replica.primary_flushed_lsn);
        let is_lagging = replica.lag > max_lag || replica.replayed_lsn < self.required_lsn;
        if !replica.is_consistent || replica.timeline > newest || is_lagging {
            return false;
        }
        if replica.timeline == newest && (has_followed || !replica.is_primary_superseded) {
            self.current_at = Some(now);
        }
        self.current_at.is_some_and(|at| now - at <= max_lag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_LAG: Duration = Duration::from_secs(10);
    const HEALTHY: Comparison = Comparison {
        is_consistent: true,
        timeline: 2,
        primary_timeline: 2,
        highest_timeline: 2,
        is_primary_superseded: false,
        lag: MAX_LAG,
        replayed_lsn: 100,
        primary_flushed_lsn: 200,
    };

    /// Whether a healthy replica is usable at once, and after twice the lag limit, once `change` has happened.
    fn usable(change: impl FnOnce(&mut Comparison)) -> [bool; 2] {
        let (mut eligibility, start, mut replica) =
            (Eligibility::default(), Instant::now(), HEALTHY);
        assert!(eligibility.update(replica, MAX_LAG, start));
        change(&mut replica);
        [start, start + 2 * MAX_LAG].map(|now| eligibility.update(replica, MAX_LAG, now))
    }

    #[test]
    fn a_healthy_replica_is_usable_for_the_whole_outage() {
        assert_eq!(usable(|_| ()), [true, true]);
    }

    #[test]
    fn an_unsound_lagging_or_abandoned_replica_is_not() {
        assert_eq!(
            usable(|replica| replica.is_consistent = false),
            [false, false]
        );
        assert_eq!(usable(|replica| replica.lag *= 2), [false, false]);
        assert_eq!(usable(|replica| replica.timeline = 3), [false, false]);
    }

    #[test]
    fn a_replica_that_follows_a_promotion_before_the_node_stays_usable() {
        let followed = |replica: &mut Comparison| {
            (replica.timeline, replica.highest_timeline) = (3, 3);
            replica.is_primary_superseded = true;
        };
        assert_eq!(usable(followed), [true, true]);
    }

    #[test]
    fn a_replica_that_misses_a_change_of_the_primary_is_usable_within_the_lag_limit() {
        assert_eq!(
            usable(|replica| replica.highest_timeline = 3),
            [true, false]
        );
        assert_eq!(
            usable(|replica| replica.primary_timeline = 3),
            [true, false]
        );
        assert_eq!(
            usable(|replica| replica.is_primary_superseded = true),
            [true, false]
        );
    }

    #[test]
    fn a_lagging_replica_must_catch_up_even_after_a_promotion_or_a_restart() {
        let (mut eligibility, mut replica) = (Eligibility::default(), HEALTHY);
        let mut is_usable = |replica| eligibility.update(replica, MAX_LAG, Instant::now());
        replica.lag *= 2;
        (replica.timeline, replica.highest_timeline) = (3, 3);
        assert!(!is_usable(replica));
        (replica.primary_timeline, replica.lag) = (3, Duration::ZERO);
        assert!(!is_usable(replica));
        replica.replayed_lsn = replica.primary_flushed_lsn;
        assert!(is_usable(replica));
    }

    #[test]
    fn a_replica_that_was_never_current_gets_no_grace_period() {
        let behind = Comparison {
            timeline: 1,
            ..HEALTHY
        };
        assert!(!Eligibility::default().update(behind, MAX_LAG, Instant::now()));
    }
}
