//! Cluster versions: the version that each command and field needs, and what replays differently before it. Pure.
//!
//! An entry in a stored Raft log must replay with its original result, so these conditions outlive the releases that
//! needed them. [`COMMAND_VERSION`](crate::topology::commands::COMMAND_VERSION) lists what each version has added.

use super::State;
use crate::topology::commands::refusal::Refusal;
use crate::topology::commands::{
    Command, DatabaseCommand, Finalize, Joiner, Resume, ReviseStatements, StartStatements,
};
use crate::topology::model::changes::ChangesState;
use crate::topology::model::connections::CONNECTIONS;
use crate::topology::model::databases::Databases;
use crate::topology::model::group::{
    Admission, GroupDefinition, GroupSource, GroupValue, OnIsolated, OnOversize, OnPrimaryDown,
};
use crate::topology::model::identity::IdentityState;
use crate::topology::model::timing::Timing;
use gcache_sql::learning::MAX_SHORT_SQL_BYTES;
use gcache_types::keys::KeyType;

/// The lowest cluster version at which groups are served, and the lowest that a peer must support. Older stored state is
/// replayed, and then [finalized](State::minimum_finalization) at this version.
pub const MIN_CLUSTER_VERSION: u32 = 22;

/// The first release that supports [`MIN_CLUSTER_VERSION`].
pub const MIN_RELEASE: &str = "d935b66a";

/// Commands up to this version need no finalization and are used as soon as every member supports them. This is the
/// version of the first release.
pub(crate) const UNFINALIZED_VERSION: u32 = 2;

/// The first command version with a cluster-wide origin connection budget.
pub(crate) const SHARES_VERSION: u32 = 5;

/// The first command version with an audit log.
pub(crate) const AUDIT_VERSION: u32 = 6;

/// The first command version that replicates timelines.
pub(crate) const DATABASES_VERSION: u32 = 9;

/// The command version from which UUIDs are normalized.
pub(crate) const NORMALIZED_UUIDS_VERSION: u32 = 11;

/// The first command version with followed groups.
pub(crate) const FOLLOW_VERSION: u32 = 12;

/// The command version that introduces `near_cache`.
pub(crate) const NEAR_CACHE_VERSION: u32 = 13;

/// The first command version that replicates the database identity.
pub(crate) const IDENTITY_VERSION: u32 = 14;

/// The first command version in which a schema change need not reset a group.
pub(crate) const FINGERPRINT_UPDATE_VERSION: u32 = 15;

/// The command version that introduces `memory_share`.
pub(crate) const MEMORY_SHARE_VERSION: u32 = 16;

/// The command version that introduces statement groups.
pub(crate) const STATEMENTS_VERSION: u32 = 17;

/// The command version that adds the database settings to a statement group's start.
pub(crate) const COMPARISON_VERSION: u32 = 18;

/// The command version from which statements are admitted and withdrawn one by one.
pub(crate) const ADMISSION_VERSION: u32 = 19;

/// The command version that introduces long and NULL arguments, time zones, widened dependencies and group tokens.
pub(crate) const ARGUMENTS_VERSION: u32 = 20;

/// The command version that introduces learning.
pub(crate) const LEARNING_VERSION: u32 = 21;

/// The command version that allows more than [`MAX_SHORT_SQL_BYTES`].
pub(crate) const LONG_SQL_VERSION: u32 = 22;

/// The first cluster version with the text lists of a statement.
pub(crate) const TEXT_LISTS_VERSION: u32 = 22;

impl State {
    /// Checks that the cluster has reached [`MIN_CLUSTER_VERSION`].
    ///
    /// # Errors
    /// A message for the operator, with the remedies and the members that have yet to be upgraded.
    pub fn check_minimum_version(&self) -> Result<(), String> {
        if self.version >= MIN_CLUSTER_VERSION {
            return Ok(());
        }
        let mut message = format!(
            "the cluster is at version {}, but this release requires version {MIN_CLUSTER_VERSION}: upgrade it to \
             release {MIN_RELEASE} and run gcache cluster finalize, or stop all its processes and start them with \
             this release",
            self.version
        );
        let outdated = self.members().filter(|it| it.version < MIN_CLUSTER_VERSION);
        let outdated: Vec<&str> = outdated.map(|it| &*it.name).collect();
        if !outdated.is_empty() {
            message += &format!(
                "; not upgraded yet: {} (run gcache cluster remove for a node that no longer exists)",
                outdated.join(", ")
            );
        }
        Err(message)
    }

