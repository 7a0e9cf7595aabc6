//! Disaster recovery: creates a new cluster from the state of one that has permanently lost its quorum. Pure.
//!
//! Used only by `gcache cluster recover`, while all nodes are stopped. Recovery is not a Raft command, because the old
//! cluster can no longer commit.

use std::sync::Arc;

use crate::topology::commands::Joiner;
use crate::topology::commands::refusal::Refusal;
use crate::topology::model::connections::Share;
use crate::topology::model::identity::IdentityState;
use crate::topology::model::member::{MemberRecord, MemberStatus, Tombstone};
use crate::topology::model::quorum::Quorum;
use crate::topology::placement::place;
use crate::topology::state::{KEPT_SUPERSEDED, KEPT_TOMBSTONES, State};
use gcache_types::ids::{ClusterId, Epoch, Generation, NodeId};

/// The parameters of a recovered cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The randomly generated ID of the new cluster.
    pub cluster: ClusterId,
    /// The cluster ID recorded in the data directory, if it differs from the state's. It is also superseded.
    pub latched: Option<ClusterId>,
    /// The only member of the new cluster. Its configuration supplies the cluster name, which can differ when restoring
    /// into another environment. Before version 3, the cluster stays unnamed.
    pub founder: Joiner,
}

impl State {
    /// Returns the initial state of the cluster that supersedes this one.
    ///
    /// Groups, their IDs and revisions, the pause flag and cluster-wide settings are preserved. Every group's
    /// generation is incremented, which invalidates all entries cached by the old cluster. The bootstrap node gets a
    /// new ID and becomes the only member: it is up, votes and owns every partition. Nodes and frontends of the old
    /// cluster find its ID in [`supersedes`](State::supersedes), which retains the last `KEPT_SUPERSEDED`.
    ///
    /// # Errors
    /// Fails if the bootstrap node is invalid or incompatible, or a group's generation would overflow.
    pub fn recover(&self, recovery: Recovery) -> Result<Self, Refusal> {
        let Recovery {
            cluster,
            latched,
            founder: bootstrap_node,
        } = recovery;
        crate::topology::state::apply::check_joiner(&bootstrap_node)?;
        crate::topology::state::apply::check_settings(&self.settings, &bootstrap_node)?;
        let bootstrap_node = bootstrap_node.for_version(self.version);
        if bootstrap_node.version < self.version {
            return Err(Refusal::TooOld {
                ours: self.version,
                theirs: bootstrap_node.version,
            });
        }
        let mut supersedes = self.supersedes.clone();
        supersedes.push(self.cluster);
        let latched = latched.filter(|latched| !supersedes.contains(latched));
        supersedes.extend(latched);
        supersedes.drain(..supersedes.len().saturating_sub(KEPT_SUPERSEDED));

        let mut groups = self.groups.clone();
        for group in groups.values_mut() {
            let next = group.generation.0.checked_add(1);
            group.generation = next
                .map(Generation)
                .ok_or(Refusal::Exhausted("generations"))?;
        }
        let mut changes = self.changes.clone();
        (changes.reader, changes.spare) = (None, None);
        for (id, progress) in &mut changes.groups {
            progress.started = None;
            progress.retained_from = groups[id].generation;
        }
        let mut tombstones = self.tombstones.clone();
        tombstones.extend(self.members.values().map(tombstone));
        tombstones.drain(..tombstones.len().saturating_sub(KEPT_TOMBSTONES));

        let epoch = Epoch(self.epoch.0 + 1);
        let id = self.next_node;
        let new_name = bootstrap_node.cluster_name.clone();
        let mut record = bootstrap_node.record(id, MemberStatus::Up);
        if self.shares_connections() {
            record.share = Share::first(self.connections, epoch);
        }
        let table = place(&[record.member()], None, epoch);
        Ok(Self {
            cluster,
            supersedes,
            epoch,
            next_node: NodeId(id.0 + 1),
            members: [(id, record)].into(),
            tombstones,
            quorum: Quorum {
                voters: [id].into(),
                ..Quorum::default()
            },
            table: Arc::new(table),
            groups,
            changes,
            // The new cluster may be in another environment.
            identity: IdentityState::default(),
            cluster_name: new_name,
            ..self.clone()
        })
    }
}

