//! Cluster members and their replicated records. Pure.
//!
//! Placement uses a member's weight, zone and status; frontends and nodes use its addresses.

use std::fmt;
use std::sync::Arc;

use crate::topology::model::connections::Share;
use gcache_types::ids::{Incarnation, NodeId};

/// The maximum number of members.
///
/// At this size a fair share is 16 partitions, so a rounding error of one partition is about 6%. Placement takes time
/// and memory quadratic in the number of members.
pub const MAX_MEMBERS: usize = 256;

/// The largest weight of a member; the smallest is 1.
pub const MAX_WEIGHT: u32 = 1_000_000;

/// A failure domain, such as an AWS availability zone. Any name: only equality matters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Zone(Arc<str>);

impl Zone {
    /// Creates a zone with this name.
    #[must_use]
    pub fn new(name: impl Into<Arc<str>>) -> Self {
        Self(name.into())
    }

    /// The zone name, from the configuration or the task metadata.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A node in the topology.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Never reused, not even after the member is removed.
    pub id: NodeId,
    /// The operator-assigned name. Unique within a topology.
    pub name: Arc<str>,
    /// An IP address or a DNS name, without a port.
    pub host: Arc<str>,
    /// The gRPC port.
    pub grpc_port: u16,
    /// The member's zone. A partition's owner and standby are in different zones if possible.
    pub zone: Zone,
    /// The relative weight for partition placement, such as the cache memory in MiB: 1 to [`MAX_WEIGHT`].
    pub weight: u32,
    /// Only a member that is up is assigned partitions.
    pub status: MemberStatus,
}

impl Member {
    /// Whether placement assigns partitions to the member. The invalid weight 0 is excluded to avoid division by zero.
    #[must_use]
    pub(crate) fn may_own(&self) -> bool {
        self.status == MemberStatus::Up && self.weight > 0
    }
}

/// A member's lifecycle status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MemberStatus {
    /// Has an ID, and is catching up with the Raft log before it enters the ring.
    Joining,
    /// Renews its lease and owns its share of the partitions.
    Up,
    /// Shutting down. Keeps its partitions until they have moved, and is assigned no new ones.
    Leaving,
    /// Marked down in the Raft log after its lease expired. The record remains until the member is removed.
    Down,
}

impl fmt::Display for MemberStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Joining => "joining",
            Self::Up => "up",
            Self::Leaving => "leaving",
            Self::Down => "down",
        })
    }
}

/// A member's full record in the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberRecord {
    /// Never reused, not even after the member is removed.
    pub id: NodeId,
    /// The operator-assigned name. Unique among members that are not [replaced](Self::replaced_by).
    pub name: Arc<str>,
    /// An IP address or a DNS name, without a port.
    pub host: Arc<str>,
    /// The Raft port.
    pub raft_port: u16,
    /// The gRPC port.
    pub grpc_port: u16,
    /// The metrics and admin port; 0 if disabled.
    pub admin_port: u16,
    /// The member's zone.
    pub zone: Zone,
    /// The relative weight for partition placement: 1 to [`MAX_WEIGHT`].
    pub weight: u32,
    /// The current incarnation. Messages from earlier incarnations are rejected.
    pub incarnation: Incarnation,
    /// The highest command version that the member supports.
    pub version: u32,
    /// Generated with the data directory; see [`Joiner::nonce`](crate::topology::commands::Joiner::nonce).
    pub nonce: u64,
    /// Whether the member leaves permanently when stopped. Such a member is removed once it has left and is down, and
    /// is replaced as a voter as soon as there is a candidate.
    pub leaves_on_term: bool,
    /// Whether the current incarnation has started leaving.
    pub has_left: bool,
    /// Whether the member is a non-preferred voter, because it can be stopped at any time.
    pub votes_last: bool,
    /// Only a member that is up is given partitions.
    pub status: MemberStatus,
    /// The member that took over this member's name while it was down. A replaced member stays down until removed.
    pub replaced_by: Option<NodeId>,
    /// The member's share of the origin connections. Empty before version 5.
    pub share: Share,
}

impl MemberRecord {
    /// The member in the form that views and placement use.
    ///
    /// A replaced member gets a name that no node can have, because names in a view are unique.
    #[must_use]
    pub fn member(&self) -> Member {
        let name = match self.replaced_by {
            None => self.name.clone(),
            Some(_) => format!("{}#{}", self.name, self.id).into(),
        };
        Member {
            id: self.id,
            name,
            host: self.host.clone(),
            grpc_port: self.grpc_port,
            zone: self.zone.clone(),
            weight: self.weight,
            status: self.status,
        }
    }
}

/// The record of a removed member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tombstone {
    /// Never reused.
    pub id: NodeId,
    /// The member's name.
    pub name: Arc<str>,
    /// The member's last incarnation.
    pub incarnation: Incarnation,
}
