//! The nodes: their views and roles, the spare's slot copies, and their streams to the reader.

use std::mem;

use bytes::Bytes;
use gcache_core::changes::takeover::SlotCopy;
use gcache_core::changes::{Applied, Barrier, BarrierOutcome, Coverage, GroupStart, KeyScope, Lsn};
use gcache_core::topology::model::changes::{Assignee, Started};
use gcache_types::ids::{Epoch, GroupId, Millis, Partition};

use super::bugs::Bug;
use super::driver::Session;
use super::reads::{Client, Key};
use super::world::{Topology, World, node_id};
use crate::dice::Dice;
use crate::queue::{MILLISECOND, Micros};

/// The interval of periodic barrier requests, and here also of slot copies.
const PERIOD: Micros = 250 * MILLISECOND;

/// The start that [`Bug::IgnoredStart`] substitutes for every real one.
const ANY_START: Started = Started {
    id: 1,
    stream: 0,
    term: 0,
    fingerprint: 0,
    system_id: 0,
    timeline: 0,
    lsn: 0,
};

/// A spare's copy of the reader's slot.
#[derive(Clone, Copy)]
pub(super) struct SpareSlot {
    pub(super) origin: SlotCopy,
    pub(super) confirmed: Lsn,
    /// The run of the database in which it was made.
    pub(super) run: u64,
}

/// A node's stream to a reader.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Connection {
    term: u64,
    opened_at: Micros,
}

pub(super) struct Node {
    /// Differs between the node's processes.
    pub(super) process: u64,
    pub(super) is_running: bool,
    pub(super) frozen_until: Micros,
    /// Until when it applies no log entries.
    pub(super) stalled_until: Micros,
    /// Until when it cannot reach any reader.
    pub(super) cut_until: Micros,
    /// Until when messages from the reader take up to two seconds.
    pub(super) slow_until: Micros,
    /// If set, messages from the reader arrive in order, and each batch of keys occupies the link for this long.
    pub(super) batch_time: Option<Micros>,
    /// When such a link has delivered all that was sent on its connection.
    link_free_at: Micros,
    pub(super) applied: Topology,
    pub(super) coverage: Coverage,
    /// The reads that wait for a barrier, each with the first request that satisfies it.
    pub(super) waiting: Vec<(u64, Client)>,
    /// Its clock's rate, in thousandths.
    pub(super) clock_rate: u64,
    early: Vec<Barrier>,
    connection: Option<Connection>,
    copy: Option<SpareSlot>,
}

impl Node {
    pub(super) fn new(dice: &mut Dice, head: &Topology) -> Self {
        Self {
            process: dice.within(0..u64::MAX),
            is_running: true,
            frozen_until: 0,
            stalled_until: 0,
            cut_until: 0,
            slow_until: 0,
            batch_time: None,
            link_free_at: 0,
            applied: head.clone(),
            coverage: Coverage::new(dice.within(1..1 << 62)),
            waiting: Vec::new(),
            clock_rate: dice.within(990..1011),
            early: Vec::new(),
            connection: None,
            copy: None,
        }
    }
}

impl World {
    pub(super) fn clock(&self, node: usize) -> Millis {
        Millis(self.now() * self.nodes[node].clock_rate / 1000 / MILLISECOND)
    }

    pub(super) fn scope(&self, node: usize, group: GroupId, partition: Partition) -> KeyScope {
        let view = &self.nodes[node].applied.view;
        let mut following = self.nodes[node].applied.following(group);
        let mut epoch = view.epoch();
        match self.bug {
            Some(Bug::IgnoredEpoch) => epoch = Epoch(u64::MAX),
            Some(Bug::IgnoredStart) => following.started = Some(ANY_START),
            _ => {}
        }
        KeyScope::new(epoch, group, &following, partition)
    }

    /// Whether the node acts as the key's owner. Leases ensure that only one does.
    pub(super) fn acts_as_owner(&self, node: usize, key: Key) -> bool {
        let views = [&self.head, &self.nodes[node].applied];
        views.iter().all(|it| it.owner(key.partition()) == node)
    }

