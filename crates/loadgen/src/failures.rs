//! First-attempt and final failures, as counted by workers and as reported. Pure.
//!
//! A request fails if it gets no response or a 5xx status, or is never sent. Its first attempt also counts as failed
//! if a later attempt supplies the response. Without failover the two counts are equal.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The resolution at which the starts of final failures are kept.
const START_BUCKET_MS: u128 = 100;

/// The maximum number of buckets. The latest are kept, which cover at least a minute.
const MAX_START_BUCKETS: usize = 600;

/// How a run handles slow and failed requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Client {
    /// Sends each request once.
    #[default]
    NoRetries,
    /// Hedges and retries on other addresses, like the documented clients.
    Failover,
}

impl Client {
    /// The value in scenario files and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoRetries => "no-retries",
            Self::Failover => "failover",
        }
    }
}

/// The failures of a run or of one second. Reports and timeline lines include these fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Failures {
    /// Requests whose first attempt failed or was overtaken. Includes the final failures.
    pub(crate) first_attempt_failures: FailureCount,
    /// Requests that failed for the caller.
    pub(crate) final_failures: FailureCount,
    /// `None` without failover.
    pub failover: Option<FailoverCounts>,
}

/// Failed requests of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailureCount {
    pub(crate) requests: u64,
    /// The latest start time of a failed request. In an open loop, the start is the scheduled send time.
    pub(crate) last_start_unix_ms: Option<u64>,
}

/// Counts of failover events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverCounts {
    /// Attempts started because the previous one was slow.
    pub(crate) hedges: u64,
    /// Attempts started because the previous one failed.
    pub retries: u64,
    /// Requests for which the retry budget delayed or prevented an attempt.
    pub denied: u64,
    /// First attempts that were still pending when a later attempt got a response.
    pub(crate) overtaken: u64,
}

impl FailoverCounts {
    pub(super) fn add(&mut self, other: &Self) {
        self.hedges += other.hedges;
        self.retries += other.retries;
        self.denied += other.denied;
        self.overtaken += other.overtaken;
    }
}

/// Counts failed requests of one kind, with times as offsets from the start of the run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counter {
    requests: u64,
    last_start: Option<Duration>,
}

impl Counter {
    /// Counts a request that started at this offset.
    pub(super) fn count(&mut self, start: Duration) {
        self.requests += 1;
        self.last_start = self.last_start.max(Some(start));
    }

    fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.last_start = self.last_start.max(other.last_start);
    }

    fn report(&self, start_unix_ms: u64) -> FailureCount {
        FailureCount {
            requests: self.requests,
            last_start_unix_ms: self.last_start.map(|start| unix_ms(start_unix_ms, start)),
        }
    }
}

/// The counters behind [`Failures`].
#[derive(Clone, Debug, Default)]
pub(super) struct FailureCounters {
    pub(super) first_attempts: Counter,
    finals: Counter,
    /// The latest start of a final failure in each bucket.
    final_starts: BTreeMap<u128, Duration>,
    pub(super) failover: FailoverCounts,
}

impl FailureCounters {
    /// Counts a request that started at this offset and failed for the caller.
    pub(super) fn count_final(&mut self, start: Duration) {
        self.first_attempts.count(start);
        self.finals.count(start);
        self.record_start(start);
    }

    fn record_start(&mut self, start: Duration) {
        let bucket = start.as_millis() / START_BUCKET_MS;
        let latest = self.final_starts.entry(bucket).or_default();
        *latest = start.max(*latest);
        if self.final_starts.len() > MAX_START_BUCKETS {
            self.final_starts.pop_first();
        }
    }

    /// Returns the latest start of a final failure in each bucket, in ascending order.
    pub(super) fn final_starts_unix_ms(&self, start_unix_ms: u64) -> Vec<u64> {
        let starts = self.final_starts.values();
        starts.map(|start| unix_ms(start_unix_ms, *start)).collect()
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.first_attempts.add(&other.first_attempts);
        self.finals.add(&other.finals);
        for start in other.final_starts.values() {
            self.record_start(*start);
        }
        self.failover.add(&other.failover);
    }

    /// Returns the failures of a run that started at `start_unix_ms`.
    pub(super) fn report(&self, client: Client, start_unix_ms: u64) -> Failures {
        Failures {
            first_attempt_failures: self.first_attempts.report(start_unix_ms),
            final_failures: self.finals.report(start_unix_ms),
            failover: (client == Client::Failover).then_some(self.failover),
        }
    }
}

fn unix_ms(start_unix_ms: u64, offset: Duration) -> u64 {
    start_unix_ms + offset.as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_start_of_each_of_the_latest_buckets_is_kept() {
        let (mut total, mut other) = (FailureCounters::default(), FailureCounters::default());
        total.count_final(Duration::from_millis(780));
        for start_ms in [710, 250, 220] {
            other.count_final(Duration::from_millis(start_ms));
        }
        total.add(&other);
        assert_eq!(total.final_starts_unix_ms(5000), [5250, 5780]);
        (1..=1000).for_each(|second| total.count_final(Duration::from_secs(second)));
        let starts = total.final_starts_unix_ms(0);
        assert_eq!(starts.len(), MAX_START_BUCKETS);
        assert_eq!(starts.last(), Some(&1_000_000));
    }

    #[test]
    fn each_kind_keeps_its_latest_start_in_any_order_of_completion() {
        let (mut total, mut other) = (FailureCounters::default(), FailureCounters::default());
        total.count_final(Duration::from_millis(700));
        total.count_final(Duration::from_millis(200));
        other.first_attempts.count(Duration::from_millis(900));
        total.add(&other);
        let expected = serde_json::json!({
            "first_attempt_failures": {"requests": 3, "last_start_unix_ms": 5900},
            "final_failures": {"requests": 2, "last_start_unix_ms": 5700},
            "failover": null,
        });
        let failures = total.report(Client::NoRetries, 5000);
        assert_eq!(serde_json::to_value(failures).unwrap(), expected);
    }
}
