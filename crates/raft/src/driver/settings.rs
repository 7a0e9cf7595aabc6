//! Driver settings, and explicit values for the limits of raft-rs.

use raft::{Config, ReadOnlyOption};

use super::injected_bug::InjectedBug;
use gcache_types::ids::NodeId;

/// The leader's shortest heartbeat interval, in ticks. Idle peers get fewer: see `heartbeats`.
pub(crate) const HEARTBEAT_TICKS: usize = 1;
/// The default for [`Settings::quiet_ticks`].
pub const QUIET_TICKS: u64 = 3;
/// The default election timeout `n`, in ticks. The effective timeout is drawn from `n..2n`, so heartbeats may be up to
/// seven ticks late.
pub const ELECTION_TICKS: usize = 10;
/// Maximum number of append messages in flight to one peer.
pub(crate) const MAX_INFLIGHT_MESSAGES: usize = 256;
/// Maximum size of the entries in one message.
const MAX_MESSAGE_ENTRIES_BYTES: u64 = 1 << 20;
/// Size of the uncommitted entries above which the leader rejects proposals.
const MAX_UNCOMMITTED_BYTES: u64 = 4 << 20;
/// Maximum size of the committed entries in one `Ready`.
const MAX_APPLIED_BYTES: u64 = 1 << 20;
/// Number of entries between the state hashes that nodes compare.
pub(crate) const CHECKPOINT_EVERY: u64 = 64;

/// Configuration of a driver.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Seed for election timeouts. Must differ between nodes.
    pub seed: u64,
    /// Minimum election timeout, and the interval of the leader's quorum check. At least [`ELECTION_TICKS`].
    pub election_ticks: usize,
    /// The most ticks between two heartbeats to a peer that is up to date and responds. With 0, none is omitted.
    pub quiet_ticks: u64,
    /// Entries after which a snapshot is taken and older entries are dropped.
    pub snapshot_every: u64,
    /// Entries before the snapshot that are kept for peers that lag, unless they are too large.
    pub keep: u64,
    /// Log size that also triggers a snapshot, and the maximum size of the entries retained before it.
    pub log_bytes: u64,
    /// Maximum number of pending proposals. The same limit applies separately to reads.
    pub pending_max: usize,
    /// The bug to inject, if any.
    #[cfg(feature = "simulation")]
    pub mistake: Option<InjectedBug>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            seed: 0,
            election_ticks: ELECTION_TICKS,
            quiet_ticks: QUIET_TICKS,
            snapshot_every: 1000,
            keep: 500,
            log_bytes: 8 << 20,
            pending_max: 1024,
            #[cfg(feature = "simulation")]
            mistake: None,
        }
    }
}

impl Settings {
    /// Whether this bug is injected.
    #[cfg(feature = "simulation")]
    pub(super) fn has_bug(&self, bug: InjectedBug) -> bool {
        self.mistake == Some(bug)
    }

    /// Always false: bugs are injected only in simulations.
    #[cfg(not(feature = "simulation"))]
    #[expect(clippy::unused_self, reason = "used with the simulation feature")]
    pub(super) fn has_bug(&self, _: InjectedBug) -> bool {
        false
    }

    /// Returns the raft-rs configuration: pre-vote, quorum checks, quorum-confirmed reads and explicit limits.
    pub(super) fn raft_config(&self, node: NodeId, applied: u64) -> Config {
        let read_only_option = if self.has_bug(InjectedBug::ReadWithoutQuorum) {
            ReadOnlyOption::LeaseBased
        } else {
            ReadOnlyOption::Safe
        };
        Config {
            id: node.0,
            election_tick: self.election_ticks,
            heartbeat_tick: HEARTBEAT_TICKS,
            min_election_tick: self.election_ticks,
            max_election_tick: 2 * self.election_ticks,
            applied,
            max_size_per_msg: MAX_MESSAGE_ENTRIES_BYTES,
            max_inflight_msgs: MAX_INFLIGHT_MESSAGES,
            check_quorum: !self.has_bug(InjectedBug::NoQuorumCheck),
            pre_vote: !self.has_bug(InjectedBug::NoPreVote),
            read_only_option,
            max_uncommitted_size: MAX_UNCOMMITTED_BYTES,
            max_committed_size_per_ready: MAX_APPLIED_BYTES,
            ..Config::default()
        }
    }
}
