//! The faults of a history, and the leader that replaces failed nodes.

use gcache_core::topology::commands::FollowCommand;
use gcache_core::topology::model::changes::Assignee;
use gcache_types::ids::Incarnation;

use super::database::{Source, Table};
use super::nodes::Node;
use super::world::{ACCOUNTS, LOAD_ENDS, NODES, SHARDS, World, node_id, node_index};
use crate::queue::{MILLISECOND, SECOND};

/// A fault of a node has the node's index, and most faults have a duration in milliseconds.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill(usize, u64),
    Freeze(usize, u64),
    /// The node applies no log entries, and so keeps a role that it has lost.
    StallLog(usize, u64),
    /// The node cannot reach the reader.
    Cut(usize, u64),
    SlowLink(usize, u64),
    /// The leader names a reader and a spare.
    SetRoles(usize, usize),
    /// A shard moves to a node.
    Move(usize, usize),
    /// The reader loses its slot.
    DropSlot,
    Redefine,
    Alter(Source),
    Unresolvable(u64),
    StallStandby(u64),
    RestartDatabase,
    /// A clean shutdown, which loses no WAL.
    StopDatabase(u64),
    Promote,
    /// Later writes would invalidate a stale entry before a read finds it.
    PauseWrites(u64),
    /// After a gap, a read with `Gcache-After` would reload a retained result before a plain read finds it.
    PauseTokens(u64),
    /// The frontend reads from standbys instead of the node.
    FailOver(usize, u64),
    /// No revision of the admissions is committed.
    StallRevisions(u64),
}

/// A former reader and its former spare keep running. A group is redefined, and then that spare takes over.
const OLD_COPY: [(u64, Fault); 8] = [
    (1000, Fault::StallLog(0, 3500)),
    (1000, Fault::StallLog(1, 2800)),
    (1050, Fault::SetRoles(0, 2)),
    (1500, Fault::SetRoles(2, 3)),
    (1900, Fault::Redefine),
    (2700, Fault::Cut(3, 1100)),
    (3200, Fault::PauseWrites(3000)),
    (3750, Fault::SetRoles(1, 3)),
];

/// After [`OLD_COPY`], another takeover precedes the restart of the redefined group.
const SECOND_TAKEOVER: [(u64, Fault); 2] = [
    (3700, Fault::Unresolvable(800)),
    (4500, Fault::SetRoles(3, 2)),
];

/// A reader cannot resolve a group, and its successor can.
const SKIPPED_GROUP: [(u64, Fault); 4] = [
    (1400, Fault::Unresolvable(1500)),
    (1500, Fault::SetRoles(1, 2)),
    (2200, Fault::PauseWrites(3000)),
    (2900, Fault::SetRoles(2, 3)),
];

/// A reader that has not applied a group's new definition keeps issuing barriers.
const OLD_DEFINITION: [(u64, Fault); 2] =
    [(1500, Fault::StallLog(0, 2000)), (1600, Fault::Redefine)];

/// A gap loses invalidations, and the former reader keeps two nodes current that learn of the gap late.
const UNNOTICED_GAP: [(u64, Fault); 7] = [
    (2000, Fault::Cut(1, 300)),
    (2000, Fault::Cut(2, 300)),
    (2000, Fault::PauseTokens(1000)),
    (2200, Fault::StallLog(0, 1500)),
    (2200, Fault::StallLog(3, 1500)),
    (2200, Fault::PauseWrites(2000)),
    (2250, Fault::SetRoles(2, 1)),
];

/// An idle database stops for longer than `max_staleness`.
const OUTAGE: [(u64, Fault); 2] = [
    (500, Fault::PauseWrites(6000)),
    (2500, Fault::StopDatabase(2000)),
];

/// A migration, a new and a removed statement, an open writer and a takeover. None concerns the accounts.
const OTHER_TABLES: [(u64, Fault); 5] = [
    (2400, Fault::StallStandby(800)),
    (2500, Fault::Alter(Source::Orders)),
    (2600, Fault::Redefine),
    (3500, Fault::SetRoles(1, 2)),
    (4500, Fault::Redefine),
];

/// A reader is replaced before it notices a migration.
const UNNOTICED_DDL: [(u64, Fault); 3] = [
    (1500, Fault::PauseWrites(3000)),
    (2500, Fault::Alter(Source::Balances)),
    (2501, Fault::SetRoles(1, 2)),
];

/// The owner of all keys stays current while it misses a migration of an idle database.
const LATE_WITHDRAWAL: [(u64, Fault); 3] = [
    (1500, Fault::PauseWrites(5000)),
    (2990, Fault::StallLog(3, 1500)),
    (3000, Fault::Alter(Source::Accounts)),
];

