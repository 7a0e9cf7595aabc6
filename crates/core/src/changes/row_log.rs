//! The rows and keys that recent commits have changed, for the revalidation of a statement's results. Pure.
//!
//! Whatever invalidates a version of a logged dependency is recorded here, as rows or as an unknown change. Every limit
//! turns rows into an unknown change.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use super::Lsn;
use gcache_sql::dependencies::key_plan::KeyColumns;
use gcache_types::ids::GroupId;

/// The old and new rows as JSON objects, each followed by a comma.
pub type RowLogs = Logs<String, { 256 << 10 }>;

/// The hashes of the old and new keys. A log has room for about 12,000 small commits.
pub type KeyLogs = Logs<KeyColumns, { 1 << 20 }>;

/// The limit of all committed rows, and again of all uncommitted ones.
const MAX_TOTAL_BYTES: usize = 16 << 20;

/// What a commit costs in addition to its rows.
const COMMIT_BYTES: usize = 64;

/// A group, and the ID of one of its admitted dependencies.
pub type LogId = (GroupId, u64);

/// A log for each dependency, with columns of the type `C`. `MAX_LOG_BYTES` limits one dependency's rows, in committed
/// transactions and in each open one.
#[derive(Default)]
pub struct Logs<C, const MAX_LOG_BYTES: usize> {
    logs: HashMap<LogId, Log<C>>,
    open: HashMap<u32, Transaction>,
    committed_bytes: usize,
    open_bytes: usize,
}

struct Log<C> {
    columns: BTreeSet<C>,
    /// It has the rows of all commits that end after this position.
    complete_after: Lsn,
    /// The end of each commit, and its rows.
    commits: VecDeque<(Lsn, Box<[u8]>)>,
    bytes: usize,
}

#[derive(Default)]
struct Transaction {
    /// `None` for an unknown change.
    rows: HashMap<LogId, Option<Vec<u8>>>,
    /// Whether a log is newer than the transaction, and so may lack its first rows.
    is_partial: bool,
}

impl<C> Log<C> {
    /// Discards the commits up to `position`, and returns their size.
    fn discard_through(&mut self, position: Lsn) -> usize {
        let before = self.bytes;
        while let Some((_, rows)) = self.commits.pop_front_if(|(end, _)| *end <= position) {
            self.bytes -= rows.len() + COMMIT_BYTES;
        }
        self.complete_after = self.complete_after.max(position);
        if self.commits.is_empty() {
            self.commits.shrink_to_fit();
        }
        before - self.bytes
    }
}

impl<C: Clone + Ord, const MAX_LOG_BYTES: usize> Logs<C, MAX_LOG_BYTES> {
    /// Sets the logged dependencies of a group, with their columns. The stream has reached `position`.
    pub fn set_group(
        &mut self,
        group: GroupId,
        wanted: &BTreeMap<u64, &BTreeSet<C>>,
        position: Lsn,
    ) {
        let is_outdated = |id: &LogId, log: &mut Log<C>| {
            id.0 == group && wanted.get(&id.1) != Some(&&log.columns)
        };
        for (_, log) in self.logs.extract_if(is_outdated) {
            self.committed_bytes -= log.bytes;
        }
        for (id, columns) in wanted {
            self.logs.entry((group, *id)).or_insert_with(|| {
                self.open.values_mut().for_each(|it| it.is_partial = true);
                Log {
                    columns: (*columns).clone(),
                    complete_after: position,
                    commits: VecDeque::new(),
                    bytes: 0,
                }
            });
        }
    }

    /// Must precede a transaction's first change. It may be repeated.
    pub fn begin(&mut self, xid: u32) {
        self.open.entry(xid).or_default();
    }

    /// Records a change. `rows` returns `None` if a value is unknown.
    pub fn record(&mut self, xid: u32, id: LogId, rows: impl FnOnce() -> Option<Vec<u8>>) {
        if !self.logs.contains_key(&id) {
            return;
        }
        let Some(transaction) = self.open.get_mut(&xid) else {
            return;
        };
        let entry = transaction.rows.entry(id).or_insert(Some(Vec::new()));
        let Some(known) = entry else { return };
        self.open_bytes -= known.len();
        let room = MAX_LOG_BYTES.min(MAX_TOTAL_BYTES - self.open_bytes);
        match rows().filter(|rows| known.len() + rows.len() < room) {
            Some(rows) => {
                known.extend(rows);
                self.open_bytes += known.len();
            }
            None => *entry = None,
        }
    }

    /// Discards the rows of an open transaction.
    pub(crate) fn abort(&mut self, xid: u32) {
        self.finish(xid);
    }

    /// Appends a transaction's rows to their logs at `end`, and discards old commits beyond the size limits.
    pub(crate) fn commit(&mut self, xid: u32, end: Lsn) {
        let transaction = self.finish(xid);
        for (id, rows) in transaction.rows {
            let Some(log) = self.logs.get_mut(&id) else {
                continue;
            };
            let Some(rows) = rows else {
                self.committed_bytes -= log.discard_through(end);
                continue;
            };
            log.bytes += rows.len() + COMMIT_BYTES;
            self.committed_bytes += rows.len() + COMMIT_BYTES;
            log.commits.push_back((end, rows.into()));
            while log.bytes > MAX_LOG_BYTES
                && let Some((oldest, _)) = log.commits.front()
            {
                self.committed_bytes -= log.discard_through(*oldest);
            }
        }
        while self.committed_bytes > MAX_TOTAL_BYTES
            && let Some(largest) = self.logs.values_mut().max_by_key(|it| it.bytes)
        {
            self.committed_bytes -= largest.discard_through(end);
        }
        if transaction.is_partial {
            for log in self.logs.values_mut() {
                self.committed_bytes -= log.discard_through(end);
            }
        }
    }

