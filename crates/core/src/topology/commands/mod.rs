//! Raft commands and their results. Pure.
//!
//! The leader plans and proposes; [`State::apply`](super::State::apply) only validates and executes. Each command
//! therefore contains its preconditions and its complete outcome, and none depends on an algorithm that a later version
//! might change.

mod database;
mod follow;
mod identity;
pub mod refusal;

use std::sync::Arc;

pub use self::database::{DatabaseCommand, Observation};
pub use self::follow::{FollowCommand, ReaderHeader};
pub use self::follow::{LearnStatements, ReviseStatements, StartStatements, UpdateFingerprint};
pub use self::identity::{AdoptIdentity, IdentityCommand, ReportIdentity};
use crate::topology::model::group::GroupDefinition;
use crate::topology::model::member::{MemberStatus, Zone};
use gcache_types::hash::{HASH_NAME, PARTITIONS};
use gcache_types::ids::{Epoch, Generation, GroupId, Incarnation, NodeId, Partition, Tenure};

/// The highest command version that this executable can apply. Each version adds:
///
/// - 2: `on_isolated`, `copies`, [`Command::SetPaused`] and [`Command::SetCopies`].
/// - 3: [`Command::Finalize`], [`Joiner::cluster_name`], [`Joiner::votes_last`], [`Command::SetVoting`],
///   [`Command::SetTiming`] and [`Command::LowerDown`].
/// - 4: composite keys, whole-row values, and `date`, `smallint` and `integer` keys.
/// - 5: [`Command::SetConnections`] and [`Command::ShareConnections`].
/// - 6: `max_age` and [`Command::Audited`].
/// - 7: `admission`.
/// - 8: groups with `on_oversize = "refuse"`.
/// - 9: [`Command::Database`].
/// - 10: groups with `on_primary_down = "replica"`.
/// - 11: groups with `columns` or `uuid_columns`, with names that are not plain ASCII identifiers or with `$2` in a
///   query's comments and strings; UUID key normalization.
/// - 12: groups with `follow`, and the commands of the change reader.
/// - 13: groups with `near_cache`.
/// - 14: the database identity, and reports of a database shutdown.
/// - 15: a followed group's fingerprint changes without a reset.
/// - 16: groups with `memory_share`.
/// - 17: statement groups.
/// - 18: the database settings of a statement group.
/// - 19: statements that are admitted one by one.
/// - 20: group tokens; statements with long or NULL arguments, time zones and widened dependencies.
/// - 21: groups that learn statements.
/// - 22: the text lists of a statement; a new reader waits until its term is settled.
///
/// The previous release must be able to apply the Raft log until the operator finalizes an upgrade, so commands above
/// version 2 are used only once the cluster is finalized at their version.
pub const COMMAND_VERSION: u32 = 22;

/// A state machine command: the payload of a Raft log entry.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Assigns an ID to a new node and adds it as a [`MemberStatus::Joining`] member.
    Join(Joiner),
    /// Records that a member restarted with its existing data directory.
    Resume(Resume),
    /// Changes the status of a member.
    SetStatus(SetStatus),
    /// Reassigns owners or standbys immediately, without transferring entries.
    Assign(Assign),
    /// Starts moving partitions to new owners.
    PrepareMoves(PrepareMoves),
    /// Completes moves, transferring ownership to their targets.
    ActivateMoves(Vec<ActivateRun>),
    /// Aborts moves, leaving ownership unchanged.
    AbortMoves(Vec<AbortRun>),
    /// Atomically marks a member down and reassigns its partitions.
    FailOver(FailOver),
    /// Creates, changes and removes groups, as one revision.
    SetGroups(SetGroups),
    /// Resets a group, invalidating all its entries.
    ResetGroup(GroupRef),
    /// Removes a member permanently.
    RemoveMember(NodeId),
    /// Pauses or resumes rebalancing. While paused, live owners keep their partitions.
    SetPaused(bool),
    /// Enables or disables standby copies.
    SetCopies(Vec<CopiesRun>),
    /// Finalizes an upgrade at the operator's request: enables the version's commands, and prevents older executables
    /// from joining or resuming.
    Finalize(Finalize),
    /// Sets whether a member is a non-preferred voter.
    SetVoting(SetVoting),
    /// Sets the lease duration and the down timeout.
    SetTiming(SetTiming),
    /// Activates the shorter down timeout that was set in this epoch, once all earlier leases have expired.
    LowerDown(Epoch),
    /// Sets the cluster-wide connection budget for each origin server.
    SetConnections(u32),
    /// Redistributes the connection budget among the members.
    ShareConnections(ShareConnections),
    /// Applies a command and records it in the audit log.
    Audited(Audited),
    /// Updates the recorded system identifiers and timelines of the database.
    Database(DatabaseCommand),
    /// Reports or adopts a database identity.
    Identity(IdentityCommand),
    /// Changes a followed group's fingerprint without a reset.
    UpdateFingerprint(UpdateFingerprint),
    /// Starts following a statement group.
    StartStatements(StartStatements),
    /// Changes which of its statements are cached.
    ReviseStatements(ReviseStatements),
    /// Changes which statements it has learned.
    LearnStatements(LearnStatements),
}