    pub(super) fn start_node(&mut self, node: usize) {
        let phase = self.dice.within(0..PERIOD);
        self.on_node(node, phase, move |world| world.tick_node(node));
    }

    fn tick_node(&mut self, node: usize) {
        self.on_node(node, PERIOD, move |world| world.tick_node(node));
        self.take_role(node);
        self.copy_slot(node);
        self.connect(node);
        self.request_barrier(node, true);
    }

    /// Applies all committed entries at once, so views can be skipped.
    pub(super) fn apply_log(&mut self, node: usize) {
        let stall = self.nodes[node].stalled_until.saturating_sub(self.now());
        if stall > 0 {
            return self.on_node(node, stall, move |world| world.apply_log(node));
        }
        self.nodes[node].applied = self.head.clone();
        self.reset_tracker(node);
        self.take_role(node);
        let term = self.head.view.changes().term;
        if self.readers.get(&term) == Some(&node) {
            let delay = self.latency();
            self.on_reader(term, delay, Self::update_view);
        }
        for barrier in mem::take(&mut self.nodes[node].early) {
            self.record_barrier(node, barrier);
        }
    }

    fn take_role(&mut self, node: usize) {
        let changes = self.nodes[node].applied.view.changes();
        let is_me = |role: Option<Assignee>| role.is_some_and(|it| it.node == node_id(node));
        let (term, is_reader, is_spare) =
            (changes.term, is_me(changes.reader), is_me(changes.spare));
        (self.sessions).retain(|known, session| session.node != node || *known == term);
        if is_reader && !self.sessions.contains_key(&term) && self.is_database_up() {
            let copy = self.nodes[node].copy.take();
            if self.readers.contains_key(&term) {
                self.resign(node, term);
            } else {
                self.begin_session(node, term, copy);
            }
        } else if !is_reader && !is_spare {
            self.nodes[node].copy = None;
        }
    }

    fn copy_slot(&mut self, node: usize) {
        let changes = self.nodes[node].applied.view.changes();
        if changes.spare.is_some_and(|it| it.node == node_id(node))
            && let Some(session) = self.sessions.get(&changes.term)
            && let Some(confirmed) = session.slot
            && session.run == self.database.run
        {
            let origin = SlotCopy {
                stream: session.stream,
                copied_term: changes.term,
            };
            self.nodes[node].copy = Some(SpareSlot {
                origin,
                confirmed,
                run: session.run,
            });
        }
    }

    pub(super) fn disconnect(&mut self, node: usize) {
        if let Some(Connection { term, .. }) = self.nodes[node].connection.take() {
            self.on_reader(term, 0, move |_, session| {
                session.reader.disconnected(node_id(node));
            });
        }
    }

    fn connect(&mut self, node: usize) {
        let (me, opened_at) = (&self.nodes[node], self.now());
        let term = me.applied.view.changes().term;
        if me.connection.is_some_and(|it| it.term == term) {
            return;
        }
        self.disconnect(node);
        if opened_at >= self.nodes[node].cut_until && self.sessions.contains_key(&term) {
            self.nodes[node].connection = Some(Connection { term, opened_at });
            self.on_reader(term, 0, move |_, session| {
                session.reader.connected(node_id(node));
            });
        }
    }

    /// Accounts for a batch of keys on a link with limited bandwidth.
    pub(super) fn occupy_link(&mut self, node: usize) {
        let (now, node) = (self.now(), &mut self.nodes[node]);
        if let Some(batch_time) = node.batch_time {
            node.link_free_at = node.link_free_at.max(now) + batch_time;
        }
    }

    /// Sends a message from a reader to a node. Messages can overtake each other, and end with their connection.
    pub(super) fn send_down(
        &mut self,
        term: u64,
        node: usize,
        receive: impl FnOnce(&mut Self) + 'static,
    ) {
        let connection = self.nodes[node].connection;
        if connection.is_none_or(|it| it.term != term) {
            return;
        }
        let delay = if self.nodes[node].batch_time.is_some() {
            self.nodes[node].link_free_at.saturating_sub(self.now())
        } else if self.now() < self.nodes[node].slow_until {
            self.dice.within(300..2000) * MILLISECOND
        } else {
            self.latency()
        };
        self.on_node(node, delay, move |world| {
            if world.nodes[node].connection == connection {
                receive(world);
            }
        });
    }

