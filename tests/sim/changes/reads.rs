//! The cache and its clients.
//!
//! All nodes share one set of entries, which only a key's owner uses. That is what the ownership protocol guarantees:
//! entries can move with their partition, and an acknowledged invalidation holds for every later owner.

use std::collections::BTreeMap;
use std::mem;

use bytes::Bytes;
use gcache_core::changes::entry_plan::{EntryRead, Requirement, plan_entry};
use gcache_core::changes::{After, ReadPlan};
use gcache_sql::model::versions::{RESULT_HEADER_BYTES, Version};
use gcache_types::entry_key::EntryKind;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Generation, GroupId, Partition};

use super::bugs::Bug;
use super::database::ROWS;
use super::oracle::{Expectation, Value};
use super::statements::Step;
use super::world::{BALANCES, LOAD_ENDS, NODES, World};
use crate::queue::{MILLISECOND, Micros};

/// `changes.wait`.
const BARRIER_WAIT: Micros = 100 * MILLISECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) group: GroupId,
    pub(super) row: usize,
    /// The ID of an admitted statement or dependency, or 0.
    pub(super) id: u64,
}

impl Key {
    pub(super) fn partition(self) -> Partition {
        KeyHash::of(self.group, &self.bytes()).partition()
    }

    /// A key with an ID has the production prefix, by which the reader recognizes its dependency.
    pub(super) fn bytes(self) -> Bytes {
        let prefix = if self.id == 0 {
            String::new()
        } else {
            format!("v/{:016x}/\0", self.id)
        };
        [prefix.as_bytes(), &[self.row as u8]].concat().into()
    }

    pub(super) fn parse(group: GroupId, bytes: &[u8]) -> Self {
        let id = bytes
            .get(2..18)
            .and_then(|it| u64::from_str_radix(str::from_utf8(it).ok()?, 16).ok());
        Self {
            group,
            row: bytes[bytes.len() - 1].into(),
            id: id.unwrap_or(0),
        }
    }
}

/// What a key holds. Statement groups have versions and results instead of rows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Payload {
    Row(Value),
    Version(Version),
    Result {
        /// The rest of its key, which is not hashed.
        digest: u128,
        header: [u8; RESULT_HEADER_BYTES],
        value: Value,
    },
}

impl Payload {
    pub(super) fn digest(self) -> Option<u128> {
        match self {
            Self::Result { digest, .. } => Some(digest),
            Self::Row(_) | Self::Version(_) => None,
        }
    }
}

/// A read in progress.
#[derive(Clone, Copy)]
pub(super) struct Client {
    pub(super) key: Key,
    pub(super) after: Option<After>,
    pub(super) expected: Expectation,
    pub(super) is_behind: bool,
    /// Set if the key is a version or a result.
    pub(super) step: Option<Step>,
}

impl Client {
    pub(super) fn has_token(&self) -> bool {
        matches!(self.after, Some(After::Position(_)))
    }
}

struct Flight {
    generation: Generation,
    clients: Vec<Client>,
}

#[derive(Default)]
pub(super) struct Cache {
    entries: BTreeMap<Key, (Generation, Value)>,
    flights: BTreeMap<u64, Flight>,
    /// The flight that a read of the key joins, and whose result is stored.
    open: BTreeMap<Key, u64>,
    next_flight: u64,
}

impl Cache {
    pub(super) fn invalidate(&mut self, key: Key) {
        self.entries.remove(&key);
        self.open.remove(&key);
    }

    pub(super) fn close_flights(&mut self) {
        self.open.clear();
    }
}

impl World {
    /// Begins a read, and schedules the next one.
    pub(super) fn read(&mut self) {
        let now = self.now();
        if now < LOAD_ENDS {
            let delay = self.dice.within(1..6 * MILLISECOND);
            self.later(delay, Self::read);
        }
        let key = Key {
            group: self.dice.pick(&self.workload.groups).expect("a group"),
            row: self.dice.within(0..ROWS as u64) as usize,
            id: 0,
        };
        let (after, rows_until) = match self.dice.within(0..4) {
            0 => (Some(After::Now), Some(now)),
            1 => {
                let recent = self.oracle.tokens.len().saturating_sub(4);
                let token = self.dice.pick(&self.oracle.tokens[recent..]);
                let token = token.expect("there is a first token");
                (Some(After::Position(token.position)), Some(token.read_at))
            }
            _ => (None, None),
        };
        let is_strict = key.group == BALANCES;
        let expected = Expectation {
            began_at: now,
            rows_until: if is_strict { Some(now) } else { rows_until },
        };
        if self.statements.is_enabled {
            return self.read_statement(key, after, expected);
        }
        if !is_strict {
            self.read_near_cache(key, after, expected);
        }
        let node = if self.dice.chance(950) {
            self.head.owner(key.partition())
        } else {
            self.dice.within(0..NODES as u64) as usize
        };
        let client = Client {
            key,
            after,
            expected,
            is_behind: false,
            step: None,
        };
        self.on_node(node, 1, move |world| world.serve(node, client));
    }

    fn serve(&mut self, node: usize, mut client: Client) {
        let key = client.key;
        if client.has_token() {
            self.announce(node, key.group);
        }
        let is_owner = self.acts_as_owner(node, key);
        // Any other node marks its response, which exempts it from the bound.
        if !is_owner && client.expected.rows_until.is_none() {
            return;
        }
        let coverage = &self.nodes[node].coverage;
        if let Some(After::Position(token)) = &mut client.after
            && let Some(highest) = coverage.highest()
            && self.has(Bug::TokenWithoutTimeline)
        {
            token.timeline = highest.timeline;
        }
        let after = client.after;
        let requirement = after.map_or(Requirement::None, Requirement::After);
        match self
            .plan(node, client, requirement)
            .expect("a row is admitted")
        {
            ReadPlan::AwaitBarrier => self.await_barrier(node, client),
            plan if after.is_some() => self.follow_plan(node, client, plan, "token hit"),
            plan => self.follow_plan(node, client, plan, "plain hit"),
        }
    }

