//! Histories in which hooks keep results in their own process, and sync them through one frontend.
//!
//! The tag log, the cursors and the replies are the production code. The hooks' store is a model of theirs.

use std::collections::BTreeMap;
use std::mem;

use gcache_core::changes::tags::{Cursor, SyncPoint, digest_of, slot, tag_of};
use gcache_core::changes::{After, Barrier, Lsn, Position};
use gcache_types::ids::Partition;

use super::bugs::Bug;
use super::database::{ROWS, Source};
use super::oracle::{Expectation, Value};
use super::reads::Key;
use super::statements::version_key;
use super::world::{ACCOUNTS, Counts, LOAD_ENDS, NODES, World, node_index};
use crate::queue::{MILLISECOND, Micros};

const HOOKS: usize = 3;

/// For how long a hook uses a sync, and for how long the reader's node waits for its barrier.
const VALIDITY: Micros = 250 * MILLISECOND;
const BARRIER_WAIT: Micros = 100 * MILLISECOND;

/// When the frontend gives up on a request.
const DEADLINE: Micros = 300 * MILLISECOND;

/// The default number of histories.
const HISTORIES: u64 = 150;

/// What a batch of histories must contain to prove anything.
const EXPECTED: [&str; 10] = [
    "store hit",
    "store hit after a withdrawal",
    "fill from the database",
    "fill from gcache",
    "merged sync",
    "new era",
    "failed sync",
    "sync with an old node",
    "continued group",
    "promoted copy",
];

/// Where a result will be stored.
#[derive(Clone)]
pub(super) struct Fill {
    hook: usize,
    request: (usize, usize),
    statement: u64,
    tags: Vec<u32>,
    /// The number of the last sync before the read was sent.
    number: u64,
    pub(super) epoch: u64,
}

#[derive(Default)]
struct Hook {
    cursor: Option<Cursor>,
    epoch: u64,
    number: u64,
    /// Entries with a lower number are of an earlier era.
    floor: u64,
    /// The number of the last sync that has withdrawn a statement.
    withdrawn_at: u64,
    changed: BTreeMap<u32, u64>,
    admitted: Vec<u64>,
    entries: BTreeMap<(usize, usize), (Fill, Value)>,
}

#[derive(Clone, Copy)]
struct Waiter {
    hook: usize,
    cursor: Option<Cursor>,
    sent_at: Micros,
}

#[derive(Default)]
pub(super) struct Stores {
    hooks: [Hook; HOOKS],
    waiting: Vec<Waiter>,
    /// The number and the syncs of the request in flight.
    running: Option<(u64, Vec<Waiter>)>,
    requests: u64,
    /// A node of an earlier release, which has no `Sync`.
    old_node: Option<usize>,
    /// By node: the latest barrier that it may answer with.
    barriers: [Option<Barrier>; NODES],
}

impl World {
    pub(super) fn start_hooks(&mut self) {
        let is_mixed = self.dice.chance(200);
        self.stores.old_node = is_mixed.then(|| self.dice.within(0..2) as usize);
        for hook in 0..HOOKS {
            self.later(0, move |world| world.begin_sync(hook));
        }
    }

    pub(super) fn barrier_counted(&mut self, node: usize, barrier: &Barrier) {
        let is_usable = (barrier.pending.is_empty() || self.has(Bug::SyncAtPartialBarrier))
            && barrier.groups.iter().any(|it| it.group == ACCOUNTS);
        let latest = &mut self.stores.barriers[node];
        if is_usable
            && (latest.as_ref())
                .is_none_or(|it| it.request <= barrier.request || it.term != barrier.term)
        {
            *latest = Some(barrier.clone());
        }
    }

    fn begin_sync(&mut self, hook: usize) {
        let waiter = Waiter {
            hook,
            cursor: self.stores.hooks[hook].cursor,
            sent_at: self.now(),
        };
        let (delay, joins) = (self.latency(), self.has(Bug::SyncJoinsRunningRequest));
        self.later(delay, move |world| match &mut world.stores.running {
            Some((_, waiters)) if joins && waiters.iter().any(|it| it.cursor == waiter.cursor) => {
                waiters.push(waiter);
            }
            Some(_) => world.stores.waiting.push(waiter),
            None => {
                world.stores.waiting.push(waiter);
                world.send_syncs();
            }
        });
    }

