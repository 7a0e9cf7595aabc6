//! Measures how far the reader is behind, for its status and metrics.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::changes::hub::Hub;
use gcache_core::changes::Lsn;
use gcache_postgres::changes::BlockingTransaction;

/// Maximum positions timed concurrently. Further ones are not sampled.
const MAX_SAMPLES: usize = 1024;

/// Measures the time taken to reach WAL positions.
#[derive(Default)]
pub(super) struct Stopwatch(VecDeque<(Lsn, Instant)>);

impl Stopwatch {
    pub(super) fn start(&mut self, position: Lsn) {
        let is_new = self.0.back().is_none_or(|(last, _)| *last < position);
        if is_new && self.0.len() < MAX_SAMPLES {
            self.0.push_back((position, Instant::now()));
        }
    }

    /// Reports and removes the elapsed time of each position up to `reached`.
    pub(super) fn stop(&mut self, reached: Lsn, mut report: impl FnMut(Duration)) {
        while let Some(&(position, started)) = self.0.front()
            && position <= reached
        {
            self.0.pop_front();
            report(started.elapsed());
        }
    }

    /// The elapsed time of the oldest position that has not been reached.
    pub(super) fn max_elapsed(&self) -> Duration {
        let oldest = self.0.front();
        oldest.map_or(Duration::ZERO, |(_, started)| started.elapsed())
    }
}

pub(super) fn publish_blocking(hub: &Hub, transactions: Vec<BlockingTransaction>) {
    hub.update_status(|status| status.blocking = transactions);
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_position_is_timed_from_when_it_was_first_seen() {
        let mut stopwatch = Stopwatch::default();
        for position in [10, 10, 20] {
            stopwatch.start(Lsn(position));
            tokio::time::advance(SECOND).await;
        }
        assert_eq!(stopwatch.max_elapsed(), 3 * SECOND);
        let mut times = Vec::new();
        stopwatch.stop(Lsn(19), |time| times.push(time));
        assert_eq!((times, stopwatch.max_elapsed()), (vec![3 * SECOND], SECOND));
        stopwatch.stop(Lsn(20), drop);
        assert_eq!(stopwatch.max_elapsed(), Duration::ZERO);
    }
}
