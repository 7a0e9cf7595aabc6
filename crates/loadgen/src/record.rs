//! Request statistics. Each worker records its own without locking, and the collector merges them every second.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::time::Instant;

use super::connection::{AttemptResult, Cause};
use super::failures::FailureCounters;
use super::marks::MarkCounts;
use super::replies::Replies;

/// The histogram's upper limit, to which larger latencies are clamped. It exceeds any request timeout.
const MAX_LATENCY_US: u64 = 3600 * 1_000_000;

/// The histogram's precision, in significant digits.
const DIGITS: u8 = 3;

/// The send lag above which a request counts as late. Ordinary timer and scheduling jitter is smaller.
pub(super) const LATE_THRESHOLD: Duration = Duration::from_millis(1);

/// The number of distinct RESP errors that are counted by name. The statuses count all of them.
const MAX_ERROR_NAMES: usize = 32;

/// Request counts and latencies, excluding the warm-up.
#[derive(Clone, Debug)]
pub(super) struct Record {
    /// The latency of requests that got a response, in microseconds.
    pub(super) latency: Histogram<u64>,
    pub(super) statuses: BTreeMap<u16, u64>,
    pub(super) failures: BTreeMap<Cause, u64>,
    /// RESP errors by prefix and problem type.
    pub(super) resp_errors: BTreeMap<Box<str>, u64>,
    pub(super) failure_counters: FailureCounters,
    pub(super) replies: Replies,
    pub(super) marks: MarkCounts,
    pub(super) body_bytes: u64,
    pub(super) late: u64,
    pub(super) max_lag: Duration,
    /// Requests of the warm-up, which are counted nowhere else.
    pub(super) warmup: u64,
    /// Requests never sent because no connection was free in time.
    pub(super) unsent: u64,
    /// Requests cancelled in flight by an interrupt.
    pub(super) unfinished: u64,
    pub(super) connects: u64,
    /// When the last request completed or failed.
    pub(super) last: Option<Instant>,
}

impl Record {
    pub(super) fn new() -> Self {
        let latency = Histogram::new_with_bounds(1, MAX_LATENCY_US, DIGITS);
        Self {
            latency: latency.expect("the bounds are valid"),
            statuses: BTreeMap::new(),
            failures: BTreeMap::new(),
            resp_errors: BTreeMap::new(),
            failure_counters: FailureCounters::default(),
            replies: Replies::default(),
            marks: MarkCounts::default(),
            body_bytes: 0,
            late: 0,
            max_lag: Duration::ZERO,
            warmup: 0,
            unsent: 0,
            unfinished: 0,
            connects: 0,
            last: None,
        }
    }

    /// Counts a request. Latency is measured from `due`, or from the send time in a closed loop, where `due` is `None`.
    pub(super) fn count(&mut self, outcome: &AttemptResult, due: Option<Instant>) {
        self.last = self.last.max(Some(outcome.ended));
        if let (Some(due), Some(sent)) = (due, outcome.sent) {
            let lag = sent.saturating_duration_since(due);
            self.late += u64::from(lag > LATE_THRESHOLD);
            self.max_lag = self.max_lag.max(lag);
        }
        match &outcome.result {
            Ok(reply) => {
                let from = due.or(outcome.sent).unwrap_or(outcome.ended);
                let latency = outcome.ended.saturating_duration_since(from);
                let latency_us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
                self.latency.saturating_record(latency_us);
                *self.statuses.entry(reply.status).or_default() += 1;
                if !reply.omits_cache_status {
                    let cache_status = reply.cache_status.as_ref().map(AsRef::as_ref);
                    self.replies.count(cache_status);
                    self.marks.count(cache_status.unwrap_or_default());
                }
                if let Some(name) = &reply.error {
                    self.count_resp_errors(name, 1);
                }
                self.body_bytes += reply.body_bytes;
            }
            Err(cause) => *self.failures.entry(*cause).or_default() += 1,
        }
    }

    fn count_resp_errors(&mut self, name: &str, count: u64) {
        if let Some(total) = self.resp_errors.get_mut(name) {
            *total += count;
        } else if self.resp_errors.len() < MAX_ERROR_NAMES {
            self.resp_errors.insert(name.into(), count);
        }
    }

    /// Merges another record.
    pub(super) fn add(&mut self, other: &Self) {
        self.latency
            .add(&other.latency)
            .expect("histograms share one range");
        for (status, count) in &other.statuses {
            *self.statuses.entry(*status).or_default() += count;
        }
        for (cause, count) in &other.failures {
            *self.failures.entry(*cause).or_default() += count;
        }
        for (name, count) in &other.resp_errors {
            self.count_resp_errors(name, *count);
        }
        self.failure_counters.add(&other.failure_counters);
        self.replies.add(&other.replies);
        self.marks.add(&other.marks);
        self.body_bytes += other.body_bytes;
        self.late += other.late;
        self.max_lag = self.max_lag.max(other.max_lag);
        self.warmup += other.warmup;
        self.unsent += other.unsent;
        self.unfinished += other.unfinished;
        self.connects += other.connects;
        self.last = self.last.max(other.last);
    }

    /// Requests that got a response with any status.
    pub(super) fn completed(&self) -> u64 {
        self.statuses.values().sum()
    }

    /// Requests that got no response.
    pub(super) fn failed(&self) -> u64 {
        self.failures.values().sum()
    }

    /// Requests that got no response or a 5xx status.
    pub(super) fn errors(&self) -> u64 {
        let server_errors = self.statuses.range(500..).map(|(_, count)| count);
        self.failed() + server_errors.sum::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use super::super::connection::Reply;
    use super::*;

    fn outcome(sent: Instant, elapsed: Duration, result: Result<u16, Cause>) -> AttemptResult {
        AttemptResult {
            sent: Some(sent),
            ended: sent + elapsed,
            result: result.map(|status| Reply {
                status,
                body_bytes: 10,
                ..Reply::default()
            }),
        }
    }

    #[test]
    fn latency_counts_from_the_scheduled_send_time() {
        let (due, lag, elapsed) = (
            Instant::now(),
            LATE_THRESHOLD * 50,
            Duration::from_millis(2),
        );
        let mut record = Record::new();
        record.count(&outcome(due + lag, elapsed, Ok(200)), Some(due));
        record.count(&outcome(due, elapsed, Ok(503)), Some(due));
        record.count(&outcome(due + lag, elapsed, Err(Cause::Timeout)), Some(due));
        assert_eq!((record.late, record.max_lag), (2, lag));
        let (min, max) = (record.latency.min(), record.latency.max());
        assert!(
            min.abs_diff(2_000) <= 2 && max.abs_diff(52_000) <= 52,
            "{min} {max}"
        );
        assert_eq!(
            (record.completed(), record.failed(), record.errors()),
            (2, 1, 2)
        );

        let mut closed = Record::new();
        closed.count(&outcome(due + lag, elapsed, Ok(200)), None);
        assert_eq!((closed.late, closed.latency.len()), (0, 1));
        record.add(&closed);
        assert_eq!((record.completed(), record.body_bytes), (3, 30));
        assert_eq!(record.latency.len(), 3);
    }
}
