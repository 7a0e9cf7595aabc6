//! Mixed-version clusters: members on the older version, upgrades and a rollback.

use gcache_core::topology::commands::{COMMAND_VERSION, Command, Finalize, Joiner, Resume};
use gcache_core::topology::state::State;
use gcache_types::ids::{Incarnation, NodeId};

use crate::check::disk::snapshot_state;
use crate::cluster;
use crate::faults::Fault;
use crate::queue::MILLISECOND;
use crate::violation::Checked;
use crate::world::{Happening, World};

/// The previous version.
const OLDER: u32 = COMMAND_VERSION - 1;

/// The probabilities, per mille, that a client proposes a command that only the newer version supports: during an
/// upgrade, while a possibly older node joins, and in a run with a rollback.
const NEWER: u32 = 10;
const NEWER_THAN_A_JOINER: u32 = 800;
const NEWER_BEFORE_A_ROLLBACK: u32 = 300;

/// The probability, per mille, that a member starts on the older version.
const OLD: u64 = 500;

impl super::Wild {
    /// The initial cluster version, before any upgrade is finalized.
    pub(crate) fn version_in_use(&self) -> u32 {
        if self.has(Fault::OldVersion) || self.has(Fault::Rollback) {
            OLDER
        } else {
            COMMAND_VERSION
        }
    }

    /// The version that the node of this number runs at first.
    pub(crate) fn version(&self, number: u64) -> u32 {
        let dice = xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_le_bytes(), self.seed);
        if self.has(Fault::OldVersion) && dice % 1_000 < OLD {
            OLDER
        } else {
            COMMAND_VERSION
        }
    }
}

impl World {
    /// The version that the node of this number runs at first.
    pub(crate) fn version(&self, number: u64) -> u32 {
        let wild = self.wild.as_ref();
        wild.map_or(COMMAND_VERSION, |wild| wild.version(number))
    }

    /// The join request of the node with this number.
    pub(crate) fn joiner(&mut self, number: u64) -> Joiner {
        let is_flawed = self.wild.as_ref().is_some_and(|wild| wild.is_flawed);
        let version = if is_flawed {
            COMMAND_VERSION
        } else {
            self.version(number)
        };
        if version < COMMAND_VERSION {
            self.seen.add(Fault::OldVersion);
        }
        Joiner {
            version,
            ..cluster::joiner(number)
        }
    }

    /// Occasionally returns a command that the older version does not support.
    pub(crate) fn newer_command(&mut self, state: &State) -> Option<Command> {
        if state.version() == COMMAND_VERSION {
            return None;
        }
        let chance = match self.churn.is_joining() {
            _ if self.is_wild(Fault::Rollback) => NEWER_BEFORE_A_ROLLBACK,
            _ if !self.is_wild(Fault::OldVersion) => return None,
            true => NEWER_THAN_A_JOINER,
            false => NEWER,
        };
        self.dice.chance(chance).then(|| {
            Command::Finalize(Finalize {
                version: COMMAND_VERSION,
                cluster_name: "gcache".into(),
            })
        })
    }

    /// Restarts a node on the newer version, or makes an upgraded node announce its version.
    pub(super) fn upgrade(&mut self) -> Checked {
        let state = self.checks.log.state();
        if state.known_version() < COMMAND_VERSION {
            self.seen.add(Fault::OldVersion);
        }
        let unsaid = state.members().filter(|member| {
            let node = self.nodes.get(&member.id.0);
            node.is_some_and(|node| node.is_up() && node.version > member.version)
        });
        let unsaid: Vec<NodeId> = unsaid.map(|member| member.id).collect();
        if let Some(id) = self.dice.pick(&unsaid) {
            return self.resume(id);
        }
        let old = self.up(|node| node.version < COMMAND_VERSION);
        if let Some(id) = self.dice.pick(&old) {
            self.terminate(id);
            if let Some(node) = self.nodes.get_mut(&id) {
                node.version = COMMAND_VERSION;
            }
        }
        Ok(())
    }

    /// Makes a member announce the version that it now runs.
    fn resume(&mut self, id: NodeId) -> Checked {
        let leaders = self.up(|node| node.role.is_leader);
        let state = self.checks.log.state();
        let (Some(leader), Some(record)) = (self.dice.pick(&leaders), state.member(id)) else {
            return Ok(());
        };
        let node = &self.nodes[&id.0];
        let node = Joiner {
            name: record.name.clone(),
            host: record.host.clone(),
            version: node.version,
            incarnation: Incarnation(node.incarnation),
            ..cluster::joiner(record.nonce)
        };
        let resume = Command::Resume(Resume { id, node }).for_version(state.version());
        self.propose(leader, resume.encode()).map(|_| ())
    }

    /// Restarts a member on the older version after it has applied a command of the newer one.
    pub(super) fn roll_back(&mut self) {
        let is_newer = |state: &State| state.version() == COMMAND_VERSION;
        let knows = self.up(|node| {
            let newer = node.state.as_deref().is_some_and(is_newer);
            newer && node.version == COMMAND_VERSION
        });
        let is_flawed = self.wild.as_ref().is_some_and(|wild| wild.is_flawed);
        let Some(id) = self.dice.pick(&knows) else {
            return;
        };
        let snapshot = self.nodes[&id].disk.synced(snapshot_state);
        // Such a log is rejected at startup, which is a separate fault.
        if is_flawed && snapshot.as_ref().is_none_or(is_newer) {
            return;
        }
        self.terminate(id);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.version = OLDER;
            self.seen.add(Fault::Rollback);
        }
    }

    /// Whether a node was rolled back.
    pub(super) fn is_rolled_back(&self, id: u64) -> bool {
        let node = self.nodes.get(&id);
        self.is_wild(Fault::Rollback) && node.is_some_and(|node| node.version < COMMAND_VERSION)
    }

    /// Restarts a rolled-back node on the newer version.
    pub(super) fn roll_forward(&mut self, id: u64) {
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        node.disk.close();
        node.stop();
        node.version = COMMAND_VERSION;
        self.checks.requests.ended(id);
        self.queue.push(500 * MILLISECOND, Happening::Restart(id));
    }
}
