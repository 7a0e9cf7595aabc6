//! The Raft state machine, which is identical on every node at the same log index. Pure.
//!
//! The `raft` module owns the state: it applies committed commands, writes snapshots, and compares hashes with other
//! nodes. Other modules only read it. `apply` implements the commands, and `codec` the encoding.

pub(super) mod apply;
pub mod codec;
mod definitions;
pub mod recover;
pub mod snapshot_file;
pub mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::topology::commands::refusal::Refusal;
use crate::topology::commands::{Joiner, SharedSettings};
use crate::topology::model::audit_log::AuditRecord;
use crate::topology::model::changes::ChangesState;
use crate::topology::model::connections::{CONNECTIONS, Share};
use crate::topology::model::databases::Databases;
use crate::topology::model::group::{CacheGroup, GroupDefinition};
use crate::topology::model::identity::IdentityState;
use crate::topology::model::member::{Member, MemberRecord, MemberStatus, Tombstone};
use crate::topology::model::partitions::PartitionTable;
use crate::topology::model::quorum::{Quorum, QuorumChange, QuorumRole};
use crate::topology::model::timing::Timing;
use crate::topology::placement::place;
use crate::topology::state::versions::SHARES_VERSION;
use crate::topology::view::{View, ViewError};
use gcache_types::ids::{ClusterId, Epoch, GroupId, Incarnation, NodeId};

/// The maximum number of tombstones retained. The IDs of members removed earlier stay reserved.
pub(crate) const KEPT_TOMBSTONES: usize = 64;

/// The maximum number of group revisions retained. A size limit can reduce it.
pub(crate) const KEPT_REVISIONS: usize = 16;

/// The maximum number of superseded cluster IDs retained. Each disaster recovery adds one.
pub(crate) const KEPT_SUPERSEDED: usize = 64;

/// The bootstrap node's ID. Later members get increasing IDs.
const BOOTSTRAP_ID: NodeId = NodeId(1);

/// The version of an empty state.
const FIRST_VERSION: u32 = 1;

/// A revision of the groups, with the complete set of definitions.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupsRevision {
    /// The revision number, starting at 1.
    pub number: u64,
    /// The proposer's Unix time in milliseconds. Informational only; never compared.
    pub at_unix_ms: u64,
    /// The operator's note.
    pub note: Arc<str>,
    /// Every group by name.
    pub groups: Arc<BTreeMap<Arc<str>, Arc<GroupDefinition>>>,
}

/// The parameters for bootstrapping a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapParams {
    /// A randomly generated ID.
    pub cluster: ClusterId,
    /// The clusters that this one supersedes, oldest first. Only the last `KEPT_SUPERSEDED` are retained.
    pub supersedes: Vec<ClusterId>,
    /// The settings that all processes must share.
    pub settings: SharedSettings,
    /// The bootstrap node, which becomes member 1.
    pub first: Joiner,
}

/// The replicated state. Equal states have identical encodings on every platform.
#[derive(Clone, Debug, PartialEq)]
pub struct State {
    /// The version in use.
    pub(super) version: u32,
    pub(super) cluster: ClusterId,
    /// Oldest first; at most [`KEPT_SUPERSEDED`].
    pub(super) supersedes: Vec<ClusterId>,
    pub(super) settings: SharedSettings,
    pub(super) epoch: Epoch,
    /// The next member ID. All lower IDs have been assigned.
    pub(super) next_node: NodeId,
    /// The next group ID. All lower IDs have been assigned.
    pub(super) next_group: GroupId,
    pub(super) members: BTreeMap<NodeId, MemberRecord>,
    /// In order of removal; at most [`KEPT_TOMBSTONES`].
    pub(super) tombstones: Vec<Tombstone>,
    pub(super) quorum: Quorum,
    /// Copy-on-write, so that cloning the state is cheap.
    pub(super) table: Arc<PartitionTable>,
    pub(super) groups: BTreeMap<GroupId, CacheGroup>,
    /// Oldest first; at most [`KEPT_REVISIONS`].
    pub(super) revisions: Vec<GroupsRevision>,
    /// Whether an operator has paused the ring, so that live owners keep their partitions.
    pub(super) is_paused: bool,
    /// The cluster name that members must be configured with. `None` before version 3.
    pub(super) cluster_name: Option<Arc<str>>,
    /// The lease duration and the down timeout.
    pub(super) timing: Timing,
    /// The cluster-wide connection budget for each origin server.
    pub(super) connections: u32,
    /// The audit log, oldest first. Empty before version 6.
    pub(super) audit: Arc<Vec<AuditRecord>>,
    /// The highest timeline of each database. Empty before version 9.
    pub(super) databases: Databases,
    /// The change reader and the followed groups. Empty before version 12.
    pub(super) changes: ChangesState,
    /// The database that members use. Empty before version 14.
    pub(super) identity: IdentityState,
}

