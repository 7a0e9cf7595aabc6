//! Histories of a proxy's store. The feed's log and the rule for storing and serving are the production code.
//!
//! Every step can be delayed for any time: a commit's visibility, its decoding, an update of the feed, and each request
//! and reply of a client. A hit must reflect every commit that was visible when its read arrived.

use std::collections::VecDeque;

use super::world::Counts;
use super::{HISTORIES, assert_no_violation};
use crate::dice::Dice;
use gcache_core::changes::Snapshot;
use gcache_core::changes::feed::{Changes, Log, Origin, Progress, Tag, Update};
use gcache_proxy::freshness::{Basis, Freshness, Moment, Sight, Verdict};

const STEPS: usize = 4_000;
const LOGINS: [&[u8]; 2] = [b"one", b"other"];

/// Clients read the first two. The last is not published.
const TABLES: [u32; 4] = [1, 2, 3, 4];

/// What a migration changes. Every read depends on it.
const CATALOG: u32 = 9;

/// What the transaction with this index does to its table. No client reads the last column.
fn change(index: usize, table: u32) -> Tag {
    match index % 3 {
        1 if table != CATALOG => Tag::column(table, b"read"),
        2 if table != CATALOG => Tag::column(table, b"unread"),
        _ => Tag::rows(table),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    IgnoresWriters,
    IgnoresInvisibleCommits,
    IgnoresInvisibleMigration,
    IgnoresGap,
    IgnoresUpdates,
    ServesWhileBehind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    /// Its commit is in the WAL, and not yet visible.
    Logged,
    Visible,
    Aborted,
}

#[derive(Default)]
struct Database {
    first_xid: u64,
    /// Each has the next ID, and writes one table.
    transactions: Vec<(u32, State)>,
    /// The transaction of each WAL record. A record has 100 bytes.
    wal: Vec<usize>,
}

impl Database {
    fn open(&self) -> impl Iterator<Item = usize> {
        (0..self.transactions.len())
            .filter(|it| matches!(self.transactions[*it].1, State::Running | State::Logged))
    }

    fn xid(&self, index: usize) -> u64 {
        self.first_xid + index as u64
    }

    /// The number of visible commits that have changed what a client reads of it.
    fn version(&self, table: u32) -> usize {
        let unread = Tag::column(table, b"unread");
        let visible = (self.transactions.iter().enumerate())
            .filter(|(_, it)| **it == (table, State::Visible));
        visible.filter(|it| change(it.0, table) != unread).count()
    }

    fn reply(&self, table: u32) -> [usize; 2] {
        [self.version(table), self.version(CATALOG)]
    }

    fn snapshot(&self) -> Snapshot {
        let is_finished = |it: &(u32, State)| matches!(it.1, State::Visible | State::Aborted);
        let end = (self.transactions.iter().rposition(is_finished)).map_or(0, |it| it + 1);
        let running = self.open().filter(|it| *it < end).map(|it| self.xid(it));
        Snapshot::new(self.xid(end), running.collect())
    }

    fn step(&mut self, dice: &mut Dice) {
        let open = Vec::from_iter(self.open());
        let Some(index) = dice
            .pick(&open)
            .filter(|_| open.len() > 2 || dice.chance(700))
        else {
            let table = dice.pick(&TABLES).filter(|_| dice.chance(920));
            return (self.transactions).push((table.unwrap_or(CATALOG), State::Running));
        };
        let state = &mut self.transactions[index].1;
        *state = match *state {
            State::Running if dice.chance(100) => State::Aborted,
            State::Running => {
                self.wal.push(index);
                State::Logged
            }
            _ if dice.chance(500) => State::Logged,
            _ => State::Visible,
        };
    }
}

/// What a client's read waits for. The server's part of a round and the proxy's are separate steps.
enum Phase {
    Profile(Moment),
    Profiled(Basis, usize),
    Probe(Basis, usize),
    Position(Basis, usize, Snapshot),
    Probed(Basis, usize, Sight),
    Execution(usize, Moment),
    Executed(usize, Moment, [usize; 2]),
}

/// The version of the catalog that its profile has seen, its stamp, and its reply.
type Entry = (usize, Moment, [usize; 2]);

struct Read {
    key: (usize, usize),
    /// What was visible when it arrived.
    least: [usize; 2],
    phase: Phase,
}

#[derive(Default)]
struct World {
    bug: Option<Bug>,
    database: Database,
    /// The reader's log, its era, the records that it has decoded, and the migrations among them.
    log: Log,
    era: u64,
    decoded: usize,
    migrations: Vec<usize>,
    update: Option<Update>,
    cursor: String,
    freshness: Freshness,
    /// By login and table. A profile has the version of the catalog that it has seen.
    profiles: [[Option<(Basis, usize)>; 2]; 2],
    entries: [[Option<Entry>; 2]; 2],
    reads: VecDeque<Read>,
    counts: Counts,
}

impl World {
    fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    /// A new reader can start at a later position, but its first update is a gap.
    fn decode(&mut self, dice: &mut Dice) {
        let (database, is_restart) = (&self.database, dice.chance(10));
        let end = dice.within(self.decoded as u64..database.wal.len() as u64 + 1) as usize;
        let mut commits = Vec::new();
        for index in database.wal[self.decoded..end].iter().copied() {
            let (xid, table) = (database.xid(index) as u32, database.transactions[index].0);
            if table == CATALOG {
                self.migrations.push(index);
            } else if table != TABLES[3] {
                let mut changes = Changes::default();
                changes.add(change(index, table));
                commits.push(changes.commit(xid));
            }
        }
        if is_restart {
            (self.log, self.era) = (Log::default(), self.era + 1);
            commits.clear();
        }
        let is_invisible = |it: &usize| database.transactions[*it].1 != State::Visible;
        let progress = Progress {
            position: 100 * end as u64,
            catalog: self.migrations.len() as u64,
            is_migrating: self.migrations.iter().any(is_invisible)
                && self.bug != Some(Bug::IgnoresInvisibleMigration),
            is_guarded: true,
        };
        self.decoded = end;
        self.log.append(commits, progress);
    }

    fn feed(&mut self) {
        let Some(mut update) = self.update.take() else {
            return self.update = Some(self.log.update(self.era, &self.cursor, Origin::default));
        };
        if update.origin.is_some() {
            self.count("gap");
        }
        if self.bug == Some(Bug::IgnoresGap) {
            update.origin = None;
        }
        self.freshness.apply(&update);
        self.cursor = update.cursor;
    }

    fn arrive(&mut self, dice: &mut Dice) -> Option<Read> {
        let (login, table) = (dice.within(0..2) as usize, dice.within(0..2) as usize);
        let profile = (self.profiles[login][table].clone())
            .filter(|(it, _)| self.freshness.is_valid(LOGINS[login], it.moment));
        Some(Read {
            key: (login, table),
            least: self.database.reply(TABLES[table]),
            phase: match profile {
                Some((basis, catalog)) => Phase::Probe(basis, catalog),
                None => Phase::Profile(self.freshness.begin_lookup(LOGINS[login])?),
            },
        })
    }

    fn advance(&mut self, read: Read, dice: &mut Dice) -> Result<Option<Read>, String> {
        let ((login, table), database) = (read.key, &self.database);
        let phase = match read.phase {
            Phase::Profile(moment) => {
                let writers = (database.open())
                    .filter(|it| database.transactions[*it].0 == TABLES[table])
                    .filter(|_| self.bug != Some(Bug::IgnoresWriters));
                let mut tags = vec![change(0, TABLES[table]), change(1, TABLES[table])];
                tags.pop_if(|_| self.bug == Some(Bug::IgnoresUpdates));
                let basis = Basis {
                    moment,
                    tags,
                    tables: vec![TABLES[table]],
                    writers: writers.map(|it| database.xid(it) as u32).collect(),
                };
                Phase::Profiled(basis, database.version(CATALOG))
            }
            Phase::Profiled(basis, catalog) => {
                self.profiles[login][table] = Some((basis.clone(), catalog));
                Phase::Probe(basis, catalog)
            }
            Phase::Probe(basis, catalog) => Phase::Position(basis, catalog, database.snapshot()),
            Phase::Position(basis, catalog, snapshot) => {
                let position = 100 * database.wal.len() as u64 + dice.within(0..2) * 24;
                Phase::Probed(basis, catalog, Sight { snapshot, position })
            }
            Phase::Probed(basis, catalog, sight) => {
                let entry = self.entries[login][table].filter(|it| it.0 == catalog);
                let judge =
                    |it: (_, _, _)| self.freshness.judge(LOGINS[login], &basis, it.1, &sight);
                match (entry.map(judge), entry) {
                    (Some(Verdict::Behind), _) if self.bug != Some(Bug::ServesWhileBehind) => {
                        self.count("behind");
                        if dice.chance(300) {
                            return Ok(None);
                        }
                        Phase::Probed(basis, catalog, sight)
                    }
                    (Some(Verdict::Current | Verdict::Behind), Some((_, _, reply))) => {
                        self.count("hit");
                        let is_fresh = reply[0] >= read.least[0] && reply[1] >= read.least[1];
                        let stale = || format!("{reply:?} was served after {:?}", read.least);
                        return is_fresh.then_some(None).ok_or_else(stale);
                    }
                    _ => match self.freshness.stamp(LOGINS[login], &basis, &sight) {
                        Some(stamp) => Phase::Execution(catalog, stamp),
                        None if self.bug == Some(Bug::IgnoresInvisibleCommits) => {
                            Phase::Execution(catalog, self.freshness.now())
                        }
                        None => {
                            self.count("no stamp");
                            return Ok(None);
                        }
                    },
                }
            }
            Phase::Execution(catalog, stamp) => {
                Phase::Executed(catalog, stamp, database.reply(TABLES[table]))
            }
            Phase::Executed(catalog, stamp, reply) => {
                self.entries[login][table] = Some((catalog, stamp, reply));
                return Ok(None);
            }
        };
        Ok(Some(Read { phase, ..read }))
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<Counts, String> {
    let (mut dice, mut world) = (Dice::new(seed), World::default());
    // The IDs wrap around.
    (world.bug, world.database.first_xid) = (bug, (7 << 32) - dice.within(0..60));
    let (write_rate, feed_rate) = (dice.within(10..120) as u32, dice.within(30..400) as u32);
    for _ in 0..STEPS {
        if dice.chance(write_rate) {
            world.database.step(&mut dice);
        } else if dice.chance(feed_rate / 3) {
            world.decode(&mut dice);
        } else if dice.chance(feed_rate) {
            world.feed();
        } else {
            let read = match world.reads.remove(dice.within(0..3) as usize) {
                Some(read) => {
                    (world.advance(read, &mut dice)).map_err(|it| format!("seed {seed}: {it}"))?
                }
                None => world.arrive(&mut dice),
            };
            world.reads.extend(read);
        }
    }
    Ok(world.counts)
}

#[test]
fn no_history_of_a_proxys_store_violates_a_guarantee() {
    let expected = ["hit", "behind", "no stamp", "gap"];
    assert_no_violation(|seed, _| run(seed, None), HISTORIES, &expected);
}

#[test]
fn each_mistake_in_a_proxys_store_is_noticed() {
    for bug in [
        Bug::IgnoresWriters,
        Bug::IgnoresInvisibleCommits,
        Bug::IgnoresInvisibleMigration,
        Bug::IgnoresGap,
        Bug::IgnoresUpdates,
        Bug::ServesWhileBehind,
    ] {
        let is_noticed = (0..10 * HISTORIES).any(|seed| run(seed, Some(bug)).is_err());
        assert!(is_noticed, "{bug:?}");
    }
}