impl World {
    /// Plans the faults of a history with stores.
    pub(super) fn plan_store_faults(&mut self) {
        if self.dice.chance(900) {
            return self.plan_admission_faults();
        }
        (0..SHARDS).for_each(|shard| self.move_shard(shard, 3));
        self.schedule(&LATE_WITHDRAWAL);
    }

    /// Plans the faults of a history with admissions.
    pub(super) fn plan_admission_faults(&mut self) {
        match self.dice.within(0..10) {
            0 => {
                self.workload.max_pending = 1 << 20;
                self.workload.tables = vec![Table::NewAccounts, Table::Items, Table::Vendors];
                self.statements.quiet_from = Some(2 * SECOND);
                return self.schedule(&OTHER_TABLES);
            }
            1 => return self.schedule(&UNNOTICED_DDL),
            2 => {
                self.workload.tables = vec![Table::NewAccounts];
                return self.schedule(&OLD_COPY);
            }
            3 => self.schedule(&OTHER_TABLES),
            4 => self.schedule(&UNNOTICED_GAP),
            5 | 6 => {
                // A slow withdrawal, beside writes, a takeover or neither.
                (self.workload.tables, self.workload.write_interval) =
                    (vec![Table::Items], 50 * MILLISECOND);
                self.schedule(&[
                    (2400, Fault::StallRevisions(1800)),
                    (2500, Fault::Alter(Source::Orders)),
                ]);
                let others = [
                    (1500, Fault::PauseWrites(3000)),
                    (2501, Fault::SetRoles(1, 2)),
                    (4500, Fault::Redefine),
                ];
                let other = self.dice.pick(&others).expect("a fault");
                return self.schedule(&[other]);
            }
            _ => {}
        }
        self.plan_faults();
    }

    /// Plans the faults of a history of statement groups.
    pub(super) fn plan_statement_faults(&mut self) {
        // Varies which results share a node with their versions.
        for shard in 0..SHARDS {
            let node = self.dice.within(0..NODES as u64) as usize;
            self.move_shard(shard, node);
        }
        match self.dice.within(0..10) {
            0 => {
                // An overflow would reset the groups.
                self.workload.max_pending = 1 << 20;
                self.statements.quiet_from = Some(2 * SECOND);
                return self.schedule(&OUTAGE);
            }
            1 => return self.schedule(&UNNOTICED_GAP),
            2 => self.schedule(&UNNOTICED_GAP),
            3 => {
                let (at_ms, ms) = (self.dice.within(1000..4000), self.dice.within(500..2500));
                self.schedule(&[(at_ms, Fault::StopDatabase(ms))]);
            }
            4 => {
                // A change of any other version would replace the result.
                (self.workload.tables, self.workload.groups) =
                    (vec![Table::Accounts], vec![ACCOUNTS]);
                self.schedule(&[1, 3].map(|node| (2000, Fault::FailOver(node, 3000))));
            }
            5 => self.schedule(&[(2000, Fault::Cut(3, 2500))]),
            _ => {}
        }
        self.plan_faults();
    }

    /// Plans random faults. Some histories begin with a sequence that would rarely arise by chance.
    pub(super) fn plan_faults(&mut self) {
        let (mut faults, table) = match self.dice.within(0..20) {
            0 => (OLD_COPY.to_vec(), Some(Table::NewAccounts)),
            1 => (SKIPPED_GROUP.to_vec(), Some(Table::Accounts)),
            2 => (OLD_DEFINITION.to_vec(), Some(Table::NewAccounts)),
            3 => (
                [&OLD_COPY[..], &SECOND_TAKEOVER].concat(),
                Some(Table::NewAccounts),
            ),
            _ => (Vec::new(), None),
        };
        let limit = if table.is_some() { 2 } else { 10 };
        if let Some(table) = table {
            (self.workload.tables, self.workload.groups) = (vec![table], vec![ACCOUNTS]);
        }
        for _ in 0..self.dice.within(0..limit) {
            let at_ms = self.dice.within(300..(LOAD_ENDS - SECOND) / MILLISECOND);
            faults.push((at_ms, self.random_fault()));
            if self.dice.chance(300) {
                let pause_at_ms = at_ms + self.dice.within(0..500);
                faults.push((pause_at_ms, Fault::PauseWrites(1500)));
            }
        }
        self.schedule(&faults);
    }

    fn schedule(&mut self, faults: &[(u64, Fault)]) {
        for &(at_ms, fault) in faults {
            self.later(at_ms * MILLISECOND, move |world| world.inject(fault));
        }
    }

