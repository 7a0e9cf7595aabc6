//! Decides when a frontend is isolated by a network partition. Pure.

use std::time::Duration;

use crate::nodes::Reachability;

/// Consecutive failed probes of the origin that make the frontend unready.
const FAILED_PROBES: u32 = 2;

/// How long the nodes or the origin must stay reachable before the frontend is ready again.
const RECOVERY: Duration = Duration::from_secs(2);

/// How long requests are still held after most nodes respond again. By then views have caught up, and the nodes that
/// were isolated have retried the origin.
const HOLD_AFTER_HEALING: Duration = Duration::from_secs(5);

/// How long an unready frontend holds requests. A load balancer that still routes to it afterwards has no better
/// target.
const HOLD_WHILE_UNREADY: Duration = Duration::from_secs(30);

/// The isolation state, derived from successive observations. Times are relative to any fixed instant.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Detector {
    is_isolated: bool,
    /// No node is reachable, and most time out.
    reaches_no_node: bool,
    failed_probes: u32,
    healthy_since: Option<Duration>,
    unready_since: Option<Duration>,
    last_mostly_silent: Option<Duration>,
}

impl Detector {
    /// Records an observation. `reaches_origin` is the result of a probe, if one was made and a node responded.
    pub(super) fn observe(
        &mut self,
        now: Duration,
        reachability: Reachability,
        reaches_origin: Option<bool>,
    ) {
        if !reachability.is_minority() || reaches_origin == Some(true) {
            self.failed_probes = 0;
            self.is_isolated &= now - *self.healthy_since.get_or_insert(now) < RECOVERY;
        } else if reaches_origin == Some(false) {
            self.healthy_since = None;
            self.failed_probes = self.failed_probes.saturating_add(1);
            self.is_isolated |= self.failed_probes >= FAILED_PROBES;
        } else {
            self.healthy_since = None;
        }
        if reachability.is_mostly_silent() {
            self.last_mostly_silent = Some(now);
        }
        self.reaches_no_node = reachability.reachable == 0
            && (self.reaches_no_node || reachability.is_mostly_silent());
        let is_unready = self.is_isolated || reachability.reachable == 0;
        self.unready_since = is_unready.then(|| self.unready_since.unwrap_or(now));
    }

    /// Whether most nodes and the origin are unreachable, so that the frontend must report unready.
    pub(super) fn is_isolated(&self) -> bool {
        self.is_isolated
    }

    /// Whether clients should use another frontend, because this frontend is isolated or gets no response from any
    /// node.
    pub(super) fn is_partitioned(&self) -> bool {
        self.is_isolated || self.reaches_no_node
    }

    /// Whether the last probe failed, and another failure would make the frontend unready.
    pub(super) fn is_undecided(&self) -> bool {
        self.failed_probes > 0 && !self.is_isolated
    }

    /// Whether a request that fails at `now` should be held. `reachability` may be newer than the last observation.
    pub(super) fn holds(&self, now: Duration, reachability: Reachability) -> bool {
        let is_healing = self
            .last_mostly_silent
            .is_some_and(|last| now.saturating_sub(last) < HOLD_AFTER_HEALING);
        let is_hold_expired = self
            .unready_since
            .is_some_and(|since| now.saturating_sub(since) >= HOLD_WHILE_UNREADY);
        (reachability.is_mostly_silent() || is_healing) && !is_hold_expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: Reachability = three_members(3, 0);
    const PARTITIONED: Reachability = three_members(1, 2);

    const fn three_members(reachable: usize, silent: usize) -> Reachability {
        Reachability {
            members: 3,
            reachable,
            silent,
        }
    }

    #[test]
    fn a_frontend_with_only_silent_nodes_is_partitioned_unless_they_refuse_connections() {
        assert!(
            observe_all(&[(three_members(0, 3), None)])
                .0
                .is_partitioned()
        );
        assert!(
            !observe_all(&[(three_members(0, 0), None)])
                .0
                .is_partitioned()
        );
        assert!(
            !observe_all(&[(three_members(0, 3), None), (ALL, None)])
                .0
                .is_partitioned()
        );
    }

    /// Observes once per second, and returns the detector and the time of the last observation.
    fn observe_all(observations: &[(Reachability, Option<bool>)]) -> (Detector, Duration) {
        let (mut detector, mut now) = (Detector::default(), Duration::ZERO);
        for (reachability, reaches_origin) in observations {
            now += Duration::from_secs(1);
            detector.observe(now, *reachability, *reaches_origin);
        }
        (detector, now)
    }

    #[test]
    fn isolation_needs_most_nodes_and_the_origin_to_be_unreachable() {
        let half = Reachability {
            members: 2,
            reachable: 1,
            silent: 1,
        };
        for (reachability, reaches_origin, is_isolated) in [
            (PARTITIONED, Some(false), true),
            (PARTITIONED, Some(true), false),
            // The reachable node is too busy to respond.
            (PARTITIONED, None, false),
            (three_members(2, 1), Some(false), false),
            (half, Some(false), false),
            (ALL, Some(false), false),
        ] {
            let (detector, _) = observe_all(&[(reachability, reaches_origin); 10]);
            assert_eq!(
                detector.is_isolated(),
                is_isolated,
                "{reachability:?} {reaches_origin:?}"
            );
        }
    }

    #[test]
    fn readiness_does_not_follow_single_observations() {
        let (bad, good) = ((PARTITIONED, Some(false)), (ALL, None));
        assert!(!observe_all(&[bad, good, bad, good, bad]).0.is_isolated());
        assert!(
            observe_all(&[bad, bad, good, good, bad, good, good])
                .0
                .is_isolated()
        );
        assert!(!observe_all(&[bad, bad, good, good, good]).0.is_isolated());
    }

    #[test]
    fn requests_are_held_only_while_most_nodes_are_silent() {
        let (detector, now) = observe_all(&[(ALL, None)]);
        for (reachability, holds) in [
            (PARTITIONED, true),
            (three_members(0, 3), true),
            (ALL, false),
            (three_members(2, 1), false),
            // Dead processes refuse connections.
            (three_members(0, 0), false),
        ] {
            assert_eq!(detector.holds(now, reachability), holds, "{reachability:?}");
        }
    }

    #[test]
    fn holding_continues_briefly_after_the_partition_heals() {
        let (detector, now) = observe_all(&[(PARTITIONED, Some(true))]);
        assert!(detector.holds(now + HOLD_AFTER_HEALING / 2, ALL));
        assert!(!detector.holds(now + HOLD_AFTER_HEALING, ALL));
    }

    #[test]
    fn a_frontend_that_stays_unready_stops_holding() {
        for (reachability, reaches_origin, holds) in [
            (PARTITIONED, Some(false), false),
            (three_members(0, 3), None, false),
            // The frontend is still a target of the load balancer.
            (PARTITIONED, Some(true), true),
        ] {
            let (detector, now) = observe_all(&[(reachability, reaches_origin); 20]);
            assert!(detector.holds(now, reachability));
            let (detector, now) = observe_all(&[(reachability, reaches_origin); 40]);
            assert_eq!(detector.holds(now, reachability), holds, "{reachability:?}");
        }
    }
}
