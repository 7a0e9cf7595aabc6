//! Histories in which all groups are statement groups, each with one statement whose argument is a row.
//!
//! The reader deletes version keys instead of mapping rows or resetting a group. `frontend` reads the versions and then
//! the result, and `entries` serves both. The oracle also checks that results stay reachable through an outage.

mod entries;
mod frontend;

use std::collections::BTreeSet;

use gcache_types::ids::GroupId;

use self::entries::Entries;
use self::frontend::StatementRead;
pub(super) use self::frontend::Step;
use super::bugs::Bug;
use super::database::{ROWS, Source, Table};
use super::reads::Key;
use super::world::{Counts, NODES, Topology, World};
use crate::queue::Micros;

/// The rows of version keys are below this, and those of result keys follow.
pub(super) const VERSION_ROWS: usize = (Table::Vendors as usize + 1) * ROWS;

/// The default number of histories.
const HISTORIES: u64 = 200;

/// What a batch of histories must contain to prove anything.
const EXPECTED: [&str; 18] = [
    "plain result hit",
    "strict result hit",
    "result hit without a database",
    "near-cache version",
    "near-cache token version",
    "near-cache result",
    "standby response",
    "promoted copy",
    "eviction",
    "carried version",
    "version carried for a token",
    "retained result",
    "unvouched result",
    "refresh for a version",
    "other derivation",
    "uncached read",
    "continued group",
    "overflow",
];

#[derive(Default)]
pub(super) struct Statements {
    pub(super) is_enabled: bool,
    pub(super) has_admissions: bool,
    pub(super) has_learning: bool,
    /// If set, no entry is ever lost, and none is invalidated after this time.
    pub(super) quiet_from: Option<Micros>,
    pub(super) revisions_stalled_until: Micros,
    pub(super) tokens_paused_until: Micros,
    /// Until when the frontend cannot reach each node.
    pub(super) avoided_until: [Micros; NODES],
    pub(super) entries: Entries,
    reads: Vec<StatementRead>,
    /// The requests that have had a hit since `quiet_from`.
    pub(super) warm: BTreeSet<(Key, usize)>,
}

/// The version that a statement reads for the argument `row`, and that a change of this row deletes.
pub(super) fn version_key(group: GroupId, table: Table, row: usize) -> Key {
    let value = match table {
        Table::Accounts | Table::NewAccounts | Table::Items => row,
        Table::Rates | Table::Products | Table::Vendors => 0,
    };
    let row = table as usize * ROWS + value;
    Key { group, row, id: 0 }
}

/// Stands for the hash of the dependencies, which the group's start commits.
fn derivation(topology: &Topology, group: GroupId) -> Option<Source> {
    let started = topology.view.following(group)?.started;
    started.map(|_| topology.source(group))
}

impl World {
    /// Checks that neither a stopped database nor the gap after it costs a plain read its cached result.
    fn check_reachable(&mut self, request: Key, source: Source, is_hit: bool) {
        let now = self.now();
        let request = (request, source as usize);
        // With admissions, only the accounts are quiet.
        let is_written =
            self.statements.has_admissions && !source.tables().contains(&Table::Accounts);
        if is_written || self.statements.quiet_from.is_none_or(|from| now < from) {
            return;
        }
        if is_hit {
            self.statements.warm.insert(request);
        } else if self.statements.warm.contains(&request) {
            let text = format!("the result of {request:?} is unreachable at {now} µs");
            self.oracle.violation.get_or_insert(text);
        }
    }
}

/// Runs one history. Returns what happened in it, or the first violation.
pub(super) fn run(seed: u64, bug: Option<Bug>) -> Result<Counts, String> {
    let result = World::with_statements(seed, bug).run();
    result.map_err(|violation| format!("seed {seed}: {violation}"))
}

#[test]
fn no_history_of_statements_violates_a_guarantee() {
    super::assert_no_violation(run, HISTORIES, &EXPECTED);
}

#[test]
fn a_seed_determines_its_history() {
    for seed in 0..3 {
        assert_eq!(run(seed, None), run(seed, None));
    }
}