    fn random_fault(&mut self) -> Fault {
        let node = self.dice.within(0..NODES as u64) as usize;
        let other = (node + self.dice.within(1..NODES as u64) as usize) % NODES;
        let ms = self.dice.within(50..2000);
        let faults = [
            Fault::Kill(node, ms),
            Fault::Kill(0, ms),
            Fault::Freeze(node, ms),
            Fault::StallLog(node, ms),
            Fault::Cut(node, ms),
            Fault::SlowLink(node, ms),
            Fault::SetRoles(node, other),
            Fault::Move(self.dice.within(0..SHARDS as u64) as usize, node),
            Fault::DropSlot,
            Fault::Redefine,
            Fault::Alter(self.dice.pick(&Source::ALL).expect("a source")),
            Fault::Unresolvable(ms),
            Fault::StallStandby(ms),
            Fault::RestartDatabase,
            Fault::Promote,
        ];
        self.dice.pick(&faults).expect("a fault")
    }

    fn inject(&mut self, fault: Fault) {
        self.is_disturbed = true;
        let now = self.now();
        let until = |ms: u64| now + ms * MILLISECOND;
        match fault {
            Fault::Kill(node, ms) => self.kill(node, ms),
            Fault::Freeze(node, ms) => {
                let frozen_until = &mut self.nodes[node].frozen_until;
                *frozen_until = until(ms).max(*frozen_until);
            }
            Fault::StallLog(node, ms) => self.nodes[node].stalled_until = until(ms),
            Fault::Cut(node, ms) => {
                self.nodes[node].cut_until = until(ms);
                self.disconnect(node);
            }
            Fault::SlowLink(node, ms) => self.nodes[node].slow_until = until(ms),
            Fault::SetRoles(reader, spare) => self.set_roles(reader, spare),
            Fault::Move(shard, node) => self.move_shard(shard, node),
            Fault::DropSlot => {
                let term = self.state.changes().term;
                if let Some(&node) = self.readers.get(&term) {
                    self.resign(node, term);
                }
            }
            Fault::Redefine if self.statements.has_admissions => self.edit_statements(),
            Fault::Redefine => self.redefine(),
            Fault::Alter(source) => self.alter(source),
            Fault::Unresolvable(ms) => self.unresolvable_until = until(ms),
            Fault::StallStandby(ms) => self.database.standby_stalled_until = until(ms),
            Fault::RestartDatabase => self.crash_database(false),
            Fault::StopDatabase(ms) => {
                self.flush();
                self.crash_database(false);
                self.database.down_until = until(ms);
            }
            Fault::Promote => self.crash_database(true),
            Fault::StallRevisions(ms) => self.statements.revisions_stalled_until = until(ms),
            Fault::PauseTokens(ms) => self.statements.tokens_paused_until = until(ms),
            Fault::FailOver(node, ms) => self.statements.avoided_until[node] = until(ms),
            Fault::PauseWrites(ms) => self.workload.writes_paused_until = until(ms),
        }
    }

    fn kill(&mut self, node: usize, ms: u64) {
        if !self.nodes[node].is_running {
            return;
        }
        self.nodes[node].is_running = false;
        self.sessions.retain(|_, session| session.node != node);
        self.disconnect(node);
        self.later(ms * MILLISECOND, move |world| {
            world.nodes[node] = Node::new(&mut world.dice, &world.head);
            world.near.reconnect(node, world.head.view.epoch());
            world.start_node(node);
        });
    }

    fn move_shard(&mut self, shard: usize, node: usize) {
        self.near.end_lease(self.head.owners[shard]);
        self.head.owners[shard] = node;
        self.cache.close_flights();
        self.replicate();
    }

    pub(super) fn set_roles(&mut self, reader: usize, spare: usize) {
        let [reader, spare] = [reader, spare].map(|node| {
            Some(Assignee {
                node: node_id(node),
                incarnation: Incarnation(1),
            })
        });
        assert!(self.commit(FollowCommand::SetReader {
            expected_term: self.state.changes().term,
            reader,
            spare,
        }));
    }

    /// Gives the roles and shards of dead and frozen nodes to others.
    pub(super) fn lead(&mut self) {
        let interval = self.dice.within(100..700) * MILLISECOND;
        self.later(interval, Self::lead);
        let is_up = |node: &Node| node.is_running && node.frozen_until <= self.now();
        let up: Vec<usize> = (0..NODES).filter(|it| is_up(&self.nodes[*it])).collect();
        if up.len() < 2 {
            return;
        }
        for shard in 0..SHARDS {
            if !up.contains(&self.head.owners[shard]) {
                self.promote_copies(shard);
                self.move_shard(shard, up[shard % up.len()]);
            }
        }
        let changes = self.state.changes();
        let assigned = [changes.reader, changes.spare].into_iter().flatten();
        let assigned = assigned.map(|it| node_index(it.node));
        let mut candidates = assigned.chain(0..NODES).filter(|it| up.contains(it));
        let reader = candidates.next().expect("two are up");
        let spare = candidates.find(|it| *it != reader).expect("two are up");
        self.set_roles(reader, spare);
    }
}
