//! Bugs that can be injected into the driver to verify that the simulator detects them.
//!
//! [`InjectedBug`] is always defined, but injection requires the `simulation` feature.

/// An injectable bug, modeled on a known pitfall of Raft implementations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum InjectedBug {
    /// Votes and acknowledgments are sent before they are persisted.
    SendBeforePersist,
    /// Writes are never synced.
    SkippedSync,
    /// The vote is not written.
    VoteNotPersisted,
    /// A snapshot of the applied state is labeled with the commit index (Qdrant).
    SnapshotAtCommit,
    /// Stale entries remain on disk when a shorter suffix overwrites them (raft-rs#428).
    SuffixNotTruncated,
    /// A removed member's ID is reused.
    IdReused,
    /// An entry is applied twice.
    AppliedTwice,
    /// A read is served without quorum confirmation.
    ReadWithoutQuorum,
    /// Reads share one context (etcd#20418).
    ContextReused,
    /// A configuration change is proposed while another is pending.
    ConfChangeWhilePending,
    /// The leader removes itself (raft-rs#584).
    LeaderRemovesItself,
    /// The outcome of a snapshot transfer is not reported to Raft.
    LostSnapshotReport,
    /// A failed write or sync is treated as successful.
    DiskErrorIgnored,
    /// A joint configuration is never left.
    JointNeverLeft,
    /// Messages from another cluster are accepted.
    OtherClusterHeard,
    /// Messages for another node are accepted.
    OtherAddresseeHeard,
    /// Messages from removed members are accepted.
    RemovedHeard,
    /// Messages from stale incarnations are accepted.
    OldStartHeard,
    /// Message contents are not validated.
    MalformedHeard,
    /// Pre-vote is disabled.
    NoPreVote,
    /// The leader's quorum check is disabled.
    NoQuorumCheck,
    /// A command's effect depends on the local clock.
    ClockApplied,
    /// A command is proposed and applied before every member supports it.
    UnknownCommandApplied,
    /// An unknown command is skipped.
    UnknownCommandSkipped,
    /// States at the same index are not compared.
    StatesNotCompared,
}

impl InjectedBug {
    /// All injectable bugs.
    pub const ALL: [Self; 25] = [
        Self::SendBeforePersist,
        Self::SkippedSync,
        Self::VoteNotPersisted,
        Self::SnapshotAtCommit,
        Self::SuffixNotTruncated,
        Self::IdReused,
        Self::AppliedTwice,
        Self::ReadWithoutQuorum,
        Self::ContextReused,
        Self::ConfChangeWhilePending,
        Self::LeaderRemovesItself,
        Self::LostSnapshotReport,
        Self::DiskErrorIgnored,
        Self::JointNeverLeft,
        Self::OtherClusterHeard,
        Self::OtherAddresseeHeard,
        Self::RemovedHeard,
        Self::OldStartHeard,
        Self::MalformedHeard,
        Self::NoPreVote,
        Self::NoQuorumCheck,
        Self::ClockApplied,
        Self::UnknownCommandApplied,
        Self::UnknownCommandSkipped,
        Self::StatesNotCompared,
    ];
}
