//! A circuit breaker for logins.
//!
//! It avoids a login attempt for every miss during an outage, and a thundering herd on recovery. After a few
//! consecutive failures it allows one login at a time, with exponential backoff and full jitter ("Exponential Backoff
//! And Jitter", AWS Architecture Blog, 2015). All other callers fail immediately with the last error.

use std::time::Duration;

use tokio::time::Instant;

use crate::error::ConnectError;

/// The number of consecutive failures that opens the circuit.
const MAX_FAILURES: u32 = 3;

/// The minimum backoff.
const MIN_BACKOFF: Duration = Duration::from_millis(100);

/// The upper limit of the first backoff. It doubles with each further failure.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);

/// The maximum backoff.
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// The circuit breaker of one server.
#[derive(Debug, Default)]
pub(super) struct Circuit {
    /// Consecutive failed logins.
    failures: u32,
    /// The last error, and the earliest time of the next attempt.
    open: Option<(ConnectError, Instant)>,
    /// Whether a probe login is in progress (the half-open state).
    is_probing: bool,
    /// The time of the last reset. Failures of logins that began earlier are ignored.
    reset_at: Option<Instant>,
}

impl Circuit {
    /// Requests permission for a login. If it is granted, the caller must report the outcome.
    ///
    /// # Errors
    /// Returns the last login's error while the circuit is open.
    pub(super) fn admit(&mut self, now: Instant) -> Result<(), ConnectError> {
        let Some((error, next)) = &self.open else {
            return Ok(());
        };
        if self.failures < MAX_FAILURES {
            return Ok(());
        }
        if self.is_probing || now < *next {
            return Err(ConnectError {
                is_full: true,
                ..error.clone()
            });
        }
        self.is_probing = true;
        Ok(())
    }

    /// The error of the last login, if it failed.
    pub(super) fn failure(&self) -> Option<&ConnectError> {
        self.open.as_ref().map(|(error, _)| error)
    }

    /// Records a successful login. Returns whether this closed an open circuit.
    pub(super) fn succeeded(&mut self) -> bool {
        let previous = std::mem::take(self);
        self.reset_at = previous.reset_at;
        previous.failures >= MAX_FAILURES
    }

    /// Records a login that ended without an outcome. If it was the probe, another login may probe instead.
    pub(super) fn cancelled(&mut self) {
        self.is_probing = false;
    }

    /// Ends the current backoff, because the cause of the failures may have been resolved.
    pub(super) fn retry_at(&mut self, now: Instant) {
        if let Some((_, next)) = &mut self.open {
            *next = now.min(*next);
        }
    }

    /// Closes the circuit, because the failures had a cause on this node's side, such as a network partition. The
    /// server was not down, so the next login does not trigger slow start. The last failure is reported until then.
    pub(super) fn reset(&mut self, now: Instant) {
        self.failures = 0;
        self.is_probing = false;
        self.reset_at = Some(now);
    }

    /// Whether the failure of a login that started at `started_at` counts toward opening the circuit.
    pub(super) fn counts(&self, started_at: Instant) -> bool {
        self.reset_at <= Some(started_at)
    }

    /// Records a failed login. `jitter` is a random number from 0 to 1.
    pub(super) fn failed(&mut self, now: Instant, error: ConnectError, jitter: f64) {
        self.failures = self.failures.saturating_add(1);
        self.is_probing = false;
        let doublings = self.failures.saturating_sub(MAX_FAILURES).min(16);
        let max_pause = (INITIAL_BACKOFF * (1 << doublings)).min(MAX_BACKOFF);
        let pause = MIN_BACKOFF + (max_pause - MIN_BACKOFF).mul_f64(jitter);
        self.open = Some((error, now + pause));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::unavailable;

    fn login_error() -> ConnectError {
        ConnectError::from(unavailable("unavailable"))
    }

    #[test]
    fn three_failures_open_the_circuit_and_single_probes_back_off() {
        let (mut circuit, mut now) = (Circuit::default(), Instant::now());
        for _ in 0..8 {
            assert!(circuit.admit(now).is_ok(), "the circuit starts closed");
        }
        for _ in 0..8 {
            circuit.failed(now, login_error(), 1.0);
        }
        let mut pauses = Vec::new();
        for _ in 0..3 {
            let started_at = now;
            while circuit.admit(now).is_err() {
                now += Duration::from_millis(100);
            }
            assert!(circuit.admit(now).is_err(), "a probe is in progress");
            pauses.push((now - started_at).as_millis());
            circuit.failed(now, login_error(), 0.5);
        }
        assert_eq!(pauses, [5_000, 2_600, 2_600]);
        now += MAX_BACKOFF;
        assert!(circuit.admit(now).is_ok());
        assert!(circuit.succeeded() && !circuit.succeeded());
        for _ in 0..3 {
            assert!(circuit.admit(now).is_ok());
        }
    }

    #[test]
    fn a_cancelled_probe_lets_the_next_one_through() {
        let (mut circuit, now) = (Circuit::default(), Instant::now());
        for _ in 0..MAX_FAILURES {
            circuit.failed(now, login_error(), 0.0);
        }
        let later = now + MIN_BACKOFF;
        assert!(circuit.admit(later).is_ok());
        assert!(circuit.admit(later).is_err());
        circuit.cancelled();
        assert!(circuit.admit(later).is_ok());
    }

    #[test]
    fn a_reset_admits_all_logins_and_ignores_those_that_began_before_it() {
        let (mut circuit, partitioned_at) = (Circuit::default(), Instant::now());
        for _ in 0..8 {
            circuit.failed(partitioned_at, login_error(), 1.0);
        }
        let healed_at = partitioned_at + MIN_BACKOFF;
        assert!(circuit.admit(healed_at).is_err() && circuit.counts(partitioned_at));
        circuit.reset(healed_at);
        assert!(circuit.admit(healed_at).is_ok() && circuit.admit(healed_at).is_ok());
        assert!(circuit.failure().is_some());
        circuit.succeeded();
        assert!(circuit.counts(healed_at) && !circuit.counts(partitioned_at));
        for _ in 0..MAX_FAILURES {
            circuit.failed(healed_at, login_error(), 1.0);
        }
        assert!(circuit.admit(healed_at).is_err());
    }

    #[test]
    fn two_failures_do_not_open_the_circuit() {
        let (mut circuit, now) = (Circuit::default(), Instant::now());
        for _ in 0..2 {
            circuit.failed(now, login_error(), 1.0);
            assert!(circuit.admit(now).is_ok());
        }
        circuit.failed(now, login_error(), 0.0);
        assert!(circuit.admit(now).is_err());
        assert!(circuit.admit(now + MIN_BACKOFF).is_ok());
    }
}