    /// The command that raises an older state to [`MIN_CLUSTER_VERSION`], once every member supports that. A cluster
    /// without a name gets `configured_name`.
    pub fn minimum_finalization(&self, configured_name: &str) -> Option<Finalize> {
        let is_due =
            self.version < MIN_CLUSTER_VERSION && self.known_version() >= MIN_CLUSTER_VERSION;
        is_due.then(|| Finalize {
            version: MIN_CLUSTER_VERSION,
            cluster_name: self
                .cluster_name
                .as_deref()
                .unwrap_or(configured_name)
                .into(),
        })
    }

    /// Checks that the version of `command` is enabled: every member supports it and, if it is above
    /// `UNFINALIZED_VERSION`, the operator has finalized it.
    ///
    /// # Errors
    /// Fails if the version is unsupported or not finalized, or if `command` is an unnecessary finalization.
    pub fn check_version(&self, command: &Command) -> Result<(), Refusal> {
        let needs = command.version();
        self.must_know(needs)?;
        let in_use = self.version.max(UNFINALIZED_VERSION);
        // An audit wrapper must not prevent a finalization.
        let inner = match command {
            Command::Audited(audited) if self.version >= AUDIT_VERSION => {
                audited.command.as_deref()
            }
            _ => None,
        };
        match inner.unwrap_or(command) {
            Command::Finalize(finalize) if finalize.version <= UNFINALIZED_VERSION => {
                Err(Refusal::NeedsNoFinalizing(finalize.version))
            }
            Command::Finalize(_) => Ok(()),
            _ if needs <= in_use => Ok(()),
            _ => Err(Refusal::NotFinalized { needs, in_use }),
        }
    }

    /// Checks that every member supports this command version. The leader checks before proposing, but an older
    /// member's join may precede the command in the Raft log. A member that cannot decode the command uses this check
    /// to refuse it, consistently with all other members.
    ///
    /// # Errors
    /// Fails if a member does not support the version.
    pub fn must_know(&self, needs: u32) -> Result<(), Refusal> {
        let known = self.known_version();
        if needs > known {
            Err(Refusal::NotKnown { needs, known })
        } else {
            Ok(())
        }
    }

    /// Checks that every member's executable can decode `command`.
    ///
    /// # Errors
    /// A message for the operator that names a member to upgrade.
    pub fn check_members_support(&self, command: &Command) -> Result<(), String> {
        let needed = command.version();
        let oldest = self.members().min_by_key(|member| member.version);
        match oldest.filter(|member| member.version < needed) {
            None => Ok(()),
            Some(member) => Err(format!(
                "this operation requires command version {needed}, but {} supports only up to {}: upgrade \
                 all nodes first",
                member.name, member.version
            )),
        }
    }

    /// Whether the connection budget is enforced, which requires version 5.
    #[must_use]
    pub fn shares_connections(&self) -> bool {
        self.version >= SHARES_VERSION
    }

    /// Downgrades the state to an earlier version, for tests.
    #[cfg(any(test, feature = "simulation"))]
    pub fn set_version(&mut self, version: u32) {
        self.version = version;
        if version < 3 {
            self.cluster_name = None;
            let members = self.members.values_mut();
            members.for_each(|member| member.votes_last = false);
        }
        if version < SHARES_VERSION {
            let members = self.members.values_mut();
            members.for_each(|member| {
                member.share = crate::topology::model::connections::Share::default()
            });
        }
        if version < AUDIT_VERSION {
            self.audit = std::sync::Arc::default();
        }
    }

    /// Whether changes are recorded in the audit log.
    pub fn has_audit_log(&self) -> bool {
        self.version >= AUDIT_VERSION
    }

    /// Whether the database identity is replicated.
    pub(super) fn has_identity(&self) -> bool {
        self.version >= IDENTITY_VERSION
    }

    /// Whether finalizing `version` enables the connection budget.
    pub(super) fn begins_sharing_connections(&self, version: u32) -> bool {
        self.version < SHARES_VERSION && version >= SHARES_VERSION
    }

