//! Measures replica lag against the primary's WAL positions. Replay timestamps would show lag on an idle primary.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use gcache_core::ownership::replica_fences::Position;

/// The maximum number of samples, which covers at least an hour.
const MAX_SAMPLES: usize = 3_600;

/// The minimum interval between stored samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The primary's flush positions, and when they were read.
#[derive(Debug, Default)]
pub(super) struct FlushHistory {
    flushes: VecDeque<(Instant, u64)>,
    timeline: u32,
}

impl FlushHistory {
    /// Records the flush position `end`, read just after `sampled_at`. A timeline change clears the history, because
    /// the new timeline can start at a lower LSN.
    pub(super) fn record(&mut self, sampled_at: Instant, end: Position) {
        if std::mem::replace(&mut self.timeline, end.timeline) != end.timeline {
            self.flushes.clear();
        }
        let lsn = end.lsn;
        // If the position has not advanced, keep its earliest sample.
        let is_new = |(last_at, last): &(Instant, u64)| {
            *last < lsn && sampled_at - *last_at >= SAMPLE_INTERVAL
        };
        if self.flushes.back().is_none_or(is_new) {
            self.flushes.push_back((sampled_at, lsn));
        }
        if self.flushes.len() > MAX_SAMPLES {
            self.flushes.pop_front();
        }
    }

    /// Returns the time since the primary's WAL first exceeded `replayed`, or zero if it has not.
    pub(super) fn lag(&self, replayed: u64, now: Instant) -> Duration {
        let first_missed = self.flushes.partition_point(|(_, lsn)| *lsn <= replayed);
        let missed = self.flushes.get(first_missed);
        missed.map_or(Duration::ZERO, |(at, _)| now.saturating_duration_since(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_time_since_a_replica_fell_behind() {
        let (mut flushes, started_at) = (FlushHistory::default(), Instant::now());
        let at = |second| started_at + Duration::from_secs(second);
        for (second, lsn) in [(0, 100), (1, 200), (2, 200), (3, 200), (9, 300)] {
            flushes.record(at(second), Position { timeline: 1, lsn });
        }
        for (replayed, lag) in [(300, 0), (999, 0), (299, 1), (200, 1), (199, 9), (0, 10)] {
            assert_eq!(
                flushes.lag(replayed, at(10)),
                Duration::from_secs(lag),
                "{replayed}"
            );
        }
    }
}
