//! The invariants that a run must never violate, and the report of a violation.

use std::fmt;

/// An invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Promise {
    /// At most one leader in a term.
    OneLeaderPerTerm,
    /// The committed entry at an index is the same on every node and never changes.
    SameEntries,
    /// The same state at an index: that of the committed entries, each applied once.
    SameState,
    /// Synced state never regresses: term, vote in a term, commit index and applied index.
    DiskNeverRegresses,
    /// A vote or an acknowledgment is sent only after the sync that it depends on.
    SyncedBeforeSent,
    /// Acknowledged entries stay in the log.
    AcknowledgedIsKept,
    /// The epoch grows by one with each change.
    EpochsCount,
    /// A node ID is never reused, and a removed member never returns.
    IdsAreNeverReused,
    /// The majorities of consecutive configurations overlap, there is always a voter, and a leader stays a voter.
    QuorumIsKept,
    /// A read sees all that was acknowledged or read before it began.
    ReadsAreLinearizable,
    /// A snapshot is the state at its index.
    SnapshotsAreApplied,
    /// A request has one outcome.
    OneOutcome,
    /// No two lease holders act for the same partition, and no member acts after its failover.
    OneOwner,
    /// Once a reset is acknowledged, no member with a lease has an older generation.
    ResetsAreKnown,
    /// No member has more origin connections than its share.
    SharesAreKept,
    /// A message from another cluster, a removed member or an earlier incarnation, or a malformed one, is rejected, and
    /// its sender is notified.
    StrangersAreRefused,
    /// A leader without contact with a quorum steps down within three election timeouts.
    LeadersAreHeard,
    /// A node starts a term only if it is in contact with a quorum or its leader asks it to, so a node that returns
    /// from a network partition deposes no leader.
    TermsNeedAQuorum,
    /// No command is committed that a member does not support.
    CommandsAreKnown,
    /// A state that differs from the others' is reported.
    DivergenceIsReported,
    /// A driver does not start on corrupt rows.
    DamageIsReported,
    /// A driver stops only if its disk fails, and starts on every intact disk.
    DriversLive,
    /// A process whose log failed exits once its disk has recovered.
    ProcessesEnd,
    /// After all faults heal, the nodes converge and commit again.
    Progress,
}

/// An invariant violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    /// The violated invariant.
    pub(crate) promise: Promise,
    /// What was seen.
    pub(crate) seen: String,
}

impl Violation {
    /// A violation of `promise`, described by `seen`.
    pub(crate) fn new(promise: Promise, seen: impl fmt::Display) -> Self {
        Self {
            promise,
            seen: seen.to_string(),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.promise, self.seen)
    }
}

/// The result of a check.
pub(crate) type Checked = Result<(), Violation>;

/// Fails with `promise` unless it holds.
pub(crate) fn ensure(holds: bool, promise: Promise, seen: impl FnOnce() -> String) -> Checked {
    if holds {
        Ok(())
    } else {
        Err(Violation::new(promise, seen()))
    }
}
