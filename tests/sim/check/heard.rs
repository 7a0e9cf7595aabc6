//! A node without contact with a quorum neither keeps leading nor starts a term.
//!
//! Time is counted in each node's own ticks, because a paused node cannot meet a real-time limit.

use std::collections::{BTreeMap, BTreeSet};

use gcache_core::topology::model::quorum::Quorum;
use gcache_raft::driver::ELECTION_TICKS;
use gcache_raft::event::Event;
use gcache_types::ids::NodeId;

use crate::node::Node;
use crate::violation::{Checked, Promise, ensure};
use crate::wire::{Message, kind};

/// The ticks without a quorum after which a leader must have stepped down. It checks once per election timeout what it
/// received since the last check, and a leadership transfer may postpone one check.
const LEADS_FOR: u64 = 3 * ELECTION_TICKS as u64;

/// The ticks after which no node still waits for a pre-vote response.
const ASKS_FOR: u64 = 2 * ELECTION_TICKS as u64;

/// What each node has received.
#[derive(Default)]
pub(crate) struct Heard {
    nodes: BTreeMap<u64, Ears>,
    /// The nodes that a leader asked to campaign, with the term.
    asked: BTreeSet<(u64, u64)>,
}

/// What one start of a node has received.
#[derive(Default)]
struct Ears {
    start: u64,
    ticks: u64,
    /// By sender: the tick of its last message.
    last: BTreeMap<NodeId, u64>,
    /// The quorum at the last check.
    counted: Quorum,
    /// The term in which it leads, if any, and the tick at which its grace period began.
    leads: Option<(u64, u64)>,
    /// It may begin a term in this turn.
    may_begin: bool,
    /// The last term that it started.
    began: u64,
}

impl Ears {
    /// Whether it received messages from a quorum within the last `ticks`.
    fn hears(&self, own: NodeId, quorum: &Quorum, ticks: u64) -> bool {
        let lately = |id: NodeId| {
            let last = self.last.get(&id);
            id == own || last.is_some_and(|last| last + ticks >= self.ticks)
        };
        quorum.is_quorum(lately)
    }
}

impl Heard {
    /// Records the inbox of `node` before its turn.
    pub(crate) fn begins(&mut self, node: &Node) {
        let driver = node.driver.as_ref().expect("the node is running");
        let ears = self.nodes.entry(node.id).or_default();
        if ears.start != node.start {
            *ears = Ears {
                start: node.start,
                ..Ears::default()
            };
        }
        let is_tick = |event: &&Event| matches!(event, Event::Tick);
        ears.ticks += node.inbox.iter().filter(is_tick).count() as u64;
        for event in &node.inbox {
            match event {
                Event::Receive(envelope) => {
                    ears.last.insert(envelope.from, ears.ticks);
                }
                Event::Transfer(..) => {
                    let now = ears.ticks;
                    ears.leads = ears.leads.map(|(term, _)| (term, now));
                }
                _ => {}
            }
        }
        let (own, state) = (driver.ident().node, driver.state());
        ears.may_begin = ears.hears(own, state.quorum(), ASKS_FOR);
    }

    /// Checks a `message` that `node` sends in the current turn.
    pub(crate) fn leaves(&mut self, node: u64, message: &Message) -> Checked {
        if message.kind == kind::TIMEOUT_NOW {
            self.asked.insert((message.to, message.term));
        }
        let Some(ears) = self.nodes.get_mut(&node) else {
            return Ok(());
        };
        if message.kind != kind::REQUEST_VOTE || message.term <= ears.began {
            return Ok(());
        }
        ears.began = message.term;
        let is_asked = self.asked.contains(&(message.from, message.term - 1));
        ensure(
            is_asked || ears.may_begin,
            Promise::TermsNeedAQuorum,
            || {
                format!(
                    "node {node} starts term {} without contact with a quorum",
                    message.term
                )
            },
        )
    }

    /// Checks `node` after a turn that it survived.
    pub(crate) fn turned(&mut self, node: &Node) -> Checked {
        let (Some(driver), Some(ears)) = (&node.driver, self.nodes.get_mut(&node.id)) else {
            return Ok(());
        };
        let role = driver.role();
        if !role.is_leader {
            ears.leads = None;
            return Ok(());
        }
        if ears.leads.is_none_or(|(term, _)| term != role.term) {
            ears.leads = Some((role.term, ears.ticks));
        }
        let (state, now) = (driver.state(), ears.ticks);
        if ears.counted != *state.quorum() {
            ears.counted = state.quorum().clone();
            // A new quorum restarts the grace period.
            ears.leads = Some((role.term, now));
        }
        let since = ears.leads.map_or(now, |(_, since)| since);
        let is_early = now <= since + LEADS_FOR;
        let own = driver.ident().node;
        ensure(
            is_early || ears.hears(own, state.quorum(), LEADS_FOR),
            Promise::LeadersAreHeard,
            || {
                format!(
                    "node {} leads in term {} at its tick {now}, last contacts {:?}",
                    node.id, role.term, ears.last
                )
            },
        )
    }
}