    fn send_up(&mut self, node: usize, receive: impl FnOnce(&mut Self, &mut Session) + 'static) {
        if let Some(connection) = self.nodes[node].connection {
            let delay = self.latency();
            self.on_reader(connection.term, delay, move |world, session| {
                if world.nodes[node].connection == Some(connection) {
                    receive(world, session);
                }
            });
        }
    }

    pub(super) fn request_barrier(&mut self, node: usize, is_periodic: bool) {
        let request = (self.nodes[node].coverage).request(self.clock(node), is_periodic);
        self.send_up(node, move |_, session| {
            (session.reader).request_barrier(node_id(node), request, is_periodic);
        });
    }

    pub(super) fn receive_barrier(&mut self, node: usize, mut barrier: Barrier) {
        match self.bug {
            Some(Bug::TimeOfArrival) if barrier.is_periodic => {
                barrier.request = self.nodes[node].coverage.request(self.clock(node), true);
                // Only the time is to be wrong, so no waiting read may count this request.
                self.nodes[node].waiting.clear();
            }
            Some(Bug::IgnoredPending) => barrier.pending = Default::default(),
            Some(Bug::IgnoredStart) => {
                let start = ANY_START.id;
                let groups = barrier.groups.iter().map(|it| GroupStart { start, ..*it });
                barrier.groups = groups.collect();
            }
            _ => {}
        }
        if !barrier.pending.is_empty() {
            self.count("partial barrier");
        }
        self.record_barrier(node, barrier);
    }

    fn record_barrier(&mut self, node: usize, barrier: Barrier) {
        let view = &self.nodes[node].applied.view;
        let mut applied = Applied {
            epoch: view.epoch(),
            term: view.changes().term,
        };
        if self.has(Bug::IgnoredEpoch) {
            applied.epoch = Epoch(u64::MAX);
        }
        match self.nodes[node].coverage.record(&barrier, applied) {
            BarrierOutcome::Counted => {
                self.near.record_pending(&barrier.pending);
                self.barrier_counted(node, &barrier);
                self.wake_reads(node);
            }
            BarrierOutcome::Void => self.count("void barrier"),
            BarrierOutcome::Early => {
                self.count("early barrier");
                self.nodes[node].early.push(barrier);
            }
        }
    }

    pub(super) fn invalidate(&mut self, node: usize, batch: u64, keys: Vec<(GroupId, Bytes)>) {
        let keys = keys
            .into_iter()
            .map(|(group, bytes)| Key::parse(group, &bytes));
        self.invalidate_keys(node, batch, (0..).zip(keys).collect());
    }

    /// Invalidates some of the keys and responds. The others are late, and follow once the response has arrived.
    fn invalidate_keys(&mut self, node: usize, batch: u64, keys: Vec<(u32, Key)>) {
        let (mut failed, mut late) = (Vec::new(), Vec::new());
        for (index, key) in keys {
            if self.dice.chance(30) {
                self.count("late key");
                late.push((index, key));
            } else if self.acts_as_owner(node, key) && !self.dice.chance(20) {
                self.cache.invalidate(key);
                self.statements.entries.invalidate(key);
                self.recall(node, key);
            } else {
                failed.push(index);
            }
        }
        let connection = self.nodes[node].connection;
        self.send_up(node, move |world, session| {
            let indexes: Vec<u32> = late.iter().map(|(index, _)| *index).collect();
            let now = world.clock(session.node);
            (session.reader).acknowledged(now, node_id(node), batch, &failed, &indexes);
            if !late.is_empty() {
                let delay = world.dice.within(1..60) * MILLISECOND;
                world.on_node(node, delay, move |world| {
                    if world.nodes[node].connection == connection {
                        world.invalidate_keys(node, batch, late);
                    }
                });
            }
        });
    }
}