    fn send_syncs(&mut self) {
        let waiters = mem::take(&mut self.stores.waiting);
        if waiters.len() > 1 {
            self.count("merged sync");
        }
        let positions = waiters.iter().filter_map(|it| Some(it.cursor?.lsn));
        let since = if self.has(Bug::MergedAtNewestCursor) {
            positions.max()
        } else {
            positions.min()
        };
        self.stores.requests += 1;
        let number = self.stores.requests;
        self.stores.running = Some((number, waiters));
        self.later(DEADLINE, move |world| world.finish_syncs(number, None));
        // A frontend gets its view from any node.
        let node = self.dice.within(0..NODES as u64) as usize;
        let Some(reader) = self.nodes[node].applied.view.changes().reader else {
            return;
        };
        let (node, delay) = (node_index(reader.node), self.latency());
        if self.stores.old_node == Some(node) {
            return self.count("sync with an old node");
        }
        self.on_node(node, delay, move |world| {
            let request = world.nodes[node].coverage.next_request();
            world.request_barrier(node, false);
            let until = world.now() + BARRIER_WAIT;
            world.await_sync(
                node,
                request,
                until,
                (number, since.unwrap_or(Lsn(u64::MAX))),
            );
        });
    }

    fn await_sync(&mut self, node: usize, request: u64, until: Micros, query: (u64, Lsn)) {
        let point = self.sync_point(node, request, query.1);
        if point.is_none() && self.now() < until {
            return self.on_node(node, MILLISECOND, move |world| {
                world.await_sync(node, request, until, query);
            });
        }
        let delay = self.latency();
        self.later(delay, move |world| world.finish_syncs(query.0, point));
    }

    fn sync_point(&self, node: usize, request: u64, since: Lsn) -> Option<SyncPoint> {
        let (me, scope) = (&self.nodes[node], self.scope(node, ACCOUNTS, Partition(0)));
        let barrier = self.stores.barriers[node].as_ref()?;
        let session = (self.sessions.get(&barrier.term)).filter(|it| it.node == node)?;
        let until = self.clock(node).plus(VALIDITY / MILLISECOND);
        let start = me.applied.following(ACCOUNTS).started?.id;
        let is_covered = barrier.request >= request
            && barrier.groups.iter().any(|it| it.start == start)
            && me.coverage.covers_request(&scope, request)
            && (me.coverage.is_group_current(&scope, until) || self.has(Bug::SyncWhileBehind));
        let mut position = is_covered.then_some(barrier.position)?;
        if self.has(Bug::CursorAtEndOfLog) {
            position.lsn = session.reader.received();
        }
        let statements = Vec::from_iter(me.applied.published.admissions.statement_ids());
        Some(SyncPoint {
            era: match self.bug {
                Some(Bug::EraOfStartOnly) => start,
                Some(Bug::ConstantEra) => 0,
                _ => (session.tags).era(ACCOUNTS, start, self.generation(node, ACCOUNTS).0),
            },
            position,
            epoch: me.applied.view.epoch().0,
            admitted: digest_of(statements.iter().copied()),
            statements,
            changes: session.tags.changes_after(ACCOUNTS, since),
        })
    }

    fn finish_syncs(&mut self, number: u64, point: Option<SyncPoint>) {
        let Some((_, waiters)) = self.stores.running.take_if(|it| it.0 == number) else {
            return;
        };
        for waiter in waiters {
            let (point, delay) = (point.clone(), self.latency());
            self.later(delay, move |world| world.receive_sync(waiter, point));
        }
        if !self.stores.waiting.is_empty() {
            self.send_syncs();
        }
    }

    /// Applies a reply, and schedules a request's reads and the next request. They overlap, like those of threads.
    fn receive_sync(&mut self, waiter: Waiter, point: Option<SyncPoint>) {
        // The last hook is rarely used, so that its cursor is old.
        let limit = if waiter.hook == HOOKS - 1 { 400 } else { 20 };
        let pause = self.dice.within(1..limit * MILLISECOND);
        if self.now() < LOAD_ENDS {
            self.later(pause, move |world| world.begin_sync(waiter.hook));
        }
        let Some(point) = point else {
            return self.count("failed sync");
        };
        let (keeps_withdrawn, tags) = (
            self.has(Bug::WithdrawnResult),
            point.tags_for(waiter.cursor),
        );
        if tags.is_none() {
            self.count("new era");
        }
        let hook = &mut self.stores.hooks[waiter.hook];
        hook.number += 1;
        match tags {
            Some(tags) => (hook.changed).extend(tags.into_iter().map(|it| (it, hook.number))),
            None => hook.floor = hook.number,
        }
        if let Some(statements) = point.statements_for(waiter.cursor) {
            if hook.admitted.iter().any(|it| !statements.contains(it)) {
                hook.withdrawn_at = hook.number;
            }
            hook.admitted.retain(|_| keeps_withdrawn);
            hook.admitted.extend(statements);
        }
        (hook.cursor, hook.epoch) = (Some(point.cursor()), point.epoch);
        for _ in 0..6 {
            let delay = self.dice.within(0..20 * MILLISECOND);
            self.later(delay, move |world| world.read_stored(waiter));
        }
    }