impl State {
    /// Bootstraps a cluster with one member, which is up, votes and owns every partition.
    ///
    /// If [`BootstrapParams::check`] rejects the parameters, the state has no valid [`view`](Self::view).
    #[must_use]
    pub fn found(params: BootstrapParams) -> Self {
        let BootstrapParams {
            cluster,
            mut supersedes,
            settings,
            first,
        } = params;
        supersedes.drain(..supersedes.len().saturating_sub(KEPT_SUPERSEDED));
        let epoch = Epoch(1);
        // A new cluster has no older members, so it needs no finalization.
        let version = first.version.max(FIRST_VERSION);
        let first = first.for_version(version);
        let cluster_name = first.cluster_name.clone();
        let mut record = first.record(BOOTSTRAP_ID, MemberStatus::Up);
        if version >= SHARES_VERSION {
            record.share = Share::first(CONNECTIONS, epoch);
        }
        let table = place(&[record.member()], None, epoch);
        Self {
            version,
            cluster,
            supersedes,
            settings,
            epoch,
            next_node: NodeId(BOOTSTRAP_ID.0 + 1),
            members: [(BOOTSTRAP_ID, record)].into(),
            quorum: Quorum {
                voters: [BOOTSTRAP_ID].into(),
                ..Quorum::default()
            },
            table: Arc::new(table),
            cluster_name,
            ..Self::unknown(cluster)
        }
    }

    /// The placeholder state of a node in `cluster` before its first snapshot, with no members and no partition owners.
    #[must_use]
    pub fn unknown(cluster: ClusterId) -> Self {
        Self {
            version: FIRST_VERSION,
            cluster,
            supersedes: Vec::new(),
            settings: SharedSettings::ours(),
            epoch: Epoch(0),
            next_node: BOOTSTRAP_ID,
            next_group: GroupId(1),
            members: BTreeMap::new(),
            tombstones: Vec::new(),
            quorum: Quorum::default(),
            table: Arc::new(place(&[], None, Epoch(0))),
            groups: BTreeMap::new(),
            revisions: Vec::new(),
            is_paused: false,
            cluster_name: None,
            timing: Timing::default(),
            connections: CONNECTIONS,
            audit: Arc::default(),
            databases: Databases::default(),
            changes: ChangesState::default(),
            identity: IdentityState::default(),
        }
    }

    /// Reuses the IDs of removed members. An injected bug for the simulator.
    #[cfg(feature = "simulation")]
    pub fn forget_ids(&mut self) {
        let last = self
            .members
            .keys()
            .next_back()
            .copied()
            .unwrap_or(BOOTSTRAP_ID);
        self.next_node = NodeId(last.0 + 1);
    }

    /// Sets the lease timing without validation. An injected bug for the simulator.
    #[cfg(feature = "simulation")]
    pub fn force_timing(&mut self, timing: Timing) {
        self.timing = timing;
    }

    /// Records the configuration that Raft applied. It is not part of the topology, so the epoch is unchanged.
    pub fn set_quorum(&mut self, quorum: Quorum) {
        self.quorum = quorum;
    }

    /// The Raft configuration.
    #[must_use]
    pub fn quorum(&self) -> &Quorum {
        &self.quorum
    }

