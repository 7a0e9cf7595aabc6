//! The guarantees: the staleness bound, read-your-writes, and recovery after the faults end.

use gcache_core::changes::Position;
use gcache_types::ids::Partition;

use super::database::{Database, ROWS, Source};
use super::reads::Key;
use super::world::{GROUPS, NODES, World};
use crate::queue::{Micros, SECOND};

/// The `max_staleness` of all groups: the lowest that is allowed.
pub(super) const MAX_STALENESS: Micros = SECOND;

/// When all groups are current, although their slot and their starts have waited for long transactions.
const STARTED_BY: Micros = 2 * SECOND;

/// One version of a key's value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Value {
    source: Source,
    key: usize,
    index: usize,
}

/// A token, and when a client read it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Token {
    pub(super) position: Position,
    pub(super) read_at: Micros,
}

/// What a response must reflect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expectation {
    pub(super) began_at: Micros,
    /// For a strict or token read, the row changes that returned up to this time.
    pub(super) rows_until: Option<Micros>,
}

struct Version {
    parts: [u64; 4],
    since: Micros,
    /// Otherwise it is from DDL or a crash, which only the staleness bound covers.
    is_row_change: bool,
}

pub(super) struct Oracle {
    /// The versions of each key of each source.
    versions: [[Vec<Version>; ROWS]; 4],
    pub(super) tokens: Vec<Token>,
    pub(super) violation: Option<String>,
}

impl Oracle {
    pub(super) fn new(database: &Database) -> Self {
        let mut oracle = Self {
            versions: Default::default(),
            tokens: Vec::new(),
            violation: None,
        };
        oracle.commit_returned(database, 0);
        oracle
    }

    pub(super) fn commit_returned(&mut self, database: &Database, now: Micros) {
        self.record(database, now, true);
        self.tokens.push(Token {
            position: database.position(),
            read_at: now,
        });
    }

    pub(super) fn changed_silently(&mut self, database: &Database, now: Micros) {
        self.record(database, now, false);
    }

    fn record(&mut self, database: &Database, since: Micros, is_row_change: bool) {
        for source in Source::ALL {
            for (key, versions) in self.versions[source as usize].iter_mut().enumerate() {
                let parts = database.value(source, key);
                if versions.last().is_none_or(|last| last.parts != parts) {
                    versions.push(Version {
                        parts,
                        since,
                        is_row_change,
                    });
                }
            }
        }
    }

    /// What a query on the primary returns now.
    pub(super) fn current(&self, source: Source, key: usize) -> Value {
        let index = self.versions[source as usize][key].len() - 1;
        Value { source, key, index }
    }

    /// Checks a response. The mark `behind` excuses it from the bound, but not from `Gcache-After`.
    pub(super) fn check(&mut self, value: Value, expected: Expectation, is_behind: bool) {
        let is_required = |version: &&Version| {
            let is_named = expected.rows_until.is_some_and(|it| version.since <= it);
            is_named && version.is_row_change
                || !is_behind && version.since + MAX_STALENESS < expected.began_at
        };
        let later = &self.versions[value.source as usize][value.key][value.index + 1..];
        if let Some(missed) = later.iter().find(is_required) {
            let since = missed.since;
            let text = format!("stale {value:?}, replaced at {since} µs, for {expected:?}");
            self.violation.get_or_insert(text);
        }
    }
}

impl World {
    /// Checks that a key has a reason to be behind. Even the lowest `max_staleness` must hold in a healthy cluster.
    pub(super) fn check_behind(&mut self, key: Key) {
        let now = self.now();
        if !self.is_disturbed && now > STARTED_BY {
            let text = format!("{key:?} is behind at {now} µs without a fault");
            self.oracle.violation.get_or_insert(text);
        }
    }

    /// Checks that one reader is left, that it has finished all work, and that every key is current.
    pub(super) fn check_recovery(&mut self) -> Result<(), String> {
        let readers = self.sessions.len();
        let Some(session) = self.sessions.values_mut().next().filter(|_| readers == 1) else {
            return Err(format!("{readers} readers are left"));
        };
        let reader = &mut session.reader;
        let (confirmed, bytes) = (reader.confirmed(), reader.pending_bytes());
        if confirmed.0 != self.database.flushed as u64 || bytes != 0 {
            return Err(format!("{bytes} bytes are pending after {confirmed}"));
        }
        for (node, group) in (0..NODES).flat_map(|node| GROUPS.map(|group| (node, group))) {
            let (scope, now) = (self.scope(node, group, Partition(0)), self.clock(node));
            if !self.nodes[node].coverage.is_group_current(&scope, now) {
                return Err(format!("group {group} stays behind on node {node}"));
            }
        }
        Ok(())
    }
}
