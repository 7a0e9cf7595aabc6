//! The versions and results on the nodes.
//!
//! Owners share one set of entries, as in `reads`. A copy can be missing or older than its entry, but an acknowledged
//! invalidation removes both. What a standby loads for itself is never invalidated. A result replaces the one with
//! another digest, even if that is newer.

use std::collections::BTreeMap;

use gcache_core::changes::ReadPlan;
use gcache_core::changes::entry_plan::Requirement;
use gcache_sql::model::versions::{Version, result_header};
use gcache_types::entry_key::EntryKind;
use gcache_types::ids::Generation;

use super::derivation;
use super::frontend::{Mark, Response, Step, Target};
use crate::changes::bugs::Bug;
use crate::changes::oracle::MAX_STALENESS;
use crate::changes::reads::{Client, Key, Payload};
use crate::changes::world::{SHARDS, World};
use crate::queue::{Micros, SECOND};

/// How long a standby keeps what it has loaded.
const STANDBY_TTL: Micros = 2 * SECOND;

#[derive(Clone, Copy)]
struct Entry {
    generation: Generation,
    loaded_at: Micros,
    payload: Payload,
}

/// A lookup on a node.
#[derive(Clone, Copy)]
struct Lookup {
    node: usize,
    key: Key,
    step: Step,
    is_owner: bool,
    generation: Generation,
    mark: Mark,
}

/// The key, digest, node and generation of a load, and whether the node is the owner.
type FlightKey = (Key, Option<u128>, usize, Generation, bool);

#[derive(Default)]
pub(in crate::changes) struct Entries {
    owned: BTreeMap<Key, Entry>,
    copies: BTreeMap<Key, Entry>,
    /// By node.
    standby: BTreeMap<(usize, Key), Entry>,
    /// The running queries for results, with their waiters.
    flights: BTreeMap<FlightKey, Vec<Lookup>>,
}

impl Step {
    pub(in crate::changes) fn kind(self) -> EntryKind {
        match self.target {
            Target::Version(_) => EntryKind::Version,
            Target::Result { .. } => EntryKind::Result,
        }
    }
}

impl Entries {
    pub(in crate::changes) fn invalidate(&mut self, key: Key) {
        self.owned.remove(&key);
        self.copies.remove(&key);
    }
}

impl World {
    /// Leaves the new owner of a shard with the copies instead of the entries.
    pub(in crate::changes) fn promote_copies(&mut self, shard: usize) {
        let is_moved = |key: &Key| usize::from(key.partition().0) % SHARDS == shard;
        let Entries { owned, copies, .. } = &mut self.statements.entries;
        owned.retain(|key, _| !is_moved(key));
        let others = owned.len();
        owned.extend(copies.iter().filter(|(key, _)| is_moved(key)));
        if owned.len() > others {
            self.count("promoted copy");
        }
    }

    pub(super) fn serve_step(&mut self, node: usize, client: Client, step: Step) {
        let Client { key, after, .. } = client;
        if client.has_token() {
            self.announce(node, key.group);
        }
        let requirement = after.map_or(Requirement::None, Requirement::After);
        let mut plan = self.plan(node, client, requirement);
        if plan == Some(ReadPlan::Behind) {
            self.check_behind(key);
        }
        if let Target::Result { has_behind_version } = step.target {
            if has_behind_version {
                plan = self.plan(node, client, Requirement::Behind);
            }
            if let Some(ReadPlan::Current { serves_retained }) = &mut plan {
                *serves_retained |= self.has(Bug::RetainedResultForAfter);
            }
        }
        match plan {
            Some(ReadPlan::AwaitBarrier) => self.await_barrier(node, client),
            plan => self.look_up(node, client, step, plan),
        }
    }

    pub(in crate::changes) fn is_admitted(&self, node: usize, key: Key, step: Step) -> bool {
        let applied = &self.nodes[node].applied;
        match key.id {
            0 => {
                derivation(applied, key.group) == Some(step.derivation)
                    || self.has(Bug::OtherDerivation)
            }
            id => applied.published.admissions.contains(id) || self.has(Bug::WithdrawnKey),
        }
    }

    pub(in crate::changes) fn look_up(
        &mut self,
        node: usize,
        client: Client,
        step: Step,
        plan: Option<ReadPlan>,
    ) {
        let key = client.key;
        let Some(plan) = plan else {
            self.count("other derivation");
            return self.respond(step, None);
        };
        let is_owner = self.acts_as_owner(node, key);
        let (serves_retained, mark) = match plan {
            ReadPlan::Current { serves_retained } if is_owner => (serves_retained, Mark::None),
            ReadPlan::Current { serves_retained } => (serves_retained, Mark::Standby),
            ReadPlan::Behind => (true, Mark::Behind),
            ReadPlan::Primary => return self.respond(step, None),
            ReadPlan::AwaitBarrier => unreachable!("a lookup waits once"),
        };
        let lookup = Lookup {
            node,
            key,
            step,
            is_owner,
            generation: self.generation(node, key.group),
            mark,
        };
        if self.statements.quiet_from.is_none()
            && self.dice.chance(3)
            && self.statements.entries.owned.remove(&key).is_some()
        {
            self.count("eviction");
        }
        let entry = self.find_entry(lookup, serves_retained);
        if matches!(step.target, Target::Result { .. }) && client.expected.rows_until.is_none() {
            self.check_reachable(step.request, step.derivation, entry.is_some());
        }
        match (entry, step.target) {
            (Some(entry), _) => self.serve_entry(lookup, entry),
            (None, Target::Result { .. }) => self.load_result(lookup, Some(lookup)),
            (None, Target::Version(_)) => {
                let retained = self.find_entry(lookup, true).filter(|_| is_owner);
                let payload = Payload::Version(match retained.map(|it| it.payload) {
                    Some(Payload::Version(version)) if !self.has(Bug::RenewalForToken) => {
                        self.count("version carried for a token");
                        version.carried_to(lookup.generation)
                    }
                    _ => self.new_version(lookup.generation),
                });
                self.store(lookup, payload);
                self.serve_loaded(lookup, payload);
            }
        }
    }

