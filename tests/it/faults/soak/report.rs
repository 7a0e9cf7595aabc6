//! Counts operations, collects violations by kind, and prints both.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;

use super::clock::Clock;
use super::oracle::Invalidation;
use super::plan::{Calls, Plan};

/// The violations of one kind and source that are printed. The rest are only counted.
const PRINTED_MAX: u64 = 3;

/// Reads of each group that must succeed without a mark that excuses staleness.
const STRICT_READS_MIN: u64 = 100;

/// Acknowledgments that each kind of invalidation must get.
const INVALIDATIONS_MIN: u64 = 5;

/// Keys that each RESP command must read or invalidate.
const RESP_KEYS_MIN: u64 = 20;

/// Keys that each type of read must get from the near cache.
const LOCAL_HITS_MIN: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    StaleAfterDelete,
    StaleAfterExpire,
    StaleAfterReset,
    /// A read of a followed group misses a commit that it must reflect.
    StaleAfterCommit,
    /// PostgreSQL has rejected a statement of the application.
    FailedWrite,
    BeyondTtl,
    AgeUnderstated,
    WrongValue,
    /// A response that is missing or malformed, or has a status that no fault explains.
    BadResponse,
    MemoryLimit,
    DescriptorLimit,
    ConnectionBudget,
    MemoryGrowth,
    DescriptorGrowth,
    Panic,
    UnexpectedExit,
    /// The run did not exercise a part of its plan.
    Coverage,
}

#[derive(Debug)]
pub(super) struct Violation {
    pub(super) kind: Kind,
    pub(super) message: String,
}

impl Violation {
    pub(super) fn new(kind: Kind, message: String) -> Self {
        Self { kind, message }
    }
}

/// Reads and failures are counted per key.
#[derive(Clone, Default)]
pub(super) struct Counts {
    pub(super) reads: u64,
    /// Excludes bursts, which are meant to be shed.
    pub(super) failed_reads: u64,
    /// Reads without a mark that excuses staleness, by group.
    pub(super) strict_reads: BTreeMap<&'static str, u64>,
    pub(super) details: BTreeMap<String, u64>,
    /// Keys that were read or invalidated, by the type of request.
    pub(super) calls: BTreeMap<&'static str, u64>,
    /// RESP pipelines of a delete and reads in which no mark excused an old value.
    pub(super) reads_behind_deletes: u64,
    /// Near-cache hits that only the group option explains, by the type of request.
    pub(super) local_hits: BTreeMap<&'static str, u64>,
    pub(super) replica_reads: u64,
    /// The time of the latest load from a primary that a response has shown.
    pub(super) last_primary_load: Duration,
    pub(super) invalidations: BTreeMap<Invalidation, u64>,
    pub(super) retried_invalidations: u64,
    pub(super) bursts: u64,
    pub(super) faults: u64,
}

impl Counts {
    /// Describes each part of `plan` that has not been exercised enough for the run to count.
    pub(super) fn gaps(&self, plan: &Plan) -> Vec<String> {
        let mut gaps = Vec::new();
        let mut require = |what: &str, count: Option<&u64>, min: u64| {
            let count = count.copied().unwrap_or(0);
            if count < min {
                gaps.push(format!("{count} {what}, expected at least {min}"));
            }
        };
        require("successful reads", Some(&self.reads), self.failed_reads);
        for group in &plan.groups {
            let what = format!("strict reads of {}", group.name);
            require(&what, self.strict_reads.get(group.name), STRICT_READS_MIN);
        }
        for how in [
            Invalidation::Delete,
            Invalidation::Expire,
            Invalidation::Reset,
        ] {
            let what = format!("invalidations by {how:?}");
            require(&what, self.invalidations.get(&how), INVALIDATIONS_MIN);
        }
        let features = plan.features;
        for (call, is_used) in [
            ("RESP GET", features.calls != Calls::MultiKey),
            ("RESP MGET", features.calls != Calls::SingleKey),
            ("RESP GCACHE.GET", true),
            ("RESP DEL", true),
            ("RESP GCACHE.EXPIRE", true),
        ] {
            let min = if is_used { RESP_KEYS_MIN } else { 0 };
            require(&format!("keys by {call}"), self.calls.get(call), min);
        }
        let pipelines = Some(&self.reads_behind_deletes);
        require("reads behind a pipelined delete", pipelines, RESP_KEYS_MIN);
        for (call, is_used) in [
            ("GET", features.calls != Calls::MultiKey),
            ("multi-get", features.calls != Calls::SingleKey),
            ("RESP GCACHE.GET", true),
        ] {
            let min = u64::from(features.near_cache && is_used) * LOCAL_HITS_MIN;
            let what = format!("near-cache hits by {call}");
            require(&what, self.local_hits.get(call), min);
        }
        require(
            "reads from replicas",
            Some(&self.replica_reads),
            features.lagging_replicas.into(),
        );
        require(
            "bursts",
            Some(&self.bursts),
            (features.calls != Calls::SingleKey).into(),
        );
        require("faults", Some(&self.faults), plan.required_steps() as u64);
        gaps
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (reads, failed) = (self.reads, self.failed_reads);
        let (invalidations, retried) = (&self.invalidations, self.retried_invalidations);
        let faults = self.faults;
        write!(
            f,
            "{reads} reads ({failed} failed), invalidations {invalidations:?} ({retried} retries), {faults} faults"
        )
    }
}