    /// The production decision. `None` refuses the read.
    pub(super) fn plan(
        &self,
        node: usize,
        client: Client,
        requirement: Requirement,
    ) -> Option<ReadPlan> {
        let key = client.key;
        let read = EntryRead {
            kind: client.step.map_or(EntryKind::Row, Step::kind),
            is_admitted: client
                .step
                .is_none_or(|step| self.is_admitted(node, key, step)),
            is_owner: self.acts_as_owner(node, key),
            requirement,
        };
        let scope = self.scope(node, key.group, key.partition());
        plan_entry(&self.nodes[node].coverage, &scope, read, self.clock(node))
    }

    pub(super) fn await_barrier(&mut self, node: usize, client: Client) {
        let request = self.nodes[node].coverage.next_request();
        self.nodes[node].waiting.push((request, client));
        self.request_barrier(node, false);
        self.on_node(node, BARRIER_WAIT, move |world| {
            let waiting = &mut world.nodes[node].waiting;
            if let Some(index) = waiting.iter().position(|(known, _)| *known == request) {
                waiting.remove(index);
                world.finish_wait(node, request, client);
            }
        });
    }

    pub(super) fn wake_reads(&mut self, node: usize) {
        for (request, client) in mem::take(&mut self.nodes[node].waiting) {
            let scope = self.scope(node, client.key.group, client.key.partition());
            if self.nodes[node].coverage.covers_request(&scope, request) {
                self.finish_wait(node, request, client);
            } else {
                self.nodes[node].waiting.push((request, client));
            }
        }
    }

    fn finish_wait(&mut self, node: usize, request: u64, client: Client) {
        if client.has_token() {
            self.announce(node, client.key.group);
        }
        let arrived_at = self.clock(node);
        let plan = self.plan(
            node,
            client,
            Requirement::Waited {
                arrived_at,
                request,
            },
        );
        match client.step {
            Some(step) => self.look_up(node, client, step, plan),
            None => self.follow_plan(
                node,
                client,
                plan.expect("a row is admitted"),
                "hit after barrier",
            ),
        }
    }

    pub(super) fn generation(&self, node: usize, group: GroupId) -> Generation {
        let group = self.nodes[node].applied.view.cache_group(group);
        group.expect("all groups exist").generation
    }

    fn follow_plan(&mut self, node: usize, mut client: Client, plan: ReadPlan, hit: &'static str) {
        let key = client.key;
        let serves_retained = match plan {
            ReadPlan::Current { serves_retained } => {
                serves_retained || self.has(Bug::RetainedForAfter)
            }
            ReadPlan::Behind => {
                self.count("behind");
                self.check_behind(key);
                client.is_behind = true;
                true
            }
            ReadPlan::Primary => {
                self.count("primary read");
                return self.load(node, key, vec![client], self.has(Bug::OlderFlight));
            }
            ReadPlan::AwaitBarrier => unreachable!("a read waits once"),
        };
        let following = self.nodes[node].applied.view.following(key.group);
        let retained_from = following.expect("it is followed").retained_from;
        let current = self.generation(node, key.group);
        match self.cache.entries.get(&key).copied() {
            Some((generation, value)) if generation == current => {
                self.oracle.check(value, client.expected, client.is_behind);
                if !client.is_behind {
                    self.count(hit);
                    self.fill_near_cache(node, key, Payload::Row(value));
                }
            }
            Some((generation, value))
                if serves_retained && (retained_from..current).contains(&generation) =>
            {
                self.count("retained hit");
                let is_behind = !self.has(Bug::RetainedUnmarked);
                self.oracle.check(value, client.expected, is_behind);
                if self.dice.chance(50) {
                    self.load(node, key, Vec::new(), true);
                }
            }
            _ => self.load(node, key, vec![client], true),
        }
    }

    /// Queries the primary. A shared load joins the key's open flight, or opens one.
    fn load(&mut self, node: usize, key: Key, clients: Vec<Client>, is_shared: bool) {
        let generation = self.generation(node, key.group);
        let is_shared = is_shared && self.acts_as_owner(node, key);
        let cache = &mut self.cache;
        let open = cache
            .open
            .get(&key)
            .and_then(|id| cache.flights.get_mut(id));
        if let Some(flight) = open.filter(|it| is_shared && it.generation == generation) {
            return flight.clients.extend(clients);
        }
        cache.next_flight += 1;
        let id = cache.next_flight;
        let flight = Flight {
            generation,
            clients,
        };
        cache.flights.insert(id, flight);
        if is_shared {
            cache.open.insert(key, id);
        }
        let source = self.nodes[node].applied.source(key.group);
        let delay = self.latency();
        self.later(delay, move |world| {
            let value = (world.is_database_up()).then(|| world.oracle.current(source, key.row));
            let delay = world.latency();
            world.later(delay, move |world| world.finish_load(key, id, value));
        });
    }

    fn finish_load(&mut self, key: Key, id: u64, value: Option<Value>) {
        let flight = self.cache.flights.remove(&id).expect("a flight ends once");
        if self.cache.open.get(&key) == Some(&id) {
            self.cache.open.remove(&key);
            let entry = value.map(|value| (key, (flight.generation, value)));
            self.cache.entries.extend(entry);
        }
        for (client, value) in flight.clients.into_iter().zip(value.into_iter().cycle()) {
            self.oracle.check(value, client.expected, client.is_behind);
        }
    }
}
