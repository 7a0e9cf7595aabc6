//! A seeded simulation of members that restart at new addresses, including each other's, while the voters need not be
//! seeds. Seeds are found by name. Raft is reduced to its links: a voter that is linked to a majority leads.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::{Contact, Contacts, Reporter};
use crate::topology::commands::{Command, Joiner, Resume, SetStatus};
use crate::topology::fixtures::{cluster, joiner};
use crate::topology::model::member::MemberStatus;
use crate::topology::state::State;
use gcache_types::ids::{Incarnation, Millis, NodeId};

const SEEDS: usize = 3;
const FAULT_ROUNDS: u64 = 30;

/// The rounds, of about a second, within which the cluster must recover.
const HEALING_ROUNDS: u64 = 15;

struct Node {
    contact: Contact,
    is_running: bool,
    /// Durable.
    state: State,
    contacts: Contacts,
    /// The addresses that the transport has learned outside the state.
    learned: BTreeMap<NodeId, (Incarnation, String)>,
}

impl Node {
    fn learn(&mut self, contact: &Contact) {
        let address = (contact.incarnation, contact.host.clone());
        let known = self
            .learned
            .entry(contact.node)
            .or_insert_with(|| address.clone());
        if known.0 < address.0 {
            *known = address;
        }
    }

    fn reaches(&self, peer: &Self) -> bool {
        let id = peer.contact.node;
        let committed = self
            .state
            .member(id)
            .map(|it| (it.incarnation, it.host.to_string()));
        let newest = committed.max(self.learned.get(&id).cloned());
        self.is_running
            && peer.is_running
            && newest.is_some_and(|(_, host)| host == peer.contact.host)
    }
}

struct World {
    nodes: Vec<Node>,
    voters: Vec<usize>,
    random: Rng,
    /// The injected bug: seeds tell only their own address.
    relays: bool,
}

fn contacts_in(state: &State) -> Vec<Contact> {
    let members = state.members().map(|member| Contact {
        cluster: state.cluster(),
        node: member.id,
        incarnation: member.incarnation,
        name: member.name.to_string(),
        host: member.host.to_string(),
        grpc_port: member.grpc_port,
        raft_port: member.raft_port,
    });
    members.collect()
}

impl World {
    fn new(seed: u64, relays: bool, clusters: &[State]) -> Self {
        let mut random = Rng::with_seed(seed);
        let mut state = clusters[random.usize(..clusters.len())].clone();
        let mut voters: Vec<usize> = (0..state.members().len()).collect();
        random.shuffle(&mut voters);
        voters.truncate(3);
        let mut quorum = state.quorum().clone();
        quorum.voters = voters
            .iter()
            .map(|index| NodeId(*index as u64 + 1))
            .collect();
        state.set_quorum(quorum);
        let nodes = contacts_in(&state).into_iter().map(|contact| Node {
            contact,
            is_running: true,
            state: state.clone(),
            contacts: Contacts::default(),
            learned: BTreeMap::new(),
        });
        Self {
            nodes: nodes.collect(),
            voters,
            random,
            relays,
        }
    }

    fn restart(&mut self, index: usize) {
        self.nodes[index].is_running = false;
        let host = loop {
            let host = format!("127.0.1.{}", self.random.usize(1..=2 * self.nodes.len()));
            if !self
                .nodes
                .iter()
                .any(|it| it.is_running && it.contact.host == host)
            {
                break host;
            }
        };
        let node = &mut self.nodes[index];
        (node.contact.host, node.contact.incarnation) =
            (host, Incarnation(node.contact.incarnation.0 + 1));
        (node.is_running, node.contacts, node.learned) =
            (true, Contacts::default(), BTreeMap::new());
    }

    /// Either side may open the link, and announces its own address on it.
    fn is_linked(&self, left: usize, right: usize) -> bool {
        let (left, right) = (&self.nodes[left], &self.nodes[right]);
        left.is_running && left.contact == right.contact
            || left.reaches(right)
            || right.reaches(left)
    }

    fn leader(&self) -> Option<usize> {
        let has_majority = |leader: &usize| {
            self.voters
                .iter()
                .filter(|it| self.is_linked(*leader, **it))
                .count()
                >= 2
        };
        let newest = self
            .voters
            .iter()
            .map(|it| self.nodes[*it].state.epoch())
            .max();
        let candidates = self.voters.iter().copied().filter(has_majority);
        candidates.max_by_key(|it| Some(self.nodes[*it].state.epoch()) == newest)
    }