    /// Validates a Raft configuration change: its members exist and are listed once, a voter remains, and no other
    /// change is in progress.
    ///
    /// # Errors
    /// Returns the first violated condition.
    pub fn may_change_quorum(&self, change: &QuorumChange) -> Result<(), Refusal> {
        if change.changes.is_empty() {
            return if self.quorum.is_joint() {
                Ok(())
            } else {
                Err(Refusal::QuorumIsNotChanging)
            };
        }
        if self.quorum.is_joint() {
            return Err(Refusal::QuorumIsChanging);
        }
        let mut ids: Vec<NodeId> = change.changes.iter().map(|(id, _)| *id).collect();
        ids.sort_unstable();
        if let Some(duplicate) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(Refusal::MemberNamedTwice(duplicate[0]));
        }
        for &(id, role) in &change.changes {
            let record = self.require_member(id)?;
            if let (Some(by), true) = (record.replaced_by, role != QuorumRole::Removed) {
                return Err(Refusal::Replaced { id, by });
            }
        }
        if self.quorum.voters_after(change).is_empty() {
            return Err(Refusal::NoVoter);
        }
        Ok(())
    }

    /// The ID of the cluster, which never changes.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The cluster name. `None` before version 3.
    #[must_use]
    pub fn cluster_name(&self) -> Option<&Arc<str>> {
        self.cluster_name.as_ref()
    }

    /// The audit log of recent changes to members, groups and settings, oldest first.
    #[must_use]
    pub fn audit(&self) -> &[AuditRecord] {
        &self.audit
    }

    /// The highest timeline of each database.
    pub fn databases(&self) -> &Databases {
        &self.databases
    }

    /// The database that members use, and their reports of others.
    pub fn identity(&self) -> &IdentityState {
        &self.identity
    }

    /// The change reader, its spare and the progress of the followed groups.
    #[must_use]
    pub fn changes(&self) -> &ChangesState {
        &self.changes
    }

    /// The clusters that this one supersedes, oldest first.
    #[must_use]
    pub fn supersedes(&self) -> &[ClusterId] {
        &self.supersedes
    }

    /// The version of the topology.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The active command version: the bootstrap node's, or the highest of any command applied since. An executable
    /// that does not support it cannot join.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.version
    }

    /// The highest command version that every member supports, and that the leader may propose.
    #[must_use]
    pub fn known_version(&self) -> u32 {
        let versions = self.members.values().map(|record| record.version);
        versions.min().unwrap_or(self.version)
    }

    /// All members regardless of status, sorted by ID.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &MemberRecord> {
        self.members.values()
    }

    /// Looks up a member by ID.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&MemberRecord> {
        self.members.get(&id)
    }

    /// Whether member `id` is [`MemberStatus::Up`].
    #[must_use]
    pub fn is_up(&self, id: NodeId) -> bool {
        let member = self.member(id);
        member.is_some_and(|member| member.status == MemberStatus::Up)
    }

    /// Whether `id` belonged to a member that was removed.
    #[must_use]
    pub fn is_tombstone(&self, id: NodeId) -> bool {
        (BOOTSTRAP_ID..self.next_node).contains(&id) && !self.members.contains_key(&id)
    }

    /// The last `KEPT_TOMBSTONES` removed members, oldest first.
    #[must_use]
    pub fn tombstones(&self) -> &[Tombstone] {
        &self.tombstones
    }

    /// The next member ID. All lower IDs have been assigned.
    #[must_use]
    pub fn next_node(&self) -> NodeId {
        self.next_node
    }

    /// The partition table: each partition's owner and standby.
    #[must_use]
    pub fn table(&self) -> &PartitionTable {
        &self.table
    }

    /// All groups, sorted by ID.
    pub fn cache_groups(&self) -> impl ExactSizeIterator<Item = &CacheGroup> {
        self.groups.values()
    }

    /// Whether any group has `copies = 2`.
    #[must_use]
    pub fn has_copies(&self) -> bool {
        self.groups
            .values()
            .any(|group| group.definition.copies > 1)
    }

    /// Up to `KEPT_REVISIONS` recent revisions of the groups, oldest first.
    #[must_use]
    pub fn group_revisions(&self) -> &[GroupsRevision] {
        &self.revisions
    }

    /// The number of the latest revision of the groups; 0 if there is none.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revisions.last().map_or(0, |revision| revision.number)
    }

    /// Whether an operator has paused the ring. Live owners then keep their partitions and no member is removed, but
    /// joins and failovers continue.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// The lease duration and the down timeout.
    #[must_use]
    pub fn timing(&self) -> Timing {
        self.timing
    }

    /// The cluster-wide connection budget for each origin server.
    #[must_use]
    pub fn connections(&self) -> u32 {
        self.connections
    }

    /// The settings that all processes must share.
    #[must_use]
    pub fn settings(&self) -> &SharedSettings {
        &self.settings
    }

    /// Builds an immutable view of this topology.
    ///
    /// # Errors
    /// Returns all violated invariants. Never fails for a state produced by [`apply`](Self::apply).
    pub fn view(&self) -> Result<View, ViewError> {
        let groups = self.groups.values().cloned().collect();
        let cluster = self.cluster.to_string();
        let mut view = View::build(cluster, self.epoch, self.ring(), &self.table, groups)?;
        view.database.clone_from(&self.identity.adopted);
        Ok(view.with_changes(self.changes.clone()))
    }

    /// The members in the form that placement uses.
    pub(super) fn ring(&self) -> Vec<Member> {
        self.members.values().map(MemberRecord::member).collect()
    }

    /// Looks up a member, failing if it is unknown or removed.
    pub(super) fn require_member(&self, id: NodeId) -> Result<&MemberRecord, Refusal> {
        self.members.get(&id).ok_or(if self.is_tombstone(id) {
            Refusal::Removed(id)
        } else {
            Refusal::UnknownMember(id)
        })
    }

    /// Looks up a member, failing unless `incarnation` is its current incarnation.
    pub(super) fn require_incarnation(
        &self,
        id: NodeId,
        incarnation: Incarnation,
    ) -> Result<&MemberRecord, Refusal> {
        let record = self.require_member(id)?;
        if record.incarnation != incarnation {
            return Err(Refusal::OtherIncarnation {
                id,
                known: record.incarnation,
                found: incarnation,
            });
        }
        Ok(record)
    }

    /// Returns a member's mutable record. Panics if the member does not exist.
    pub(super) fn record_mut(&mut self, id: NodeId) -> &mut MemberRecord {
        self.members
            .get_mut(&id)
            .expect("the caller has found this member")
    }
}

#[cfg(test)]
mod tests;
