//! Recommends the pool to an application that connects for each request. Pure.

use std::time::Duration;

/// This many short sessions within the period are a habit.
const SESSIONS: u32 = 50;
const PERIOD: Duration = Duration::from_mins(1);
const SHORT: Duration = Duration::from_secs(2);

pub(super) const USE_POOL: &str = "clients connect for a short time, so PostgreSQL starts a backend for each and keeps \
    no prepared statement; add --pool to reuse server connections";

#[derive(Default)]
pub(super) struct Advice {
    period_end: Duration,
    short_sessions: u32,
}

impl Advice {
    /// Takes the length of a session that has ended. True at most once.
    pub(super) fn is_due(&mut self, length: Duration, now: Duration) -> bool {
        if length >= SHORT || self.applies() {
            return false;
        } else if now >= self.period_end {
            (self.period_end, self.short_sessions) = (now + PERIOD, 0);
        }
        self.short_sessions += 1;
        self.applies()
    }

    pub(super) fn applies(&self) -> bool {
        self.short_sessions == SESSIONS
    }
}