    /// The leader commits the incarnations and statuses that it sees, and replicates its state over its links.
    fn lead(&mut self, leader: usize) {
        let states = self.voters.iter().map(|it| &self.nodes[*it].state);
        let mut state = states.max_by_key(|it| it.epoch()).unwrap().clone();
        let linked: Vec<bool> = (0..self.nodes.len())
            .map(|it| self.is_linked(leader, it))
            .collect();
        for (node, &is_linked) in self.nodes.iter().zip(&linked) {
            let Contact {
                node: id,
                incarnation,
                host,
                ..
            } = node.contact.clone();
            if is_linked && state.member(id).unwrap().incarnation < incarnation {
                let node = Joiner {
                    host: host.into(),
                    incarnation,
                    nonce: self.random.u64(..),
                    ..joiner(id.0)
                };
                state.apply(&Command::Resume(Resume { id, node })).unwrap();
            }
            let member = state.member(id).unwrap();
            let status = if is_linked {
                MemberStatus::Up
            } else {
                MemberStatus::Down
            };
            if member.status != status {
                let incarnation = member.incarnation;
                state
                    .apply(&Command::SetStatus(SetStatus {
                        id,
                        status,
                        incarnation,
                    }))
                    .unwrap();
            }
        }
        for (node, _) in self
            .nodes
            .iter_mut()
            .zip(linked)
            .filter(|(_, is_linked)| *is_linked)
        {
            node.state = state.clone();
        }
    }

    fn report(&mut self, index: usize, now: Millis) {
        let own = self.nodes[index].contact.clone();
        for seed in 0..SEEDS {
            let seed = &mut self.nodes[seed];
            if !seed.is_running || seed.contact == own || self.random.u8(..10) == 0 {
                continue;
            }
            seed.contacts.record(own.clone(), Some(now));
            let mut response = vec![seed.contact.clone()];
            if self.relays {
                response.extend(contacts_in(&seed.state));
                response.extend(seed.contacts.newer_than(own.cluster, Some(&seed.state)));
            }
            for contact in response {
                self.nodes[index].contacts.record(contact, None);
            }
        }
        let node = &mut self.nodes[index];
        for contact in node.contacts.newer_than(own.cluster, Some(&node.state)) {
            node.learn(&contact);
        }
    }

    /// Returns whether every running member is linked to a leader.
    fn step(&mut self, round: u64) -> bool {
        let leader = self.leader();
        leader.inspect(|leader| self.lead(*leader));
        let mut is_healed = true;
        for index in 0..self.nodes.len() {
            let reporter = Reporter {
                node: self.nodes[index].contact.node,
                has_leader: leader.is_some_and(|leader| self.is_linked(leader, index)),
                is_seed: index < SEEDS,
                seeds: SEEDS,
            };
            let node = &self.nodes[index];
            is_healed &= reporter.has_leader || !node.is_running;
            if node.is_running && reporter.is_due(&node.state, round) {
                self.report(index, Millis(round * 1000));
            }
        }
        is_healed
    }

    /// Injects faults, and then runs all members but one. Returns whether the cluster recovers.
    fn recovers(mut self) -> bool {
        let count = self.nodes.len();
        for round in 0..FAULT_ROUNDS {
            let index = self.random.usize(..count);
            match self.random.u8(..8) {
                0 | 1 => self.nodes[index].is_running = false,
                2..=4 => self.restart(index),
                5 => (0..count).for_each(|index| self.restart(index)),
                _ => {}
            }
            self.step(round);
        }
        let restarts_all = self.random.bool();
        for index in 0..count {
            if restarts_all || !self.nodes[index].is_running {
                self.restart(index);
            }
        }
        let pending = self.random.usize(..count);
        self.nodes[pending].is_running = false;
        (FAULT_ROUNDS..FAULT_ROUNDS + HEALING_ROUNDS).any(|round| self.step(round))
    }
}

fn stuck_seeds(relays: bool) -> impl Iterator<Item = u64> {
    let clusters = [3, 5, 6, 8].map(cluster);
    (0..150).filter(move |seed| !World::new(*seed, relays, &clusters).recovers())
}

#[test]
fn a_majority_of_running_voters_finds_each_other_after_any_address_changes() {
    assert_eq!(stuck_seeds(true).next(), None);
}

#[test]
fn the_simulation_detects_seeds_that_do_not_relay_addresses() {
    assert!(stuck_seeds(false).next().is_some());
}