    /// Whether finalizing `version` enables the normalization of UUID keys.
    pub(super) fn begins_normalizing_uuids(&self, version: u32) -> bool {
        self.version < NORMALIZED_UUIDS_VERSION && version >= NORMALIZED_UUIDS_VERSION
    }

    /// The name of a field that is set although the state's version lacks it.
    pub(super) fn premature_field(&self) -> Option<&'static str> {
        let any_group = |has: fn(&GroupDefinition) -> bool| {
            let mut definitions = self.revisions.iter().flat_map(|it| it.groups.values());
            definitions.any(|it| has(it))
        };
        let has_name = self.cluster_name.is_some() || self.members().any(|it| it.votes_last);
        let has_shares =
            self.connections != CONNECTIONS || self.members().any(|it| it.share.held > 0);
        let has_databases = self.databases != Databases::default();
        let has_changes = self.changes != ChangesState::default();
        let has_identity = self.identity != IdentityState::default();
        let has_statements = any_group(|it| it.statements().is_some());
        let has_memory_share = any_group(GroupDefinition::has_memory_share);
        let has_token = any_group(GroupDefinition::has_token);
        let has_learning = any_group(|it| it.learning().is_some());
        let fields = [
            (3, "a version 3 field", has_name),
            (3, "timing", self.timing != Timing::default()),
            (
                SHARES_VERSION,
                "a share of the origin connections",
                has_shares,
            ),
            (AUDIT_VERSION, "an audit record", !self.audit.is_empty()),
            (DATABASES_VERSION, "a database timeline", has_databases),
            (FOLLOW_VERSION, "the change reader's state", has_changes),
            (
                NEAR_CACHE_VERSION,
                "near_cache",
                any_group(|it| it.near_cache),
            ),
            (IDENTITY_VERSION, "a database identity", has_identity),
            (MEMORY_SHARE_VERSION, "memory_share", has_memory_share),
            (STATEMENTS_VERSION, "statements", has_statements),
            (ARGUMENTS_VERSION, "token_sha256", has_token),
            (LEARNING_VERSION, "learn", has_learning),
        ];
        let mut fields = fields.into_iter();
        fields.find_map(|(since, name, is_set)| (is_set && self.version < since).then_some(name))
    }
}

/// Whether the text of statement groups may exceed the size limits of other groups.
pub(super) fn allows_large_statement_groups(version: u32) -> bool {
    version >= ADMISSION_VERSION
}

impl Joiner {
    /// Clears the fields that a cluster at `version` does not support.
    #[must_use]
    pub fn for_version(mut self, version: u32) -> Self {
        if version < 3 {
            self.cluster_name = None;
            self.votes_last = false;
        }
        self
    }

    /// Whether any field added in version 3 is set.
    fn has_version_3_fields(&self) -> bool {
        self.cluster_name.is_some() || self.votes_last
    }
}

impl Command {
    /// Downgrades a join or resume command for a cluster at `version`. Other commands are unchanged.
    #[must_use]
    pub fn for_version(self, version: u32) -> Self {
        match self {
            Self::Join(node) => Self::Join(node.for_version(version)),
            Self::Resume(Resume { id, node }) => Self::Resume(Resume {
                id,
                node: node.for_version(version),
            }),
            other => other,
        }
    }

