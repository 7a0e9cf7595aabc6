//! Invalid messages are rejected: those from another cluster, a removed member or an earlier incarnation, those
//! addressed to another node, and malformed ones.

use std::collections::{BTreeMap, BTreeSet};

use gcache_raft::envelope::{Envelope, Sender};
use gcache_raft::event::{Effect, Event};
use gcache_types::ids::Incarnation;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::node::{CLUSTER, Node, Timed};
use crate::violation::{Checked, Promise, ensure};

/// The senders seen so far, and the messages that must be rejected.
#[derive(Default)]
pub(crate) struct Strangers {
    /// By node: its start, and the newest incarnation of each sender that this start has seen.
    heard: BTreeMap<u64, (u64, BTreeMap<u64, Incarnation>)>,
    /// The hashes of messages that were corrupted in transit.
    damaged: BTreeSet<u64>,
    /// The messages that the node must reject in the current turn.
    due: Vec<Sender>,
    /// The member messages that it may accept, as (sender, incarnation).
    new: Vec<(u64, Incarnation)>,
}

impl Strangers {
    /// Records that this message is corrupt.
    pub(crate) fn damaged(&mut self, envelope: &Envelope) {
        self.damaged.insert(print(envelope));
    }

    /// Classifies the inbox of `node` before its turn.
    pub(crate) fn begins(&mut self, node: &Node) {
        self.due.clear();
        self.new.clear();
        let heard = self.heard.entry(node.id).or_default();
        if heard.0 != node.start {
            *heard = (node.start, BTreeMap::new());
        }
        let state = node.driver.as_ref().map(|driver| driver.state());
        let is_member = |id| state.is_some_and(|state| state.member(id).is_some());
        for event in &node.inbox {
            let Event::Receive(envelope) = event else {
                continue;
            };
            let newest = self.heard[&node.id].1.get(&envelope.from.0).copied();
            if self.is_strange(node, envelope, newest) {
                self.due.push(Sender::from(envelope));
            } else if is_member(envelope.from) {
                self.new.push((envelope.from.0, envelope.incarnation));
            }
        }
    }

    fn is_strange(&self, node: &Node, envelope: &Envelope, newest: Option<Incarnation>) -> bool {
        let driver = node.driver.as_ref().expect("the node is running");
        let (state, from) = (driver.state(), envelope.from);
        let known = state.member(from).map(|member| member.incarnation);
        envelope.cluster != CLUSTER
            || envelope.to != driver.ident().node
            || state.is_tombstone(from)
            || newest.max(known) > Some(envelope.incarnation)
            || !self.damaged.is_empty() && self.damaged.contains(&print(envelope))
    }

    /// Checks `node` after a turn that it survived.
    pub(crate) fn turned(&mut self, node: &Node, effects: &[Timed]) -> Checked {
        for (from, incarnation) in self.new.drain(..) {
            let heard = self.heard.entry(node.id).or_default();
            let newest = heard.1.entry(from).or_default();
            *newest = incarnation.max(*newest);
        }
        let refused = effects.iter().filter_map(|(_, effect)| match effect {
            Effect::Refused(sender, _) => Some(sender),
            _ => None,
        });
        for sender in refused {
            if let Some(at) = self.due.iter().position(|due| due == sender) {
                self.due.swap_remove(at);
            }
        }
        ensure(self.due.is_empty(), Promise::StrangersAreRefused, || {
            format!("node {} does not reject {:?}", node.id, self.due)
        })
    }
}

/// The hash of a message and its endpoints: the same bytes may be valid between two other nodes.
fn print(envelope: &Envelope) -> u64 {
    let ends = envelope.from.0 << 32 | envelope.to.0;
    xxh3_64_with_seed(&envelope.message, ends)
}
