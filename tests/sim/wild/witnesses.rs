//! Detects that a node starts on an old copy of its log, from what reachable peers remember. Uses the production rule,
//! with the data that production requests from the seeds.

use gcache_core::membership::rollback::{Witness, stale};
use gcache_types::ids::{Incarnation, NodeId};

use crate::faults::Fault;
use crate::node::CLUSTER;
use crate::violation::{Checked, Promise, Violation};
use crate::world::World;

impl World {
    /// Checks whether a started node's log is an old copy, and quarantines it if so. A current log must never be
    /// rejected.
    pub(super) fn ask_witnesses(&mut self, id: u64) -> Checked {
        let Some(why) = self.fate_of_log(id) else {
            return Ok(());
        };
        let is_stale = self.nodes.get(&id).is_some_and(|node| node.is_stale);
        // With two processes on one disk, one overwrites what the other has acknowledged.
        if is_stale || self.is_wild(Fault::LostLock) {
            self.set_aside(id);
            return Ok(());
        }
        let told = format!("node {id} quarantines an intact log: {why}");
        Err(Violation::new(Promise::DriversLive, told))
    }

    /// The evidence from reachable peers that a node's log is stale.
    fn fate_of_log(&self, id: u64) -> Option<String> {
        // Here the state counts one start for a node that has joined, before its disk does.
        let node = self.nodes.get(&id).filter(|node| node.incarnation > 1)?;
        let own = node.driver.as_ref()?.own_log().ok()?;
        let now = self.queue.now();
        let others = self.nodes.values().filter(|other| {
            other.id != id
                && other.is_up()
                && now >= other.paused_until.max(other.frozen_until)
                && !self.network.is_cut(id, other.id)
                && !self.network.is_cut(other.id, id)
        });
        let witnesses = others.clone().filter_map(|other| {
            let driver = other.driver.as_ref()?;
            let mut promised = driver.heard_promises().into_iter();
            let promised = promised.find(|(node, _)| *node == own.node);
            Some(Witness {
                cluster: CLUSTER,
                node: NodeId(other.id),
                incarnation: Incarnation(other.incarnation),
                term: driver.term(),
                commit: driver.commit(),
                promised: promised.map(|(_, promised)| promised).unwrap_or_default(),
            })
        });
        let witnesses: Vec<_> = witnesses.collect();
        let states = others.filter_map(|other| other.state.as_deref());
        stale(&own, &witnesses, states).map(|fate| fate.to_string())
    }
}
