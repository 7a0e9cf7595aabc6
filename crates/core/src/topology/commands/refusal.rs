//! Command rejection errors, with messages for operators. Pure.

use std::sync::Arc;

use thiserror::Error;

use crate::topology::model::member::{MAX_MEMBERS, MAX_WEIGHT, MemberStatus};
use crate::topology::model::rules::MAX_GROUPS;
use gcache_types::ids::{Epoch, GroupId, Incarnation, NodeId, Partition, Tenure};

/// The reason why a command was refused. A refused command changes nothing.
///
/// Refusals are deterministic, because all nodes have the same state. The proposer recomputes and retries a stale plan;
/// other refusals require operator action.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// Raft rejected the configuration change.
    #[error("raft rejected the voter change: {0}")]
    Quorum(String),
    /// The member ID was never assigned.
    #[error("member {0} does not exist")]
    UnknownMember(NodeId),
    /// The member was removed.
    #[error("member {0} was removed, and member ids are never reused")]
    Removed(NodeId),
    /// The name is in use by a member that is not down.
    #[error("the name {name:?} is in use by member {holder}, which is not down")]
    NameTaken {
        /// The requested name.
        name: Arc<str>,
        /// The member that has the name.
        holder: NodeId,
    },
    /// Another member took over the member's name while it was down.
    #[error("member {by} took over the name of member {id} while it was down")]
    Replaced {
        /// The member that was down.
        id: NodeId,
        /// The member that replaced it.
        by: NodeId,
    },
    /// A node resumed under a different name.
    #[error("member {id} is named {known:?} and cannot resume as {found:?}")]
    Renamed {
        /// The member.
        id: NodeId,
        /// The recorded name.
        known: Arc<str>,
        /// The name in the command.
        found: Arc<str>,
    },
    /// The member limit has been reached.
    #[error("the cluster has reached the limit of {MAX_MEMBERS} members")]
    TooManyMembers,
    /// A setting that all processes must share differs.
    #[error("{setting} is {theirs} on the joining node but {ours} in this cluster")]
    SettingDiffers {
        /// The setting.
        setting: &'static str,
        /// The cluster's value.
        ours: String,
        /// The joining node's value.
        theirs: String,
    },
    /// The node's configured cluster name is different or missing.
    #[error(
        "this cluster is named {ours:?}, but the caller's cluster.name is {}",
        theirs.as_ref().map_or("not set".to_owned(), |name| format!("{name:?}"))
    )]
    OtherName {
        /// The name of the cluster.
        ours: Arc<str>,
        /// The name in the node's configuration.
        theirs: Option<Arc<str>>,
    },
    /// The executable is older than a command version that is in use.
    #[error(
        "the node's executable supports command versions up to {theirs}, but version {ours} is in use: upgrade \
         the node"
    )]
    TooOld {
        /// The version in use.
        ours: u32,
        /// The highest version that the joining node supports.
        theirs: u32,
    },
    /// A member does not support the command's version.
    #[error(
        "the command requires version {needs}, but a member supports only versions up to {known}: upgrade all \
         nodes first"
    )]
    NotKnown {
        /// The version of the command.
        needs: u32,
        /// The highest version that every member supports.
        known: u32,
    },
    /// The cluster has not been finalized at the command's version.
    #[error(
        "the command requires version {needs}, but the cluster is at version {in_use}: run gcache cluster \
         finalize first"
    )]
    NotFinalized {
        /// The version of the command.
        needs: u32,
        /// The version in use.
        in_use: u32,
    },
    /// The version does not require finalization.
    #[error("version {0} does not need to be finalized")]
    NeedsNoFinalizing(u32),
    /// A field of the command is invalid.
    #[error("{field} {found:?} is not {expects}")]
    BadField {
        /// The field.
        field: &'static str,
        /// The invalid value.
        found: String,
        /// A description of the valid values.
        expects: &'static str,
    },
    /// A weight out of range.
    #[error("weight must be 1 to {MAX_WEIGHT}, got {0}")]
    BadWeight(u32),
    /// The member's incarnation conflicts with the command's, as after a restart.
    #[error("member {id} is at incarnation {known}, not {found}")]
    OtherIncarnation {
        /// The member.
        id: NodeId,
        /// The recorded incarnation.
        known: Incarnation,
        /// The incarnation in the command.
        found: Incarnation,
    },
    /// The plan is based on a different epoch.
    #[error("the plan is for epoch {expected}, but the topology is at epoch {found}")]
    StaleEpoch {
        /// The plan's epoch.
        expected: Epoch,
        /// The current epoch.
        found: Epoch,
    },
    /// A partition range is empty or out of bounds.
    #[error("the range of {count} partitions starting at {first} is empty or out of bounds")]
    OutOfRange {
        /// The first partition.
        first: Partition,
        /// The number of partitions.
        count: u16,
    },
    /// The command lists a partition twice.
    #[error("partition {0} is listed twice")]
    NamedTwice(Partition),
    /// A partition's owner would be its own standby.
    #[error("member {id} cannot be both owner and standby of partition {partition}")]
    OwnStandby {
        /// The partition.
        partition: Partition,
        /// The member.
        id: NodeId,
    },
    /// A partition would have a standby and no owner.
    #[error("partition {0} would have a standby but no owner")]
    NoOwner(Partition),
    /// A partition would be assigned to a member that is not up.
    #[error("member {id} is {status} and cannot be assigned partition {partition}")]
    NotUp {
        /// The partition.
        partition: Partition,
        /// The member.
        id: NodeId,
        /// The member's status.
        status: MemberStatus,
    },
    /// The new owner cannot inherit entries, because it was neither a standby with copies nor the move target.
    #[error(
        "member {id} was not the standby of partition {partition} and has no entries to inherit"
    )]
    NothingToInherit {
        /// The partition.
        partition: Partition,
        /// The new owner.
        id: NodeId,
    },
    /// The command's copies epoch is stale.
    #[error("the copies of partition {partition} are from epoch {found}, not {expected}")]
    OtherCopies {
        /// The partition.
        partition: Partition,
        /// The copies epoch in the command.
        expected: Epoch,
        /// The current copies epoch.
        found: Epoch,
    },
    /// Copies cannot be enabled: the partition has no standby, or no group has `copies = 2`.
    #[error("partition {0} cannot be replicated: it has no standby, or no group has copies = 2")]
    NobodyCopies(Partition),
    /// The partition is moving.
    #[error("partition {partition} is moving to member {to}")]
    Moving {
        /// The partition.
        partition: Partition,
        /// The target of the move.
        to: NodeId,
    },
    /// The referenced move does not exist.
    #[error("partition {partition} has no move with tenure {tenure}")]
    NoSuchMove {
        /// The partition.
        partition: Partition,
        /// The move's tenure.
        tenure: Tenure,
    },
    /// A partition would move to its owner.
    #[error("member {id} already owns partition {partition}")]
    OwnsAlready {
        /// The partition.
        partition: Partition,
        /// The current owner.
        id: NodeId,
    },
    /// A partition would be assigned to the member being failed over.
    #[error("member {id} is being failed over and cannot be assigned partition {partition}")]
    FailedOver {
        /// The partition.
        partition: Partition,
        /// The member.
        id: NodeId,
    },
    /// Only a join or resume can set the status `joining`.
    #[error("the status joining can only be set by a join or resume")]
    CannotBeJoining,
    /// The member is still a voter or learner.
    #[error("member {0} is still a voter or learner")]
    InQuorum(NodeId),
    /// The member has partitions.
    #[error(
        "member {id} still owns {owned} partitions, is the standby of {stood_by} and is receiving {moving}"
    )]
    HasPartitions {
        /// The member.
        id: NodeId,
        /// The number of partitions that the member owns.
        owned: usize,
        /// The number of partitions for which the member is the standby.
        stood_by: usize,
        /// The number of partitions moving to the member.
        moving: usize,
    },
    /// The groups have changed since the command was made.
    #[error(
        "the change is based on revision {expected} of the groups, but the current revision is {found}"
    )]
    StaleRevision {
        /// The revision that the change is based on.
        expected: u64,
        /// The latest revision.
        found: u64,
    },
    /// No group has this name.
    #[error("group {0:?} does not exist")]
    UnknownGroup(Arc<str>),
    /// No group has this ID.
    #[error("no group has id {0}")]
    UnknownGroupId(GroupId),
    /// The command lists a group twice.
    #[error("group {0:?} is listed twice")]
    GroupNamedTwice(Arc<str>),
    /// The name is not valid for a group.
    #[error(
        "{0:?} is not a valid group name: use 1 to 64 characters from a-z 0-9 _ -, starting with a letter"
    )]
    BadGroupName(Arc<str>),
    /// A field of a group is not valid.
    #[error("{field} of group {group:?} is not valid")]
    BadGroup {
        /// The group.
        group: Arc<str>,
        /// The field.
        field: &'static str,
    },
    /// The group limit would be exceeded.
    #[error("{0} groups would exceed the limit of {MAX_GROUPS}")]
    TooManyGroups(usize),
    /// The group definitions would exceed the size limit.
    #[error("the group definitions would total {found} bytes, exceeding the limit of {most}")]
    GroupsTooLarge {
        /// The total size in bytes.
        found: usize,
        /// The limit in bytes.
        most: usize,
    },
    /// The revision note is too long.
    #[error("the note is {found} bytes, exceeding the limit of {most}")]
    NoteTooLong {
        /// The length in bytes.
        found: usize,
        /// The limit in bytes.
        most: usize,
    },
    /// The lease timing has changed since the command was created.
    #[error(
        "the change is based on the settings of epoch {expected}, but the current settings are from epoch \
         {found}: review them and try again"
    )]
    StaleTiming {
        /// The epoch that the change is based on.
        expected: Epoch,
        /// The epoch of the last timing change.
        found: Epoch,
    },
    /// The lease timing is invalid. The message lists every violation.
    #[error("{0}")]
    BadTiming(String),
    /// The connection budget is out of range for the number of members.
    #[error("{0}")]
    BadConnections(String),
    /// The members' shares would exceed the connection budget.
    #[error("the members would hold {found} origin connections, exceeding the limit of {most}")]
    TooManyConnections {
        /// The sum of the shares.
        found: u64,
        /// The budget.
        most: u32,
    },
    /// The audit record is too long, or wraps another audit record.
    #[error("the audit record of the change is too long")]
    LongNote,
    /// IDs or generations are exhausted.
    #[error("no more {0} are available")]
    Exhausted(&'static str),
    /// A configuration change lists a member twice.
    #[error("member {0} is listed twice")]
    MemberNamedTwice(NodeId),
    /// A configuration change is already in progress.
    #[error("a voter change is already in progress")]
    QuorumIsChanging,
    /// There is no joint configuration to leave.
    #[error("no voter change is in progress")]
    QuorumIsNotChanging,
    /// No voter would be left.
    #[error("no voters would remain")]
    NoVoter,
}