    fn finish(&mut self, xid: u32) -> Transaction {
        let transaction = self.open.remove(&xid).unwrap_or_default();
        self.open_bytes -= (transaction.rows.values().flatten())
            .map(Vec::len)
            .sum::<usize>();
        transaction
    }

    /// The rows of all commits that end after `since`, whose size is subtracted from `room`. `None` unless the log has
    /// them all with `columns`, and they fit.
    pub fn changes_after<'a>(
        &'a self,
        id: LogId,
        since: Lsn,
        mut columns: impl Iterator<Item = &'a C>,
        room: &mut u64,
    ) -> Option<Vec<u8>> {
        let log = self.logs.get(&id).filter(|it| it.complete_after <= since)?;
        let first = log.commits.partition_point(|(end, _)| *end <= since);
        if first < log.commits.len() && !columns.all(|it| log.columns.contains(it)) {
            return None;
        }
        let commits: Vec<&[u8]> = log.commits.range(first..).map(|it| &*it.1).collect();
        *room = room.checked_sub(commits.iter().map(|it| it.len() as u64).sum())?;
        Some(commits.concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);
    const MAX_LOG_BYTES: usize = 256 << 10;

    fn log_columns(logs: &mut RowLogs, ids: u64, columns: &[&str], position: u64) {
        let columns = columns.iter().map(|it| (*it).to_owned()).collect();
        let wanted = (0..ids).map(|id| (id, &columns)).collect();
        logs.set_group(GROUP, &wanted, Lsn(position));
    }

    fn write(logs: &mut RowLogs, xid: u32, id: u64, row: Option<&str>) {
        logs.begin(xid);
        logs.record(xid, (GROUP, id), || row.map(Vec::from));
    }

    fn after(logs: &RowLogs, since: u64) -> Option<String> {
        let (columns, mut room) = (["a".to_owned()], u64::MAX);
        let rows = logs.changes_after((GROUP, 0), Lsn(since), columns.iter(), &mut room);
        rows.map(|it| String::from_utf8(it).unwrap())
    }

    #[test]
    fn rows_are_returned_only_if_no_later_change_is_unknown() {
        let mut logs = RowLogs::default();
        assert_eq!(after(&logs, 10), None);
        log_columns(&mut logs, 1, &["a"], 10);
        assert_eq!(
            (after(&logs, 9), after(&logs, 10).as_deref()),
            (None, Some(""))
        );
        for (xid, row) in [(1, "x"), (2, "aborted"), (1, "y"), (3, "z")] {
            write(&mut logs, xid, 0, Some(row));
        }
        logs.abort(2);
        logs.commit(3, Lsn(20));
        logs.commit(1, Lsn(30));
        assert_eq!(after(&logs, 10).as_deref(), Some("zxy"));
        assert_eq!(after(&logs, 20).as_deref(), Some("xy"));
        write(&mut logs, 4, 0, None);
        write(&mut logs, 4, 0, Some("known"));
        logs.commit(4, Lsn(40));
        assert_eq!(
            (after(&logs, 39), after(&logs, 40).as_deref()),
            (None, Some(""))
        );
        log_columns(&mut logs, 1, &["b"], 40);
        write(&mut logs, 5, 0, Some("other columns"));
        logs.commit(5, Lsn(50));
        assert_eq!(after(&logs, 40), None);
    }

    #[test]
    fn a_transaction_that_is_older_than_a_log_is_an_unknown_change() {
        let mut logs = RowLogs::default();
        write(&mut logs, 1, 0, Some("missed"));
        log_columns(&mut logs, 1, &["a"], 10);
        logs.commit(1, Lsn(20));
        assert_eq!(after(&logs, 10), None);
    }

    #[test]
    fn limits_drop_rows_only_together_with_their_positions() {
        const IDS: u64 = 200;
        let (mut logs, row) = (RowLogs::default(), "x".repeat(MAX_LOG_BYTES / 3));
        log_columns(&mut logs, IDS, &["a"], 0);
        for id in 0..IDS {
            write(&mut logs, 1, id, Some(&row));
            assert!(logs.open_bytes <= MAX_TOTAL_BYTES);
        }
        logs.abort(1);
        for position in 1..=5 {
            write(&mut logs, 1, 0, Some(&row));
            logs.commit(1, Lsn(position));
        }
        assert_eq!(after(&logs, 2), None);
        assert_eq!(after(&logs, 3), Some(format!("{row}{row}")));
        // Full logs make room for a small one.
        for (id, position) in (0..IDS).rev().zip(6..) {
            write(&mut logs, 1, id, Some(if id == 0 { "small" } else { &row }));
            logs.commit(1, Lsn(position));
            assert!(logs.committed_bytes <= MAX_TOTAL_BYTES);
        }
        assert_eq!(after(&logs, IDS + 4).as_deref(), Some("small"));
        log_columns(&mut logs, 0, &[], 5);
        assert_eq!((logs.open_bytes, logs.committed_bytes), (0, 0));
    }
}
