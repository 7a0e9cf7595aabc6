//! The reasons why a command is refused, in words for an operator. Pure.

use std::sync::Arc;

use thiserror::Error;

use crate::ids::{Epoch, GroupId, Incarnation, NodeId, Partition, Tenure};
use crate::topology::model::member::{MAX_MEMBERS, MAX_WEIGHT, MemberStatus};
use crate::topology::model::rules::MAX_GROUPS;

/// The reason why a command was refused. A refused command changes nothing.
///
/// A refusal is the same on every node, because all have the same state. The proposer decides whether to try
/// again: it makes a stale plan anew; anything else waits for an operator.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// Raft itself cannot make this change of the quorum.
    #[error("raft rejected the voter change: {0}")]
    Quorum(String),
    /// No member has this id, and none ever had.
    #[error("member {0} does not exist")]
    UnknownMember(NodeId),
    /// The member of this id was removed.
    #[error("member {0} was removed, and member ids are never reused")]
    Removed(NodeId),
    /// A member that is not down has the name.
    #[error("the name {name:?} is in use by member {holder}, which is not down")]
    NameTaken {
        /// The name asked for.
        name: Arc<str>,
        /// The member that has it.
        holder: NodeId,
    },
    /// Another member took the name while this one was down.
    #[error("member {by} took over the name of member {id} while it was down")]
    Replaced {
        /// The member that was down.
        id: NodeId,
        /// The one that has its name now.
        by: NodeId,
    },
    /// A node resumed under another name.
    #[error("member {id} is named {known:?} and cannot resume as {found:?}")]
    Renamed {
        /// The member.
        id: NodeId,
        /// Its name.
        known: Arc<str>,
        /// The name that it resumed under.
        found: Arc<str>,
    },
    /// There are as many members as are allowed.
    #[error("the cluster has reached the limit of {MAX_MEMBERS} members")]
    TooManyMembers,
    /// A setting that all processes must share differs.
    #[error("{setting} is {theirs} on the joining node but {ours} in this cluster")]
    SettingDiffers {
        /// The setting.
        setting: &'static str,
        /// What the cluster has.
        ours: String,
        /// What the joiner has.
        theirs: String,
    },
    /// The node is configured for a cluster of another name, or for none.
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
        "the node's executable supports command versions up to {theirs}, but version {ours} is in use"
    )]
    TooOld {
        /// The version in use.
        ours: u32,
        /// The joiner's.
        theirs: u32,
    },
    /// A member does not know the command.
    #[error(
        "the command requires version {needs}, but a member supports only versions up to {known}: upgrade all \
         nodes first"
    )]
    NotKnown {
        /// The version of the command.
        needs: u32,
        /// The highest version that every member knows.
        known: u32,
    },
    /// The operator has not taken the version of the command into use.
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
    /// The version is in use without that.
    #[error("version {0} does not need to be finalized")]
    NeedsNoFinalizing(u32),
    /// A field of a joiner is not valid.
    #[error("{field} {found:?} is not {expects}")]
    BadField {
        /// The field.
        field: &'static str,
        /// What it is.
        found: String,
        /// What it must be.
        expects: &'static str,
    },
    /// A weight out of range.
    #[error("weight must be 1 to {MAX_WEIGHT}, got {0}")]
    BadWeight(u32),
    /// The member has started again since the command was made.
    #[error("member {id} is at incarnation {known}, not {found}")]
    OtherIncarnation {
        /// The member.
        id: NodeId,
        /// What the state has.
        known: Incarnation,
        /// The start that the command is for.
        found: Incarnation,
    },
    /// The plan was made for another epoch.
    #[error("the plan is for epoch {expected}, but the topology is at epoch {found}")]
    StaleEpoch {
        /// What the plan was made for.
        expected: Epoch,
        /// What the topology is at.
        found: Epoch,
    },
    /// A run contains partitions that do not exist, or none at all.
    #[error("the range of {count} partitions starting at {first} is empty or out of bounds")]
    OutOfRange {
        /// Where the run begins.
        first: Partition,
        /// How long it is.
        count: u16,
    },
    /// A command names a partition twice.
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
    /// A member that may not get partitions would get one.
    #[error("member {id} is {status} and cannot be assigned partition {partition}")]
    NotUp {
        /// The partition.
        partition: Partition,
        /// The member.
        id: NodeId,
        /// What it is.
        status: MemberStatus,
    },
    /// A new owner would inherit entries that it cannot have copies of.
    #[error(
        "member {id} was not the standby of partition {partition} and has no entries to inherit"
    )]
    NothingToInherit {
        /// The partition.
        partition: Partition,
        /// The new owner.
        id: NodeId,
    },
    /// The copies that the command is for are not the present ones.
    #[error("the copies of partition {partition} are from epoch {found}, not {expected}")]
    OtherCopies {
        /// The partition.
        partition: Partition,
        /// The epoch of the copies that the command is for.
        expected: Epoch,
        /// The epoch of the present copies.
        found: Epoch,
    },
    /// A partition would have copies, but has no standby, or there is no group of two copies.
    #[error("partition {0} cannot be replicated: it has no standby, or no group has copies = 2")]
    NobodyCopies(Partition),
    /// The partition is moving.
    #[error("partition {partition} is moving to member {to}")]
    Moving {
        /// The partition.
        partition: Partition,
        /// Its next owner.
        to: NodeId,
    },
    /// The move that the command is for does not exist.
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
        /// Its owner.
        id: NodeId,
    },
    /// A partition would be given to the member that fails over.
    #[error("member {id} is being failed over and cannot be assigned partition {partition}")]
    FailedOver {
        /// The partition.
        partition: Partition,
        /// The member.
        id: NodeId,
    },
    /// The status cannot be set by a command.
    #[error("the status joining can only be set by a join or resume")]
    CannotBeJoining,
    /// The member is still in the quorum.
    #[error("member {0} is still a voter or learner")]
    InQuorum(NodeId),
    /// The member has partitions.
    #[error(
        "member {id} still owns {owned} partitions, is the standby of {stood_by} and is receiving {moving}"
    )]
    HasPartitions {
        /// The member.
        id: NodeId,
        /// How many it owns.
        owned: usize,
        /// How many it is the standby of.
        stood_by: usize,
        /// How many are moving to it.
        moving: usize,
    },
    /// The groups have changed since the command was made.
    #[error(
        "the change is based on revision {expected} of the groups, but the current revision is {found}"
    )]
    StaleRevision {
        /// What the change was made for.
        expected: u64,
        /// The latest revision.
        found: u64,
    },
    /// No group has this name.
    #[error("group {0:?} does not exist")]
    UnknownGroup(Arc<str>),
    /// No group has this id.
    #[error("no group has id {0}")]
    UnknownGroupId(GroupId),
    /// A command names a group twice.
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
    /// There would be more groups than are allowed.
    #[error("{0} groups would exceed the limit of {MAX_GROUPS}")]
    TooManyGroups(usize),
    /// The groups would have more text than is allowed.
    #[error("the group definitions would total {found} bytes, exceeding the limit of {most}")]
    GroupsTooLarge {
        /// How many they would have.
        found: usize,
        /// How many they may have.
        most: usize,
    },
    /// A note that is too long.
    #[error("the note is {found} bytes, exceeding the limit of {most}")]
    NoteTooLong {
        /// How many it has.
        found: usize,
        /// How many it may have.
        most: usize,
    },
    /// The times of leases were set again since the command was made.
    #[error(
        "the change is based on the settings of epoch {expected}, but the current settings are from epoch \
         {found}: review them and try again"
    )]
    StaleTiming {
        /// The epoch that the change was made for.
        expected: Epoch,
        /// The epoch in which they were last set.
        found: Epoch,
    },
    /// Times of leases that cannot hold: all that is wrong with them.
    #[error("{0}")]
    BadTiming(String),
    /// A number of connections that the members cannot share.
    #[error("{0}")]
    BadConnections(String),
    /// Members would have more connections together than they may.
    #[error("the members would hold {found} origin connections, exceeding the limit of {most}")]
    TooManyConnections {
        /// How many they would have.
        found: u64,
        /// How many they may have.
        most: u32,
    },
    /// A record of a change that is too long, or of a record.
    #[error("the audit record of the change is too long")]
    LongNote,
    /// Ids or generations ran out.
    #[error("no more {0} are available")]
    Exhausted(&'static str),
    /// A member occurs twice in a change of the quorum.
    #[error("member {0} is listed twice")]
    MemberNamedTwice(NodeId),
    /// A change of the quorum is under way.
    #[error("a voter change is already in progress")]
    QuorumIsChanging,
    /// There is no change of the quorum to end.
    #[error("no voter change is in progress")]
    QuorumIsNotChanging,
    /// No voter would be left.
    #[error("no voters would remain")]
    NoVoter,
}