    fn find_entry(&self, lookup: Lookup, serves_retained: bool) -> Option<Entry> {
        let (Lookup { node, key, .. }, entries) = (lookup, &self.statements.entries);
        let entry = if lookup.is_owner {
            entries.owned.get(&key)
        } else {
            let own = entries.standby.get(&(node, key));
            let own = own.filter(|it| self.now() < it.loaded_at + STANDBY_TTL);
            own.or(entries.copies.get(&key))
        };
        let oldest = if serves_retained {
            self.nodes[node]
                .applied
                .view
                .following(key.group)?
                .retained_from
        } else {
            lookup.generation
        };
        entry
            .copied()
            .filter(|it| it.payload.digest() == lookup.step.digest)
            .filter(|it| (oldest..=lookup.generation).contains(&it.generation))
    }

    fn serve_entry(&mut self, lookup: Lookup, entry: Entry) {
        let is_retained = entry.generation < lookup.generation;
        let response = Response {
            payload: entry.payload,
            mark: if is_retained {
                Mark::Behind
            } else {
                lookup.mark
            },
            is_hit: true,
        };
        match response.mark {
            Mark::None => self.fill_near_cache(lookup.node, lookup.key, entry.payload),
            Mark::Behind if lookup.is_owner => self.revalidate(lookup, entry, is_retained),
            Mark::Behind | Mark::Standby => {}
        }
        self.respond(lookup.step, Some(response));
    }

    fn serve_loaded(&mut self, lookup: Lookup, payload: Payload) {
        let response = Response {
            payload,
            mark: lookup.mark,
            is_hit: false,
        };
        self.respond(lookup.step, Some(response));
    }

    /// Reloads a result that is served as `behind`. A version keeps its bits.
    fn revalidate(&mut self, lookup: Lookup, entry: Entry, is_retained: bool) {
        if !is_retained && self.now() <= entry.loaded_at + MAX_STALENESS {
            return;
        }
        let Payload::Version(version) = entry.payload else {
            let Lookup { node, key, .. } = lookup;
            let scope = self.scope(node, key.group, key.partition());
            if is_retained {
                self.count("retained result");
            } else if (self.nodes[node].coverage).is_group_current(&scope, self.clock(node)) {
                self.count("refresh for a version");
            }
            // The refresh budget refuses the others.
            if self.dice.chance(100) {
                self.load_result(lookup, None);
            }
            return;
        };
        let successor = match (self.bug, is_retained) {
            (Some(Bug::RenewalWhileBehind), false) | (Some(Bug::RenewalAfterGap), true) => {
                self.new_version(lookup.generation)
            }
            (Some(Bug::CarriedWithoutGeneration), true) => version,
            (_, true) => version.carried_to(lookup.generation),
            (_, false) => return,
        };
        self.count("carried version");
        self.store(lookup, Payload::Version(successor));
    }

    fn new_version(&mut self, generation: Generation) -> Version {
        let limit = if self.has(Bug::RepeatedVersion) {
            256
        } else {
            u64::MAX
        };
        Version::new(self.dice.within(0..limit).into()).carried_to(generation)
    }

    /// Joins the running query for a result, or starts one. Its waiters fail if the database is down.
    fn load_result(&mut self, lookup: Lookup, waiter: Option<Lookup>) {
        let flight = (
            lookup.key,
            lookup.step.digest,
            lookup.node,
            lookup.generation,
            lookup.is_owner,
        );
        let flights = &mut self.statements.entries.flights;
        if let Some(waiters) = flights.get_mut(&flight) {
            return waiters.extend(waiter);
        }
        flights.insert(flight, Vec::from_iter(waiter));
        let source = match lookup.key.id {
            0 => self.nodes[lookup.node].applied.source(lookup.key.group),
            _ => lookup.step.derivation,
        };
        let delay = self.latency();
        self.later(delay, move |world| {
            let payload = world.is_database_up().then(|| Payload::Result {
                digest: lookup.step.digest.expect("a result has a digest"),
                header: result_header(lookup.generation),
                value: world.oracle.current(source, lookup.step.request.row),
            });
            let delay = world.latency();
            world.later(delay, move |world| {
                let waiters = world.statements.entries.flights.remove(&flight);
                let Some(payload) = payload else { return };
                world.store(lookup, payload);
                for waiter in waiters.expect("a flight ends once") {
                    world.serve_loaded(waiter, payload);
                }
            });
        });
    }

    fn store(&mut self, lookup: Lookup, payload: Payload) {
        let entry = Entry {
            generation: lookup.generation,
            loaded_at: self.now(),
            payload,
        };
        let entries = &mut self.statements.entries;
        if lookup.is_owner {
            entries.owned.insert(lookup.key, entry);
            if self.dice.chance(700) {
                entries.copies.insert(lookup.key, entry);
            }
        } else {
            entries.standby.insert((lookup.node, lookup.key), entry);
        }
    }
}
