//! The timeline of a run: per-second results, streamed as JSON Lines.
//!
//! The lines can be merged into windows of any length, and their timestamps correlate them with cluster changes. Called
//! by `loadgen::run`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use serde::Serialize;

use super::failures::{Client, Failures};
use super::marks::MarkCounts;
use super::record::Record;
use super::replies::Replies;
use super::report::{Latency, failures};
use super::worker::SNAPSHOT_INTERVAL;

/// A line of the timeline, covering the requests that ended in one second. The field names are also the JSON keys.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Second {
    /// The second's number, from 1; `None` for the final partial second.
    pub second: Option<u64>,
    /// The end of the second, in milliseconds of Unix time. On the last line, the time of writing.
    pub ended_unix_ms: u64,
    /// All requests except the warm-up: completed, failed, unsent and unfinished.
    pub requests: u64,
    /// Requests that got a response with any status.
    pub answered_requests: u64,
    /// Requests that got no response.
    pub failed_requests: u64,
    /// Requests that were never sent; on the last line only.
    pub unsent_requests: u64,
    /// Requests cancelled in flight by a signal; on the last line only.
    pub unfinished_requests: u64,
    /// Requests of the warm-up, which no other number includes.
    pub warmup_requests: u64,
    /// Requests sent more than 1 ms after they were due.
    pub late_requests: u64,
    /// Responses by status.
    pub statuses: BTreeMap<u16, u64>,
    /// Requests without a response, by cause, as in the report.
    pub failures: BTreeMap<&'static str, u64>,
    /// Responses by cache status.
    pub replies: Replies,
    /// The fraction of responses that did not wait for the origin.
    pub hit_ratio: Option<f64>,
    /// Response latency; `None` without responses.
    pub latency_us: Option<Latency>,
    /// The latency histogram, for computing percentiles over longer windows: ascending pairs of microseconds (to three
    /// significant digits) and counts.
    pub latency_counts: Vec<(u64, u64)>,
}

/// The serialized form of a line.
#[derive(Serialize)]
struct Line {
    #[serde(flatten)]
    second: Second,
    #[serde(flatten)]
    failures: Failures,
    /// When the final failures started: the latest start in each 100 ms. Requests that end in one second can have
    /// started a whole timeout apart.
    failed_starts_unix_ms: Vec<u64>,
    /// Responses marked `detail=replica`.
    replica_reads: u64,
    marks: MarkCounts,
}

/// Writes timeline lines to a file or to memory.
#[derive(Debug)]
pub struct Timeline {
    sink: Sink,
    /// When the first request is due.
    start: SystemTime,
    client: Client,
    failure: Option<String>,
}

/// An in-memory timeline.
pub(super) type Lines = Arc<Mutex<String>>;

#[derive(Debug)]
enum Sink {
    File(File, PathBuf),
    Memory(Lines),
}

impl Timeline {
    fn new(sink: Sink) -> Self {
        Self {
            sink,
            start: UNIX_EPOCH,
            client: Client::default(),
            failure: None,
        }
    }

    /// Creates a timeline that appends to `lines`, at about 1 kB per second.
    pub(super) fn in_memory(lines: &Lines) -> Self {
        Self::new(Sink::Memory(Arc::clone(lines)))
    }

    /// Creates or truncates a timeline file.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn create(path: &Path) -> std::io::Result<Self> {
        Ok(Self::new(Sink::File(File::create(path)?, path.to_owned())))
    }

    /// Sets the start time and the client type.
    pub(super) fn begin(&mut self, start_unix_ms: u64, client: Client) {
        self.start = UNIX_EPOCH + Duration::from_millis(start_unix_ms);
        self.client = client;
    }

    /// Writes a whole second. After a failure nothing more is written.
    pub(super) fn report(&mut self, second: u64, record: &Record) {
        let ended = self.start + SNAPSHOT_INTERVAL.mul_f64(second as f64);
        self.write(Second::new(Some(second), ended, record), record);
    }

    /// Writes the final partial second.
    pub(super) fn end(&mut self, rest: &Record) {
        self.write(Second::new(None, now(), rest), rest);
    }

    /// Returns the write error that left the timeline incomplete, if any.
    pub(super) fn failure(self) -> Option<String> {
        self.failure
    }

    fn write(&mut self, second: Second, record: &Record) {
        if self.failure.is_some() {
            return;
        }
        let start_unix_ms = unix_ms(self.start);
        let line = Line {
            second,
            failures: record.failure_counters.report(self.client, start_unix_ms),
            failed_starts_unix_ms: record.failure_counters.final_starts_unix_ms(start_unix_ms),
            replica_reads: record.marks.get("replica"),
            marks: record.marks.clone(),
        };
        let line = serde_json::to_string(&line).expect("a second serializes to JSON");
        let (file, path) = match &mut self.sink {
            Sink::File(file, path) => (file, path),
            Sink::Memory(lines) => return lines.lock().push_str(&(line + "\n")),
        };
        // Write the line in one call, so that a concurrent reader sees no partial line.
        if let Err(error) = file.write_all((line + "\n").as_bytes()) {
            let reason = format!("failed to write {}: {error}", path.display());
            self.failure = Some(reason);
        }
    }
}

impl Second {
    fn new(second: Option<u64>, ended: SystemTime, record: &Record) -> Self {
        let (completed, failed) = (record.completed(), record.failed());
        let counts = record.latency.iter_recorded();
        Self {
            second,
            ended_unix_ms: unix_ms(ended),
            requests: completed + failed + record.unsent + record.unfinished,
            answered_requests: completed,
            failed_requests: failed,
            unsent_requests: record.unsent,
            unfinished_requests: record.unfinished,
            warmup_requests: record.warmup,
            late_requests: record.late,
            statuses: record.statuses.clone(),
            failures: failures(record),
            replies: record.replies,
            hit_ratio: record.replies.hit_ratio(),
            latency_us: (completed > 0).then(|| Latency::from_record(record)),
            latency_counts: counts
                .map(|step| (step.value_iterated_to(), step.count_at_value()))
                .collect(),
        }
    }
}

fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[expect(
    clippy::disallowed_methods,
    reason = "timestamps are correlated across processes"
)]
fn now() -> SystemTime {
    SystemTime::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_the_times_the_sums_and_all_latencies() {
        let mut record = Record::new();
        for latency_us in [100, 100, 100, 5_000] {
            record.latency.record(latency_us).unwrap();
        }
        record.statuses = BTreeMap::from([(200, 3), (503, 1)]);
        record.replies.hit = 3;
        record.replies.untold = 1;
        let second = Second::new(Some(7), UNIX_EPOCH + Duration::from_millis(1234), &record);
        assert_eq!((second.second, second.ended_unix_ms), (Some(7), 1234));
        assert_eq!((second.requests, second.hit_ratio), (4, Some(0.75)));
        let [(low, low_count), (high, high_count)] = second.latency_counts[..] else {
            panic!("two latencies: {second:?}");
        };
        assert_eq!((low_count, high_count, low), (3, 1, 100));
        assert!(high.abs_diff(5_000) <= 5, "{high}");
    }

    #[test]
    fn a_write_failure_is_reported_and_not_retried() {
        let Ok(mut timeline) = Timeline::create(Path::new("/dev/full")) else {
            return; // Not Linux.
        };
        timeline.report(1, &Record::new());
        timeline.end(&Record::new());
        let reason = timeline.failure().unwrap();
        assert!(
            reason.starts_with("failed to write /dev/full: "),
            "{reason}"
        );
    }
}
