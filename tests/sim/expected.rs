//! The known violations of wild runs: each fault and invariant, with the reason and a seed that reproduces it.
//!
//! A wild run may violate only these invariants, and only after the listed fault. A fixed violation must be removed
//! from the list: each seed is run and must fail as listed.

use crate::faults::Fault;
use crate::run::{self, Kind, Run};
use crate::violation::Promise;

/// The number of seeds searched for a replacement when an entry's seed no longer fails.
const SEARCHED: u64 = 10_000;

/// The reason for a violation: the assumption of Raft or of leases that the fault breaks, and what upholds it.
type Assumption = &'static str;

/// A known failure.
struct Expected {
    fault: Fault,
    promise: Promise,
    reason: Assumption,
    /// A wild seed that reproduces it in [`run::replay`].
    seed: u64,
}

const fn expected(fault: Fault, promise: Promise, reason: Assumption, seed: u64) -> Expected {
    Expected {
        fault,
        promise,
        reason,
        seed,
    }
}

/// A bootstrap node restored from when it was the only member can lead alone. It queries its peers before it starts,
/// but here those with newer state do not respond, or have restarted since and received nothing from it.
const FOUNDER: Assumption =
    "logs never roll back; reachable peers that remember the newer log reject most that do";

/// A voter restored from an old log has forgotten its votes and acknowledgments. So have the peers that it queries, if
/// they have restarted since, and no peer observes a leader's own writes.
const STALE: Assumption = FOUNDER;

/// Two processes write one log, and each has its own vote.
const TWICE: Assumption = "the file system keeps its locks, and names of tasks are not reused";

/// A cluster commits nothing without a majority of its voters.
const MAJORITY: Assumption =
    "a majority of voters returns; `gcache cluster recover` is for when it does not";

/// All known failures.
const EXPECTED: [Expected; 20] = [
    expected(Fault::StaleCopy, Promise::OneLeaderPerTerm, STALE, 125),
    expected(Fault::StaleCopy, Promise::SameEntries, STALE, 1570),
    expected(Fault::StaleCopy, Promise::SyncedBeforeSent, STALE, 8404),
    expected(Fault::StaleCopy, Promise::AcknowledgedIsKept, STALE, 17856),
    expected(Fault::FounderCopy, Promise::OneLeaderPerTerm, FOUNDER, 7),
    expected(Fault::FounderCopy, Promise::SameEntries, FOUNDER, 75),
    expected(
        Fault::FounderCopy,
        Promise::AcknowledgedIsKept,
        FOUNDER,
        5923,
    ),
    expected(Fault::FounderCopy, Promise::QuorumIsKept, FOUNDER, 25728),
    expected(
        Fault::FounderCopy,
        Promise::ReadsAreLinearizable,
        FOUNDER,
        29213,
    ),
    expected(Fault::FounderCopy, Promise::Progress, FOUNDER, 35163),
    expected(
        Fault::FounderCopy,
        Promise::SyncedBeforeSent,
        FOUNDER,
        9_012_455,
    ),
    expected(Fault::LostLock, Promise::OneLeaderPerTerm, TWICE, 5262),
    expected(Fault::LostLock, Promise::SameEntries, TWICE, 14697),
    expected(Fault::LostLock, Promise::DiskNeverRegresses, TWICE, 9),
    expected(Fault::LostLock, Promise::AcknowledgedIsKept, TWICE, 9478),
    expected(Fault::LostLock, Promise::DriversLive, TWICE, 26),
    expected(Fault::LostLock, Promise::Progress, TWICE, 3460),
    expected(
        Fault::LostLock,
        Promise::SyncedBeforeSent,
        TWICE,
        21_035_146,
    ),
    expected(Fault::MajorityLost, Promise::Progress, MAJORITY, 13),
    // There is no leader to compare the states.
    expected(
        Fault::MajorityLost,
        Promise::DivergenceIsReported,
        MAJORITY,
        20_005_715,
    ),
];

impl Expected {
    /// Whether `run` violated this invariant after this fault.
    fn is_shown_by(&self, run: &Run) -> bool {
        let broken = run.violation.as_ref().map(|violation| violation.promise);
        let happened = run.wild.contains(&self.fault) && run.seen.has(self.fault);
        broken == Some(self.promise) && happened
    }
}

/// Whether the violation in `run` is a known one.
pub(crate) fn accepts(run: &Run) -> bool {
    EXPECTED.iter().any(|expected| expected.is_shown_by(run))
}

#[test]
fn known_violations_still_reproduce() {
    for expected in &EXPECTED {
        let shows = |seed: u64| expected.is_shown_by(&run::replay(Kind::Wild, seed));
        if shows(expected.seed) {
            continue;
        }
        let Expected {
            fault,
            promise,
            reason,
            seed,
        } = expected;
        let other = (0..SEARCHED).find(|seed| shows(*seed));
        panic!(
            "{fault:?} no longer violates {promise:?} with seed {seed}; try {other:?}: {reason:?}"
        );
    }
}