fn tombstone(record: &MemberRecord) -> Tombstone {
    Tombstone {
        id: record.id,
        name: record.name.clone(),
        incarnation: record.incarnation,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::commands::Command;
    use crate::topology::fixtures::{cluster, joiner, query_spec, set_groups, table_spec};

    const NEW: ClusterId = ClusterId(0xabc);

    fn old() -> State {
        let mut old = cluster(3);
        let groups = [
            ("scores", table_spec("scores", 60)),
            (
                "teams",
                query_spec("SELECT k, v FROM teams WHERE k = ANY($1)"),
            ),
        ];
        for command in [
            Command::SetGroups(set_groups(0, &groups, &[])),
            Command::SetGroups(set_groups(1, &[], &["teams"])),
        ] {
            old.apply(&command).unwrap();
        }
        old
    }

    fn recovery(n: u64) -> Recovery {
        Recovery {
            cluster: NEW,
            latched: None,
            founder: joiner(n),
        }
    }

    #[test]
    fn groups_are_kept_and_their_cached_entries_are_invalidated() {
        let old = old();
        let new = old.recover(recovery(2)).unwrap();
        assert_eq!(new.group_revisions(), old.group_revisions());
        assert_eq!(new.next_group, old.next_group);
        assert_eq!(new.cache_groups().len(), 1);
        for (before, after) in old.cache_groups().zip(new.cache_groups()) {
            assert_eq!(
                (before.id, &before.definition),
                (after.id, &after.definition)
            );
            assert_eq!(after.generation.0, before.generation.0 + 1);
        }
        assert_eq!(new.epoch().0, old.epoch().0 + 1);
    }

    #[test]
    fn the_bootstrap_node_is_the_only_member_and_has_a_new_id() {
        let old = old();
        let new = old.recover(recovery(2)).unwrap();
        let members: Vec<_> = new.members().collect();
        assert_eq!(members.len(), 1);
        assert_eq!((members[0].id, &*members[0].name), (NodeId(4), "node-2"));
        assert_eq!(members[0].status, MemberStatus::Up);
        assert_eq!(new.next_node(), NodeId(5));
        assert_eq!(new.quorum().voters, [NodeId(4)].into());
        assert!(!new.quorum().is_joint() && new.quorum().learners.is_empty());
        assert_eq!(
            new.table().owned_by(NodeId(4)),
            gcache_types::hash::PARTITIONS
        );
        assert!((1..4).all(|id| new.is_tombstone(NodeId(id))));
        assert_eq!(new.tombstones().len(), 3);
        // No tenure of the old cluster is valid in the new one.
        for (_, assignment) in new.table().iter() {
            assert_eq!(assignment.tenure.0, new.epoch().0);
            assert_eq!(assignment.inherits, None);
        }
    }

    #[test]
    fn a_paused_ring_stays_paused() {
        let mut old = old();
        assert!(!old.recover(recovery(2)).unwrap().is_paused());
        old.apply(&Command::SetPaused(true)).unwrap();
        let mut recovery = recovery(2);
        recovery.founder.version = old.version();
        assert!(old.recover(recovery).unwrap().is_paused());
    }

    #[test]
    fn a_recovered_state_can_be_used_like_any_other() {
        let mut new = old().recover(recovery(2)).unwrap();
        assert_eq!(State::decode(&new.encode()), Ok(new.clone()));
        new.view().unwrap();
        // The other nodes rejoin under their old names.
        for n in [1, 3] {
            new.apply(&Command::Join(joiner(n))).unwrap();
        }
        let second_recovery = new.recover(recovery(3)).unwrap();
        assert_eq!(second_recovery.supersedes().last(), Some(&NEW));
        assert_eq!(
            State::decode(&second_recovery.encode()),
            Ok(second_recovery)
        );
    }

    #[test]
    fn a_recovered_cluster_supersedes_all_earlier_ones_and_that_of_the_directory() {
        let old = old();
        let new = old.recover(recovery(1)).unwrap();
        let expected = [ClusterId(7), ClusterId(8), old.cluster()];
        assert_eq!(new.supersedes(), expected);
        let latched = |id| {
            let latched = Some(ClusterId(id));
            let recovery = Recovery {
                latched,
                ..recovery(1)
            };
            old.recover(recovery).unwrap().supersedes().to_vec()
        };
        assert_eq!(latched(old.cluster().0), expected);
        assert_eq!(latched(9).last(), Some(&ClusterId(9)));
        let mut many = old.clone();
        many.supersedes = (0..KEPT_SUPERSEDED as u128).map(ClusterId).collect();
        let many = many.recover(recovery(1)).unwrap();
        assert_eq!(many.supersedes().len(), KEPT_SUPERSEDED);
        assert_eq!(many.supersedes().last(), Some(&old.cluster()));
    }

    #[test]
    fn a_bootstrap_node_that_cannot_be_a_member_is_rejected() {
        let mut invalid = recovery(1);
        invalid.founder.weight = 0;
        assert_eq!(old().recover(invalid), Err(Refusal::BadWeight(0)));
        let mut outdated = recovery(1);
        outdated.founder.version = 0;
        assert!(matches!(
            old().recover(outdated),
            Err(Refusal::TooOld { .. })
        ));
    }
}