/// The results of a run so far.
pub(super) struct Report {
    pub(super) clock: Clock,
    counts: Mutex<Counts>,
    /// By kind and source, such as the type of request.
    violations: Mutex<BTreeMap<(Kind, &'static str), u64>>,
}

impl Report {
    pub(super) fn new() -> Self {
        Self {
            clock: Clock::start(),
            counts: Mutex::default(),
            violations: Mutex::default(),
        }
    }

    pub(super) fn count(&self, update: impl FnOnce(&mut Counts)) {
        update(&mut self.counts.lock());
    }

    pub(super) fn counts(&self) -> Counts {
        self.counts.lock().clone()
    }

    /// Records a violation, and prints it immediately if it is among the first of its kind.
    pub(super) fn violation(&self, source: &'static str, violation: Violation) {
        let Violation { kind, message } = violation;
        let mut violations = self.violations.lock();
        let count = violations.entry((kind, source)).or_default();
        *count += 1;
        if *count <= PRINTED_MAX {
            self.log(&format!("VIOLATION {kind:?} ({source}): {message}"));
        }
    }

    pub(super) fn violations(&self) -> BTreeMap<(Kind, &'static str), u64> {
        self.violations.lock().clone()
    }

    /// Prints a line with the run's clock, and with the time of day as the logs of the processes have it.
    pub(super) fn log(&self, line: &str) {
        let time = time::OffsetDateTime::from_unix_timestamp(
            (gcache_runtime::clock::unix_ms() / 1000).cast_signed(),
        );
        let (hour, minute, second) = time.expect("the date is plausible").to_hms();
        let elapsed = self.clock.now().as_secs_f64();
        eprintln!("soak {hour:02}:{minute:02}:{second:02} {elapsed:6.1}s {line}");
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.counts();
        writeln!(f, "  {counts}, {} bursts", counts.bursts)?;
        writeln!(f, "  strict reads {:?}", counts.strict_reads)?;
        writeln!(f, "  keys by request {:?}", counts.calls)?;
        writeln!(f, "  hits by the option near_cache {:?}", counts.local_hits)?;
        writeln!(
            f,
            "  reads behind a pipelined delete {}",
            counts.reads_behind_deletes
        )?;
        writeln!(
            f,
            "  marks {:?}, from replicas {}",
            counts.details, counts.replica_reads
        )?;
        write!(f, "  violations {:?}", self.violations())
    }
}

#[test]
fn a_run_that_did_nothing_has_a_gap_for_every_part_of_its_plan() {
    let counts = Counts {
        failed_reads: 1,
        ..Counts::default()
    };
    let gaps = counts
        .gaps(&Plan::new(0, Duration::from_secs(60)))
        .join("\n");
    for part in [
        "successful reads",
        "of cold",
        "Delete",
        "Expire",
        "Reset",
        "RESP GET",
        "RESP DEL",
        "pipelined delete",
        "near-cache",
        "replicas",
        "bursts",
        "faults",
    ] {
        assert!(gaps.contains(part), "{part} is missing in {gaps}");
    }
}
