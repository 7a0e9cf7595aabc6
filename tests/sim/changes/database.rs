//! PostgreSQL: a commit's WAL record, its flush and its visibility are separate steps.

use std::collections::BTreeMap;

use gcache_core::changes::{Lsn, Position, Snapshot};

use super::world::{LOAD_ENDS, World};
use crate::queue::{MILLISECOND, Micros};

/// The rows of each table, and so the keys of each group.
pub(super) const ROWS: usize = 4;

/// Shortly before the 32-bit IDs wrap around.
const FIRST_XID: u64 = (1 << 32) - 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Table {
    Accounts,
    NewAccounts,
    Rates,
    /// Each row refers to a product, and is the key of an order.
    Items,
    /// Each row refers to a vendor.
    Products,
    Vendors,
}

/// The query of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Accounts,
    NewAccounts,
    Balances,
    Orders,
}

impl Source {
    pub(super) const ALL: [Self; 4] = [
        Self::Accounts,
        Self::NewAccounts,
        Self::Balances,
        Self::Orders,
    ];

    pub(super) fn tables(self) -> &'static [Table] {
        match self {
            Self::Accounts => &[Table::Accounts],
            Self::NewAccounts => &[Table::NewAccounts],
            Self::Balances => &[Table::Accounts, Table::Rates],
            Self::Orders => &[Table::Items, Table::Products, Table::Vendors],
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Row {
    /// The transaction that wrote it.
    version: u64,
    reference: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Update {
    pub(super) table: Table,
    pub(super) row: usize,
    reference: usize,
}

/// A WAL record. The one at index `n` ends at LSN `n + 1`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Record {
    Update(u64, Update),
    Commit(u64),
    Abort(u64),
    /// Ends all open transactions.
    Restart,
    Other,
}

pub(super) struct Database {
    pub(super) wal: Vec<Record>,
    pub(super) flushed: usize,
    pub(super) timeline: u32,
    /// Counts the crashes, each of which drops all slots and connections.
    pub(super) run: u64,
    pub(super) down_until: Micros,
    /// Until when synchronous commits wait for their standby.
    pub(super) standby_stalled_until: Micros,
    /// The number of schema changes of each source.
    pub(super) fingerprints: [u64; 4],
    /// The visible rows.
    rows: [[Row; ROWS]; 6],
    /// The transactions that hold locks: those that are open, or committed and not yet visible.
    running: BTreeMap<u64, Vec<Update>>,
    next_xid: u64,
    last_finished: u64,
}

impl Database {
    pub(super) fn new() -> Self {
        Self {
            wal: vec![Record::Other],
            flushed: 1,
            timeline: 1,
            run: 0,
            down_until: 0,
            standby_stalled_until: 0,
            fingerprints: [0; 4],
            rows: Default::default(),
            running: BTreeMap::new(),
            next_xid: FIRST_XID,
            last_finished: FIRST_XID - 1,
        }
    }

    pub(super) fn position(&self) -> Position {
        Position {
            timeline: self.timeline,
            lsn: Lsn(self.wal.len() as u64),
        }
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let xmax = self.last_finished + 1;
        let running = self.running.range(..xmax).map(|(xid, _)| xid.to_string());
        let list = running.collect::<Vec<_>>().join(",");
        format!("1:{xmax}:{list}").parse().expect("a snapshot")
    }

    /// The running transactions that have written to one of `tables`.
    pub(super) fn writers(&self, tables: &[Table]) -> Vec<u64> {
        let has_written = |updates: &[Update]| updates.iter().any(|it| tables.contains(&it.table));
        let writers = self.running.iter().filter(|(_, it)| has_written(it));
        writers.map(|(xid, _)| *xid).collect()
    }

    pub(super) fn running(&self) -> Vec<u64> {
        self.running.keys().copied().collect()
    }

    pub(super) fn have_finished(&self, xids: &[u64]) -> bool {
        !xids.iter().any(|xid| self.running.contains_key(xid))
    }

    fn row(&self, table: Table, row: usize) -> Row {
        self.rows[table as usize][row]
    }

    /// The versions of everything that a key's value is made of.
    pub(super) fn value(&self, source: Source, key: usize) -> [u64; 4] {
        let [first, second, third] = match source {
            Source::Accounts => [self.row(Table::Accounts, key); 3],
            Source::NewAccounts => [self.row(Table::NewAccounts, key); 3],
            Source::Balances => {
                let rate = self.row(Table::Rates, 0);
                [self.row(Table::Accounts, key), rate, rate]
            }
            Source::Orders => {
                let item = self.row(Table::Items, key);
                let product = self.row(Table::Products, item.reference);
                [item, product, self.row(Table::Vendors, product.reference)]
            }
        };
        let schema = self.fingerprints[source as usize];
        [first.version, second.version, third.version, schema]
    }

    /// The orders that refer to one of these products (mapping 0) or vendors (mapping 1).
    pub(super) fn map(&self, mapping: u16, inputs: &[usize]) -> Vec<usize> {
        let refers = |order: &usize| {
            let product = self.row(Table::Items, *order).reference;
            let vendor = self.row(Table::Products, product).reference;
            inputs.contains(&if mapping == 0 { product } else { vendor })
        };
        (0..ROWS).filter(refers).collect()
    }

    fn apply(&mut self, xid: u64, updates: &[Update]) {
        for update in updates {
            self.rows[update.table as usize][update.row] = Row {
                version: xid,
                reference: update.reference,
            };
        }
    }

    fn finish(&mut self, xid: u64) -> Option<Vec<Update>> {
        self.last_finished = self.last_finished.max(xid);
        self.running.remove(&xid)
    }

    /// Rebuilds the rows from the first `kept` records.
    fn recover(&mut self, kept: usize) {
        self.wal.truncate(kept);
        self.wal.push(Record::Restart);
        self.flushed = self.wal.len();
        self.run += 1;
        self.rows = Default::default();
        self.running.clear();
        self.last_finished = self.next_xid - 1;
        let mut open = BTreeMap::<u64, Vec<Update>>::new();
        for record in self.wal.clone() {
            match record {
                Record::Update(xid, update) => open.entry(xid).or_default().push(update),
                Record::Commit(xid) => self.apply(xid, &open.remove(&xid).unwrap_or_default()),
                Record::Abort(_) | Record::Restart | Record::Other => {}
            }
        }
    }
}

impl World {
    pub(super) fn is_database_up(&self) -> bool {
        self.now() >= self.database.down_until
    }

    /// The WAL writer, which flushes asynchronous commits.
    pub(super) fn write_wal(&mut self) {
        if self.now() < LOAD_ENDS && self.dice.chance(300) {
            self.database.wal.push(Record::Other);
        }
        let unflushed = &self.database.wal[self.database.flushed..];
        if unflushed.iter().any(|it| matches!(it, Record::Commit(_))) {
            self.flush();
        }
        self.later(200 * MILLISECOND, Self::write_wal);
    }

    pub(super) fn flush(&mut self) {
        self.database.flushed = self.database.wal.len();
        for term in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.wake_stream(term);
        }
    }

    /// Begins a transaction, and schedules the next one.
    pub(super) fn write(&mut self) {
        if self.now() < LOAD_ENDS {
            let delay = self.dice.within(1..2 * self.workload.write_interval);
            self.later(delay, Self::write);
        }
        if !self.is_database_up() || self.now() < self.workload.writes_paused_until {
            return;
        }
        let xid = self.database.next_xid;
        self.database.next_xid += 1;
        self.database.running.insert(xid, Vec::new());
        for _ in 0..self.dice.within(1..3) {
            let update = Update {
                table: self.dice.pick(&self.workload.tables).expect("a table"),
                row: self.dice.within(0..ROWS as u64) as usize,
                reference: self.dice.within(0..2) as usize,
            };
            let is_same_row = |it: &Update| (it.table, it.row) == (update.table, update.row);
            let database = &mut self.database;
            if !database.running.values().flatten().any(is_same_row) {
                database.wal.push(Record::Update(xid, update));
                database.running.entry(xid).or_default().push(update);
            }
        }
        let limit = if self.dice.chance(40) { 500 } else { 2 };
        let duration = self.dice.within(50..limit * MILLISECOND);
        self.later(duration, move |world| world.end_transaction(xid));
    }

    fn end_transaction(&mut self, xid: u64) {
        if self.database.have_finished(&[xid]) {
            return;
        }
        if self.dice.chance(50) {
            self.database.wal.push(Record::Abort(xid));
            self.database.finish(xid);
            return;
        }
        self.database.wal.push(Record::Commit(xid));
        if self.dice.chance(self.workload.asynchronous_per_mille) {
            return self.make_visible(xid);
        }
        let delay = self.latency();
        self.later(delay, move |world| {
            world.flush();
            let stall = (world.database.standby_stalled_until).saturating_sub(world.now());
            let delay = stall + 2 * world.latency();
            world.later(delay, move |world| world.make_visible(xid));
        });
    }

    /// Ends a commit, which returns to its client.
    fn make_visible(&mut self, xid: u64) {
        if let Some(updates) = self.database.finish(xid) {
            self.database.apply(xid, &updates);
            self.oracle.commit_returned(&self.database, self.now());
        }
    }

    /// Changes all values of a source without a row change.
    pub(super) fn alter(&mut self, source: Source) {
        self.database.fingerprints[source as usize] += 1;
        self.oracle.changed_silently(&self.database, self.now());
    }

    /// Restarts the server, or promotes a standby that lacks the last records.
    pub(super) fn crash_database(&mut self, is_promotion: bool) {
        let mut kept = self.database.flushed;
        if is_promotion {
            self.database.timeline += 1;
            kept -= self.dice.within(0..kept.min(40) as u64) as usize;
        }
        self.database.recover(kept);
        self.database.down_until = self.now() + self.dice.within(1..300) * MILLISECOND;
        self.oracle.changed_silently(&self.database, self.now());
    }
}