    fn read_stored(&mut self, Waiter { hook, sent_at, .. }: Waiter) {
        let source = self.dice.pick(&Source::ALL).expect("a statement");
        let row = self.dice.within(0..ROWS as u64) as usize;
        if self.now() >= sent_at + VALIDITY {
            return;
        }
        let expected = Expectation {
            began_at: self.now(),
            rows_until: Some(sent_at),
        };
        let store = &self.stores.hooks[hook];
        let is_valid = |(it, _): &&(Fill, Value)| {
            it.number >= store.floor
                && store.admitted.contains(&it.statement)
                && (it.tags.iter()).all(|tag| store.changed.get(tag) <= Some(&it.number))
        };
        if let Some((fill, value)) = store.entries.get(&(source as usize, row)).filter(is_valid) {
            let has_survived = fill.number < store.withdrawn_at;
            self.oracle.check(*value, expected, false);
            return self.count(if has_survived {
                "store hit after a withdrawal"
            } else {
                "store hit"
            });
        }
        if let Some(fill) = self.plan_fill(hook, source, row) {
            self.load_for_store(fill, source, expected);
        }
    }

    /// Gets the recipe from any frontend, whose view may be older or newer than the hook's cursor.
    fn plan_fill(&mut self, hook: usize, source: Source, row: usize) -> Option<Fill> {
        let node = self.dice.within(0..NODES as u64) as usize;
        let (store, admission) = (
            &self.stores.hooks[hook],
            self.nodes[node].applied.published.admission(source)?,
        );
        let keys = source.tables().iter().zip(&admission.dependencies);
        let keys = keys.map(|(table, &id)| Key {
            id,
            ..version_key(ACCOUNTS, *table, row)
        });
        store.admitted.contains(&admission.id).then(|| Fill {
            hook,
            request: (source as usize, row),
            statement: admission.id,
            tags: keys
                .filter_map(|it| tag_of(&it.bytes()).map(slot))
                .collect(),
            number: store.number,
            epoch: store.epoch,
        })
    }

    fn load_for_store(&mut self, fill: Fill, source: Source, expected: Expectation) {
        let row = fill.request.1;
        if self.dice.chance(500) {
            let cursor = self.stores.hooks[fill.hook].cursor.expect("it has synced");
            let after =
                (!self.has(Bug::FillWithoutPosition)).then_some(After::Position(Position {
                    timeline: self.database.timeline,
                    lsn: cursor.lsn,
                }));
            let (group, id) = (ACCOUNTS, 0);
            // Only a later hit is to show that the fill was old.
            let rows_until = expected.rows_until.filter(|_| after.is_some());
            let expected = Expectation {
                rows_until,
                ..expected
            };
            return self.read_source(
                Key { group, row, id },
                after,
                expected,
                Some((source, fill)),
            );
        }
        let delay = self.latency();
        self.later(delay, move |world| {
            if world.is_database_up() {
                let (value, delay) = (world.oracle.current(source, row), 5 * world.latency());
                world.count("fill from the database");
                world.later(delay, move |world| world.store_result(fill, value));
            }
        });
    }

    pub(super) fn store_result(&mut self, mut fill: Fill, value: Value) {
        let is_late = self.has(Bug::NumberedAfterRead);
        let hook = &mut self.stores.hooks[fill.hook];
        if is_late {
            fill.number = hook.number;
        }
        hook.entries.insert(fill.request, (fill, value));
    }
}

/// Runs one history. Returns what happened in it, or the first violation.
pub(super) fn run(seed: u64, bug: Option<Bug>) -> Result<Counts, String> {
    let result = World::with_stores(seed, bug).run();
    result.map_err(|violation| format!("seed {seed}: {violation}"))
}

#[test]
fn no_history_of_stores_violates_a_guarantee() {
    super::assert_no_violation(run, HISTORIES, &EXPECTED);
}
