//! Records recently disconnected frontends, so that monitoring can distinguish a crash from a scale-in.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use gcache_rpc::control_proto::Process;

/// Long enough for an alert on `up == 0` to fire, and for an operator to investigate.
const RETENTION: Duration = Duration::from_secs(300);

/// Maximum recorded departures. The oldest is evicted first.
const MAX_DEPARTURES: usize = 256;

/// How a process disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Departure {
    /// Its stream ended without notice.
    Lost,
    /// It announced a graceful shutdown.
    Stopped,
}

#[derive(Debug)]
struct Entry {
    process: Process,
    kind: Departure,
    at: Instant,
}

/// The latest departure from each admin address, oldest first.
#[derive(Debug, Default)]
pub(super) struct Departures(VecDeque<Entry>);

impl Departures {
    /// Records a departure, replacing any earlier one from the same address.
    pub(super) fn record(&mut self, process: Process, kind: Departure, at: Instant) {
        self.remove(&process);
        if self.0.len() == MAX_DEPARTURES {
            self.0.pop_front();
        }
        self.0.push_back(Entry { process, kind, at });
    }

    /// Removes the departure recorded for the address of `process`.
    pub(super) fn remove(&mut self, process: &Process) {
        self.0.retain(|entry| {
            entry.process.host != process.host || entry.process.admin_port != process.admin_port
        });
    }

    /// Returns the processes with a departure of this `kind` within [`RETENTION`].
    pub(super) fn recent(&self, kind: Departure, now: Instant) -> Vec<Process> {
        self.0
            .iter()
            .filter(|entry| entry.kind == kind && now.duration_since(entry.at) < RETENTION)
            .map(|entry| entry.process.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn departures_are_limited_in_age_and_number() {
        let process = |port: usize| Process {
            admin_port: u32::try_from(port).unwrap(),
            ..Process::default()
        };
        let (mut departures, now) = (Departures::default(), Instant::now());
        for port in 0..=MAX_DEPARTURES {
            departures.record(process(port), Departure::Lost, now);
        }
        let lost = departures.recent(Departure::Lost, now);
        assert_eq!((lost.len(), &lost[0]), (MAX_DEPARTURES, &process(1)));
        let later = departures.recent(Departure::Lost, now + RETENTION);
        assert!(later.is_empty());
    }
}