/// A new revision of the groups.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SetGroups {
    /// The expected current revision; 0 if there is none.
    pub expected: u64,
    /// Groups that are created or changed, by name.
    pub upserts: Vec<(Arc<str>, GroupDefinition)>,
    /// Names of groups that are removed.
    pub removed: Vec<Arc<str>>,
    /// The proposer's Unix time in milliseconds. Informational only; never compared.
    pub at_unix_ms: u64,
    /// The operator's note.
    pub note: String,
}

/// An audit record and the command that it describes.
#[derive(Clone, Debug, PartialEq)]
pub struct Audited {
    /// The caller's identity, at most [`MAX_WHO_BYTES`](crate::topology::model::audit_log::MAX_WHO_BYTES).
    pub who: Arc<str>,
    /// A description of the change, at most [`MAX_WHAT_BYTES`](crate::topology::model::audit_log::MAX_WHAT_BYTES).
    pub what: Arc<str>,
    /// The proposer's wall-clock time. Informational only; never compared.
    pub at_unix_ms: u64,
    /// The command to apply; `None` if separate commands make the change.
    pub command: Option<Box<Command>>,
}

/// The version of the protocol between nodes and frontends.
const PROTOCOL: u32 = 1;

/// The seed of the key hash.
const HASH_SEED: u64 = 0;

/// Settings that all processes of a cluster must share, because the owner of a key depends on them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedSettings {
    /// The name of the key hash function.
    pub hash: Arc<str>,
    /// The hash seed.
    pub hash_seed: u64,
    /// The number of partitions.
    pub partitions: u32,
    /// The version of the protocol between nodes and frontends.
    pub protocol: u32,
}

impl SharedSettings {
    /// The settings of this executable.
    #[must_use]
    pub fn ours() -> Self {
        Self {
            hash: HASH_NAME.into(),
            hash_seed: HASH_SEED,
            partitions: PARTITIONS as u32,
            protocol: PROTOCOL,
        }
    }
}

/// The metadata that a node sends when it joins or resumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joiner {
    /// The operator-assigned node name.
    pub name: Arc<str>,
    /// An IP address or a DNS name, without a port.
    pub host: Arc<str>,
    /// The Raft port.
    pub raft_port: u16,
    /// The gRPC port.
    pub grpc_port: u16,
    /// The metrics and admin port; 0 if disabled.
    pub admin_port: u16,
    /// The node's zone.
    pub zone: Zone,
    /// The relative weight for partition placement.
    pub weight: u32,
    /// The number of times the node has started with its data directory.
    pub incarnation: Incarnation,
    /// The highest command version that the node supports: its [`COMMAND_VERSION`].
    pub version: u32,
    /// The settings that all processes of a cluster must share.
    pub settings: SharedSettings,
    /// A random value generated once per data directory, which makes a join idempotent when it is retried after a lost
    /// response. 0 disables deduplication.
    pub nonce: u64,
    /// Whether the node leaves permanently when stopped, to be replaced by a node with a different name.
    pub leaves_on_term: bool,
    /// The configured cluster name. `None` before version 3.
    pub cluster_name: Option<Arc<str>>,
    /// Whether the node is a non-preferred voter, used only if no other is available. Always false before version 3.
    pub votes_last: bool,
}

/// The restart of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resume {
    /// The member's ID.
    pub id: NodeId,
    /// The node's current metadata. The name must not change.
    pub node: Joiner,
}

/// A change of a member's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SetStatus {
    /// The member.
    pub id: NodeId,
    /// The new status.
    pub status: MemberStatus,
    /// The expected incarnation. The command is refused if the member has since restarted.
    pub incarnation: Incarnation,
}

/// The finalization of an upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finalize {
    /// The command version to enable.
    pub version: u32,
    /// The cluster name to set, if the cluster has none yet.
    pub cluster_name: Arc<str>,
}

/// A change of a member's voting preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SetVoting {
    /// The member.
    pub id: NodeId,
    /// The expected incarnation. The command is refused if the member has since restarted.
    pub incarnation: Incarnation,
    /// Whether the member is a non-preferred voter.
    pub votes_last: bool,
}

/// Consecutive partitions that get the same owner and standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// The first partition.
    pub first: Partition,
    /// The number of partitions.
    pub count: u16,
    /// The member that serves the partitions.
    pub owner: Option<NodeId>,
    /// The member that serves the partitions while the owner is unreachable.
    pub standby: Option<NodeId>,
    /// Whether the entries that the new owner received as standby or move target stay valid. Ignored if the owner is
    /// unchanged.
    pub is_inheriting: bool,
}

/// An immediate reassignment of owners and standbys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assign {
    /// The epoch that the plan was made for.
    pub expected: Epoch,
    /// The partitions that change.
    pub runs: Vec<Run>,
}

/// Consecutive partitions that start moving to the same member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveRun {
    /// The first partition.
    pub first: Partition,
    /// The number of partitions.
    pub count: u16,
    /// The target of the move.
    pub to: NodeId,
}

