//! The checkers. Each monitors one invariant over a whole run.
//!
//! They see a driver's writes, messages and responses, and none of its internals except its committed entries.

pub(crate) mod disk;
pub(crate) mod heard;
pub(crate) mod leaders;
pub(crate) mod leases;
pub(crate) mod log;
pub(crate) mod members;
pub(crate) mod quorum;
pub(crate) mod requests;
pub(crate) mod sends;
pub(crate) mod strangers;

use bytes::Bytes;
use gcache_core::topology::state::State;
use prost::Message as _;

use self::disk::Disks;
use self::heard::Heard;
use self::leaders::Leaders;
use self::leases::Leases;
use self::log::Committed;
use self::requests::Requests;
use self::sends::Sends;
use self::strangers::Strangers;
use crate::node::{Node, Timed};
use crate::violation::{Checked, Promise, ensure};
use crate::wire::Entry;

/// All checkers.
pub(crate) struct Checks {
    pub(crate) leaders: Leaders,
    pub(crate) log: Committed,
    pub(crate) disks: Disks,
    pub(crate) sends: Sends,
    pub(crate) requests: Requests,
    pub(crate) leases: Leases,
    pub(crate) heard: Heard,
    pub(crate) strangers: Strangers,
}

impl Checks {
    /// Checkers that have seen only the cluster's bootstrap state.
    pub(crate) fn new(founding: State) -> Self {
        Self {
            leaders: Leaders::default(),
            log: Committed::new(founding),
            disks: Disks::default(),
            sends: Sends::default(),
            requests: Requests::default(),
            leases: Leases::default(),
            heard: Heard::default(),
            strangers: Strangers::default(),
        }
    }

    /// Records the inbox of `node` before its turn.
    pub(crate) fn begins(&mut self, node: &Node) {
        self.heard.begins(node);
        self.strangers.begins(node);
    }

    /// Checks `node` and its effects after a turn that it survived.
    pub(crate) fn goes_on(&mut self, node: &Node, effects: &[Timed]) -> Checked {
        self.heard.turned(node)?;
        self.strangers.turned(node, effects)
    }

    /// Checks the committed entries, state and disk of `node` after a turn. `is_held` returns whether a node has synced
    /// the entry with an index and a term.
    pub(crate) fn turned(
        &mut self,
        node: &mut Node,
        is_held: impl Fn(u64, u64, u64) -> bool,
    ) -> Checked {
        self.disks.check(node)?;
        let Some(driver) = &node.driver else {
            return Ok(());
        };
        if driver.commit() >= node.checked.max(1) {
            let entries = self.entries(node);
            self.log
                .committed(node.id, &entries, &self.leaders, is_held)?;
            node.checked = driver.commit() + 1;
        }
        if driver.applied() != node.compared {
            node.compared = driver.applied();
            if !node.is_diverged {
                self.log.applied(node.id, node.compared, driver.state())?;
            }
        }
        self.sends.verify(&self.log)?;
        let is_ahead = driver.applied() <= driver.commit();
        ensure(is_ahead, Promise::SameState, || {
            format!(
                "node {} applied {} of {}",
                node.id,
                driver.applied(),
                driver.commit()
            )
        })
    }

    /// The committed entries of `node` that were not compared yet. Entries that it compacted in the same turn as it
    /// committed them are read from its disk.
    fn entries(&self, node: &Node) -> Vec<(u64, u64, Bytes)> {
        let driver = node
            .driver
            .as_ref()
            .expect("only a running node is checked");
        let kept = driver.entries(node.checked);
        let first = kept.first().map_or(0, |(index, ..)| *index);
        let dropped = (self.log.last() + 1..first).filter_map(|index| {
            let row = node.disk.deleted(&index.to_be_bytes())?;
            let bytes = disk::payload(&row).to_vec();
            let entry = Entry::decode(&bytes[..]).ok()?;
            Some((index, entry.term, bytes.into()))
        });
        dropped.chain(kept.iter().cloned()).collect()
    }
}