    /// The lowest command version whose executables can apply this command.
    ///
    /// The leader proposes a command only if every member supports its version.
    #[must_use]
    pub fn version(&self) -> u32 {
        match self {
            Self::SetGroups(set) => set
                .upserts
                .iter()
                .map(|(_, definition)| required_version(definition))
                .max()
                .unwrap_or(1),
            Self::Audited(audited) => audited
                .command
                .as_deref()
                .map_or(1, Self::version)
                .max(AUDIT_VERSION),
            Self::Identity(_) => IDENTITY_VERSION,
            Self::UpdateFingerprint(_) => FINGERPRINT_UPDATE_VERSION,
            Self::LearnStatements(learn)
                if learn
                    .update
                    .added
                    .iter()
                    .any(|(_, sql)| sql.len() > MAX_SHORT_SQL_BYTES) =>
            {
                LONG_SQL_VERSION
            }
            Self::LearnStatements(_) => LEARNING_VERSION,
            Self::StartStatements(StartStatements { derivation, .. })
            | Self::ReviseStatements(ReviseStatements { derivation, .. })
                if derivation.has_text_lists() =>
            {
                TEXT_LISTS_VERSION
            }
            Self::ReviseStatements(_) => ADMISSION_VERSION,
            Self::StartStatements(start) if start.derivation.admissions.is_some() => {
                ADMISSION_VERSION
            }
            Self::StartStatements(start) if start.derivation.comparison.is_some() => {
                COMPARISON_VERSION
            }
            Self::StartStatements(_) => STATEMENTS_VERSION,
            Self::SetPaused(_) | Self::SetCopies(_) => 2,
            // Applying this command requires support for the version that it enables.
            Self::Finalize(finalize) => finalize.version,
            Self::Join(node) | Self::Resume(Resume { node, .. }) if node.has_version_3_fields() => {
                3
            }
            Self::SetVoting(_) => 3,
            Self::SetTiming(_) | Self::LowerDown(_) => 3,
            Self::SetConnections(_) | Self::ShareConnections(_) => SHARES_VERSION,
            Self::Database(DatabaseCommand::Follow(_)) => FOLLOW_VERSION,
            Self::Database(_) => DATABASES_VERSION,
            _ => 1,
        }
    }
}

/// Returns the lowest command version that supports every option in `definition`.
fn required_version(definition: &GroupDefinition) -> u32 {
    let mut texts = definition
        .statements()
        .into_iter()
        .flat_map(|it| it.texts().values());
    if texts.any(|it| it.len() > MAX_SHORT_SQL_BYTES) {
        return LONG_SQL_VERSION;
    }
    if definition.learning().is_some() {
        return LEARNING_VERSION;
    }
    if definition.has_token() {
        return ARGUMENTS_VERSION;
    }
    if definition.statements().is_some() {
        return STATEMENTS_VERSION;
    }
    if definition.has_memory_share() {
        return MEMORY_SHARE_VERSION;
    }
    if definition.near_cache {
        return NEAR_CACHE_VERSION;
    }
    if definition.is_followed() {
        return FOLLOW_VERSION;
    }
    if definition.has_extended_syntax || definition.uuid_columns != 0 {
        return 11;
    }
    if definition.on_primary_down == OnPrimaryDown::Replica {
        return 10;
    }
    if definition.on_oversize == OnOversize::Refuse {
        return 8;
    }
    if definition.admission != Admission::Auto {
        return 7;
    }
    if !definition.max_age.is_zero() {
        return AUDIT_VERSION;
    }
    let key_type = match &definition.source {
        GroupSource::Table {
            key_columns, value, ..
        } if key_columns.len() > 1 || *value == GroupValue::Row => return 4,
        GroupSource::Table { key_type, .. } => *key_type,
        GroupSource::Query { key_type, .. } => Some(*key_type),
        GroupSource::Statements(_) => None,
    };
    match key_type {
        Some(KeyType::Smallint | KeyType::Integer | KeyType::Date) => 4,
        _ if definition.on_isolated != OnIsolated::Serve || definition.copies != 1 => 2,
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::fixtures::cluster;
    use gcache_types::ids::{ClusterId, NodeId};

    #[test]
    fn older_state_is_finalized_once_every_member_supports_the_minimum() {
        assert_eq!(
            State::unknown(ClusterId(1)).minimum_finalization("east"),
            None
        );
        for version in 1..MIN_CLUSTER_VERSION {
            let mut state = cluster(3);
            state.set_version(version);
            state
                .members
                .values_mut()
                .for_each(|it| it.version = MIN_CLUSTER_VERSION);
            state.record_mut(NodeId(2)).version = version;
            assert_eq!(state.minimum_finalization("east"), None);
            let refusal = state.check_minimum_version().unwrap_err();
            let name = &state.members[&NodeId(2)].name;
            assert!(refusal.contains(&format!("yet: {name} (")), "{refusal}");

            state.record_mut(NodeId(2)).version = MIN_CLUSTER_VERSION + 1;
            let finalize = state.minimum_finalization("east").unwrap();
            state.apply(&Command::Finalize(finalize)).unwrap();
            assert_eq!(state.version(), MIN_CLUSTER_VERSION);
            assert_eq!(state.check_minimum_version(), Ok(()));
            assert_eq!(state.minimum_finalization("east"), None);
        }
    }
}