/// The start of partition moves. The epoch that this command creates becomes the partitions' next tenure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrepareMoves {
    /// The epoch that the plan was made for.
    pub expected: Epoch,
    /// The partitions that move.
    pub runs: Vec<MoveRun>,
}

/// Consecutive partitions whose moves are complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActivateRun {
    /// The first partition.
    pub first: Partition,
    /// The number of partitions.
    pub count: u16,
    /// The tenure of the moves, which distinguishes them from later moves.
    pub tenure: Tenure,
    /// The standby for the new owner.
    pub standby: Option<NodeId>,
}

/// Consecutive partitions whose moves are aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortRun {
    /// The first partition.
    pub first: Partition,
    /// The number of partitions.
    pub count: u16,
    /// The tenure of the moves, which distinguishes them from later moves.
    pub tenure: Tenure,
}

/// Consecutive partitions whose standby copies are enabled or disabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopiesRun {
    /// The first partition.
    pub first: Partition,
    /// The number of partitions.
    pub count: u16,
    /// The expected `since` epoch of the copies. The command is refused if it differs.
    pub since: Epoch,
    /// Whether to enable copies.
    pub are_kept: bool,
}

/// A failover: marks a member down, reassigns its partitions, and aborts all moves from or to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailOver {
    /// The epoch that the plan was made for.
    pub expected: Epoch,
    /// The failed member.
    pub id: NodeId,
    /// The member's expected incarnation.
    pub incarnation: Incarnation,
    /// New assignments for the partitions of which the member was owner or standby.
    pub runs: Vec<Run>,
}

/// New lease timing. A longer down timeout takes effect immediately; a shorter one is pending until
/// [`Command::LowerDown`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SetTiming {
    /// The expected epoch of the last timing change; 0 if there was none.
    pub expected: Epoch,
    /// The lease duration.
    pub lease_ms: u64,
    /// The down timeout: the time from a member's last granted renewal until it is marked down.
    pub down_ms: u64,
}

/// A redistribution of the origin connection budget.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareConnections {
    /// The epoch that the plan was made for.
    pub expected: Epoch,
    /// The shares that change.
    pub shares: Vec<NewShare>,
}

/// The new share of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewShare {
    /// The member.
    pub id: NodeId,
    /// The member's new connection limit.
    pub most: u32,
    /// The number of connections that the member may still have open under an earlier limit.
    pub held: u32,
}

/// A reference to a group, by name or by ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupRef {
    /// The group that currently has this name.
    Name(Arc<str>),
    /// The group with this ID. Does not match a later group with the same name.
    Id(GroupId),
}

/// The result of a command. The epoch is incremented unless noted otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The node joined with this ID. A duplicate join leaves the epoch unchanged.
    Joined(NodeId),
    /// The groups changed.
    Groups(GroupsChange),
    /// The group's entries older than this generation are invalidated.
    Reset(GroupId, Generation),
    /// The topology advanced to this epoch.
    Epoch(Epoch),
    /// The cluster was finalized at this version. The epoch changes only if this enables UUID normalization.
    Finalized(u32),
    /// The Raft configuration changed. The epoch is unchanged.
    Quorum,
    /// The command did not affect the topology. The epoch is unchanged.
    Nothing,
}

/// The outcome of [`Command::SetGroups`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupsChange {
    /// The epoch of the topology.
    pub epoch: Epoch,
    /// The number of the new revision.
    pub revision: u64,
    /// The created or changed groups, sorted by name.
    pub groups: Vec<(Arc<str>, GroupId, Generation)>,
}

impl Command {
    /// Returns the node metadata of a join or resume command.
    pub fn joiner_mut(&mut self) -> Option<&mut Joiner> {
        match self {
            Self::Join(node) | Self::Resume(Resume { node, .. }) => Some(node),
            _ => None,
        }
    }
}

/// Merges consecutive partitions with equal values into `(first, count, value)` runs. The input must be in ascending
/// order.
pub(super) fn runs<T: PartialEq>(
    contents: impl IntoIterator<Item = (Partition, T)>,
) -> Vec<(Partition, u16, T)> {
    let mut runs: Vec<(Partition, u16, T)> = Vec::new();
    for (partition, content) in contents {
        match runs.last_mut() {
            Some((first, count, previous))
                if first.0 + *count == partition.0 && *previous == content =>
            {
                *count += 1;
            }
            _ => runs.push((partition, 1, content)),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_ends_at_a_gap_and_where_the_content_changes() {
        let contents = [(3, 'a'), (4, 'a'), (5, 'b'), (7, 'b'), (8, 'b'), (9, 'a')];
        let actual = runs(contents.map(|(partition, content)| (Partition(partition), content)));
        let actual = actual
            .into_iter()
            .map(|(first, count, content)| (first.0, count, content));
        let expected = [(3, 2, 'a'), (5, 1, 'b'), (7, 2, 'b'), (9, 1, 'a')];
        assert!(actual.eq(expected));
        assert!(runs::<()>([]).is_empty());
    }
}
