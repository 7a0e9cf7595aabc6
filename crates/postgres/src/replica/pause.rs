//! Stops routing a group's loads to read replicas after a load was blocked on a replica.
//!
//! A replica that holds a lock on one table still passes its health check, so each miss would wait for it again.

use std::time::Duration;

use tokio::time::Instant;

/// The time between two probes. With the default `origin.timeout`, a stalled probe is hedged on the primary before the
/// next probe starts.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// Whether a group's loads may use replicas.
#[derive(Debug, Default)]
pub(crate) struct ReplicaPause {
    /// Set while paused.
    next_probe: Option<Instant>,
}

impl ReplicaPause {
    /// Records that a load was blocked on a replica.
    pub(crate) fn start(&mut self, now: Instant) {
        self.next_probe = Some(now + PROBE_INTERVAL);
    }

    /// Records that a replica served a load.
    pub(crate) fn end(&mut self) {
        self.next_probe = None;
    }

    /// Returns whether a load may use replicas. During a pause, one load per interval may, as a probe.
    pub(crate) fn admit(&mut self, now: Instant) -> bool {
        match self.next_probe {
            None => true,
            Some(next) if now < next => false,
            Some(_) => {
                self.start(now);
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_admits_one_probe_per_interval_until_one_succeeds() {
        let (mut pause, start) = (ReplicaPause::default(), Instant::now());
        assert!(pause.admit(start) && pause.admit(start));
        pause.start(start);
        assert!(!pause.admit(start + PROBE_INTERVAL / 2));
        for round in 1..=2 {
            let now = start + PROBE_INTERVAL * round;
            assert!(pause.admit(now) && !pause.admit(now));
        }
        pause.end();
        assert!(pause.admit(start + PROBE_INTERVAL * 2));
    }
}
