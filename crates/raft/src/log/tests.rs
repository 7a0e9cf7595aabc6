//! Tests of the Raft log on an in-memory disk: validation, `Storage` and the conformance suite.

use std::collections::BTreeMap;
use std::sync::Arc;

use fastrand::Rng;
use parking_lot::Mutex;
use raft::{GetEntriesContext, Storage, StorageError};

use super::conformance::{self, Machine};
use super::rows::FORMAT;
use super::*;
use crate::disk::{Column, Row, Write};
use gcache_types::ids::{ClusterId, NodeId};

/// All batches ever written, and how many of them are synced.
#[derive(Debug, Default)]
struct WriteHistory {
    batches: Vec<Batch>,
    synced: usize,
    is_failing: bool,
}

/// An in-memory disk. Clones share the contents.
#[derive(Clone, Debug, Default)]
struct MemoryDisk(Arc<Mutex<WriteHistory>>);

impl MemoryDisk {
    /// A disk with these batches.
    fn from_batches(batches: &[Batch]) -> Self {
        let disk = Self::default();
        disk.0.lock().batches = batches.to_vec();
        disk
    }

    /// Returns a copy with the row set to `value`, or deleted for `None`.
    fn with(&self, column: Column, key: &[u8], value: Option<Vec<u8>>) -> Self {
        let mut batch = Batch::new();
        match value {
            Some(value) => batch.put(column, key, value),
            None => batch.delete_range(column, key, [key, &[0]].concat()),
        }
        let mut batches = self.0.lock().batches.clone();
        batches.push(batch);
        Self::from_batches(&batches)
    }

    fn value(&self, column: Column, key: &[u8]) -> Vec<u8> {
        let rows = self.rows(column).unwrap();
        rows.into_iter().find(|row| row.0 == key).unwrap().1
    }
}

impl Disk for MemoryDisk {
    fn rows(&self, column: Column) -> Result<Vec<Row>, DiskError> {
        let mut rows = BTreeMap::new();
        for write in self.0.lock().batches.iter().flat_map(Batch::writes) {
            match write {
                Write::Put {
                    column: write_column,
                    key,
                    value,
                } if *write_column == column => {
                    rows.insert(key.clone(), value.clone());
                }
                Write::DeleteRange {
                    column: write_column,
                    from,
                    to,
                } if *write_column == column => rows.retain(|key, _| key < from || key >= to),
                _ => {}
            }
        }
        Ok(rows.into_iter().collect())
    }

    fn write(&mut self, batch: &Batch, is_synced: bool) -> Result<(), DiskError> {
        let mut history = self.0.lock();
        if history.is_failing {
            return Err(DiskError::new("no space left on device"));
        }
        history.batches.push(batch.clone());
        if is_synced {
            history.synced = history.batches.len();
        }
        Ok(())
    }
}

impl Machine for MemoryDisk {
    type Disk = Self;

    fn start(&mut self) -> Self {
        self.clone()
    }

    fn cut_power(&mut self, rng: &mut Rng) -> usize {
        let mut history = self.0.lock();
        let lost = rng.usize(..=history.batches.len() - history.synced);
        let surviving = history.batches.len() - lost;
        history.batches.truncate(surviving);
        lost
    }
}

const CLUSTER: ClusterId = ClusterId(0xA1B2);

fn ident() -> Ident {
    Ident {
        cluster: CLUSTER,
        node: NodeId(1),
        incarnation: Incarnation(0),
    }
}

fn snapshot(index: u64, term: u64, voters: &[u64]) -> Snapshot {
    let mut snapshot = Snapshot {
        data: format!("state at {index}").into_bytes(),
        ..Snapshot::default()
    };
    snapshot.mut_metadata().index = index;
    snapshot.mut_metadata().term = term;
    snapshot.mut_metadata().mut_conf_state().voters = voters.to_vec();
    snapshot
}

fn entry(index: u64, term: u64) -> Entry {
    Entry {
        index,
        term,
        data: vec![1; 10],
        ..Entry::default()
    }
}

fn hard(term: u64, vote: u64, commit: u64) -> HardState {
    HardState { term, vote, commit }
}

/// A bootstrapped log with entries 2 to 5 and commit index 4, and its disk.
fn log() -> (Log<MemoryDisk>, MemoryDisk) {
    let mut disk = MemoryDisk::default();
    Log::found(&mut disk, &ident(), &snapshot(1, 1, &[1])).unwrap();
    let mut log = Log::open(disk.clone()).unwrap();
    let entries: Vec<Entry> = (2..6).map(|index| entry(index, 1)).collect();
    log.persist(None, &entries, Some(&hard(1, 1, 4)), true)
        .unwrap();
    (log, disk)
}

fn open_error(disk: &MemoryDisk) -> String {
    Log::open(disk.clone()).unwrap_err().to_string()
}

#[test]
fn the_log_matches_rafts_own_storage_across_restarts_and_power_loss() {
    for seed in 0..200 {
        conformance::check(&mut MemoryDisk::default(), seed, 60);
    }
}

#[test]
fn the_log_opens_after_a_crash_between_any_two_writes() {
    for seed in 0..20 {
        let mut disk = MemoryDisk::default();
        conformance::check(&mut disk, seed, 60);
        let batches = disk.0.lock().batches.clone();
        for count in 1..=batches.len() {
            let opened = Log::open(MemoryDisk::from_batches(&batches[..count]));
            assert!(opened.is_ok(), "seed {seed}, batch {count}: {opened:?}");
        }
    }
}

#[test]
fn a_disk_without_rows_is_empty_and_one_with_rows_is_occupied() {
    let mut disk = MemoryDisk::default();
    assert_eq!(Log::open(disk.clone()).unwrap_err(), OpenError::Empty);
    Log::join(&mut disk, &ident()).unwrap();
    let result = Log::join(&mut disk, &ident());
    assert_eq!(result, Err(OpenError::Occupied));
    let bootstrapped = Log::found(&mut disk, &ident(), &snapshot(1, 1, &[1]));
    assert_eq!(bootstrapped, Err(OpenError::Occupied));
}

#[test]
fn bootstrap_rejects_an_invalid_snapshot() {
    for invalid in [
        snapshot(0, 1, &[1]),
        snapshot(1, 0, &[1]),
        snapshot(1, 1, &[]),
        snapshot(u64::MAX, 1, &[1]),
    ] {
        let mut disk = MemoryDisk::default();
        let bootstrapped = Log::found(&mut disk, &ident(), &invalid);
        assert!(
            matches!(bootstrapped, Err(OpenError::Unfit(_))),
            "{invalid:?}"
        );
        assert_eq!(Log::open(disk).unwrap_err(), OpenError::Empty);
    }
}

#[test]
fn opening_increments_and_syncs_the_incarnation() {
    let (log, disk) = log();
    assert_eq!(log.ident().incarnation, Incarnation(1));
    drop(log);
    let reopened = Log::open(disk.clone()).unwrap();
    assert_eq!(reopened.ident().incarnation, Incarnation(2));
    assert_eq!(reopened.ident().cluster, CLUSTER);
    assert_eq!((reopened.writes(), reopened.syncs()), (1, 1));
    let history = disk.0.lock();
    assert_eq!(history.synced, history.batches.len());
}

#[test]
fn any_flipped_bit_of_any_row_is_refused() {
    let (_, disk) = log();
    for column in Column::ALL {
        for (key, value) in disk.rows(column).unwrap() {
            for bit in 0..value.len() * 8 {
                let mut flipped = value.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                let reason = open_error(&disk.with(column, &key, Some(flipped)));
                assert!(reason.ends_with("has an invalid checksum"), "{reason}");
            }
            let short = disk.with(column, &key, Some(Vec::new()));
            assert!(open_error(&short).ends_with("has an invalid checksum"));
        }
    }
}

#[test]
fn a_row_under_the_wrong_key_is_rejected() {
    let (_, disk) = log();
    let third = disk.value(Column::Log, &3_u64.to_be_bytes());
    let moved = disk.with(Column::Log, &4_u64.to_be_bytes(), Some(third));
    assert_eq!(
        open_error(&moved),
        "the Raft log is corrupt: entry 4 has an invalid checksum"
    );
}

#[test]
fn a_missing_row_is_refused() {
    let (_, disk) = log();
    for (key, _) in disk.rows(Column::Meta).unwrap() {
        let reason = open_error(&disk.with(Column::Meta, &key, None));
        assert!(reason.starts_with("the Raft log is corrupt: "), "{reason}");
    }
    let hole = disk.with(Column::Log, &3_u64.to_be_bytes(), None);
    assert_eq!(
        open_error(&hole),
        "the Raft log is corrupt: entry 4 is out of order after entry 2"
    );
    let unknown = disk.with(Column::Meta, b"novel", Some(Vec::new()));
    assert_eq!(
        open_error(&unknown),
        "the Raft log is corrupt: unknown row novel"
    );
}

#[test]
fn an_unknown_format_is_reported() {
    let (_, disk) = log();
    let mut batch = Batch::new();
    let next = (FORMAT + 1).to_le_bytes().to_vec();
    rows::put(&mut batch, Column::Meta, rows::FORMAT_KEY, next);
    disk.0.lock().batches.push(batch);
    let error = Log::open(disk).unwrap_err();
    let (found, known) = (FORMAT + 1, FORMAT);
    assert_eq!(error, OpenError::Format { found, known });
}

#[test]
fn rows_that_contradict_each_other_are_refused() {
    let position = |index, term| Position { index, term };
    let cases: [(&str, HardState, Position, Snapshot); 7] = [
        (
            "commit index 6 is outside the range",
            hard(1, 0, 6),
            position(1, 1),
            snapshot(1, 1, &[1]),
        ),
        (
            "commit index 1 is outside the range",
            hard(1, 0, 1),
            position(1, 1),
            snapshot(3, 1, &[1]),
        ),
        (
            "the current term 0 is lower",
            hard(0, 0, 4),
            position(1, 1),
            snapshot(1, 1, &[1]),
        ),
        (
            "before its snapshot",
            hard(1, 0, 4),
            position(1, 1),
            snapshot(6, 1, &[1]),
        ),
        (
            "beyond its snapshot at",
            hard(3, 0, 4),
            position(1, 1),
            snapshot(3, 0, &[1]),
        ),
        (
            "entry 2 is out of order after entry 2",
            hard(1, 0, 4),
            position(2, 1),
            snapshot(3, 1, &[1]),
        ),
        (
            "has no voters",
            hard(1, 0, 4),
            position(1, 1),
            snapshot(1, 1, &[]),
        ),
    ];
    for (reason, hard, truncated, snapshot) in cases {
        let (_, disk) = log();
        let mut batch = Batch::new();
        rows::put_message(&mut batch, rows::HARD_KEY, &hard);
        rows::put_message(&mut batch, rows::SNAPSHOT_KEY, &snapshot);
        rows::put_truncated(&mut batch, truncated);
        disk.0.lock().batches.push(batch);
        assert!(
            open_error(&disk).contains(reason),
            "{reason}: {}",
            open_error(&disk)
        );
    }
}

#[test]
fn entries_with_decreasing_terms_are_rejected() {
    let (mut log, _) = log();
    let decreasing = [entry(6, 1), entry(7, 0)];
    let error = log.persist(None, &decreasing, None, true).unwrap_err();
    assert_eq!(
        error.0,
        "Raft log write rejected: entry 7 has term 0, lower than the previous entry's term 1"
    );
}

#[test]
fn a_write_that_would_corrupt_the_log_is_rejected_and_changes_nothing() {
    let (mut log, disk) = log();
    let before = (log.bounds().last, log.hard_state().clone(), log.writes());
    let results = [
        log.persist(None, &[entry(7, 1)], None, true),
        log.persist(None, &[entry(4, 1)], None, true),
        log.persist(None, &[entry(6, 1), entry(8, 1)], None, true),
        log.persist(None, &[entry(6, 2)], None, true),
        log.persist(None, &[], Some(&hard(1, 1, 6)), true),
        log.persist(None, &[], Some(&hard(1, 2, 4)), true),
        log.persist(None, &[], Some(&hard(1, 0, 4)), true),
        log.persist(None, &[], Some(&hard(0, 1, 4)), true),
        log.persist(Some(&snapshot(3, 1, &[1])), &[], None, true),
        log.persist(Some(&snapshot(0, 1, &[1])), &[], None, true),
        log.persist(Some(&snapshot(9, 1, &[1])), &[entry(11, 1)], None, true),
        log.persist_commit(6),
        log.compact(snapshot(6, 1, &[1]), 0),
        log.compact(snapshot(3, 2, &[1]), 0),
    ];
    for (case, result) in results.into_iter().enumerate() {
        let reason = result.unwrap_err().0;
        assert!(
            reason.starts_with("Raft log write rejected: "),
            "case {case}: {reason}"
        );
    }
    let after = (log.bounds().last, log.hard_state().clone(), log.writes());
    assert_eq!(after, before);
    assert!(Log::open(disk).is_ok());
}

#[test]
fn neither_memory_nor_disk_changes_after_a_disk_failure() {
    let (mut log, disk) = log();
    disk.0.lock().is_failing = true;
    let failed = log.persist(None, &[entry(6, 2)], Some(&hard(2, 1, 5)), true);
    assert_eq!(failed, Err(DiskError::new("no space left on device")));
    assert_eq!((log.last().index, log.hard_state().term), (5, 1));
    disk.0.lock().is_failing = false;
    let batches = disk.0.lock().batches.len();
    assert_eq!(log.persist_commit(5), failed);
    assert_eq!(disk.0.lock().batches.len(), batches);
}

#[test]
fn a_snapshot_for_a_peer_has_the_applied_state_and_includes_the_peer() {
    let (mut log, _) = log();
    let snapshot_for = |log: &Log<MemoryDisk>, request, to| log.snapshot(request, to);
    let unavailable = Err(raft::Error::Store(
        StorageError::SnapshotTemporarilyUnavailable,
    ));
    assert_eq!(snapshot_for(&log, 0, 1), Ok(snapshot(1, 1, &[1])));
    let mut conf_state = ConfState::from((vec![1], vec![2]));
    conf_state.voters_outgoing = vec![3];
    let encode = |state: &'static [u8]| -> EncodeState { Box::new(|| state.to_vec()) };
    log.set_applied(4, conf_state.clone(), encode(b"four"));
    log.set_applied(3, conf_state, encode(b"three"));
    for to in [1, 2, 3] {
        let built = snapshot_for(&log, 4, to).unwrap();
        assert_eq!(
            (built.get_metadata().index, &built.data[..]),
            (4, &b"four"[..])
        );
        assert_eq!(built.get_metadata().term, 1);
    }
    assert_eq!(
        snapshot_for(&log, 4, 4),
        unavailable,
        "the peer is not a member"
    );
    assert_eq!(
        snapshot_for(&log, 5, 1),
        unavailable,
        "older than the requested index"
    );
    log.set_applied(9, ConfState::from((vec![1], vec![])), encode(b"ahead"));
    assert_eq!(
        snapshot_for(&log, 0, 1),
        unavailable,
        "the index is not in the log"
    );
}

#[test]
fn a_joiner_has_no_snapshot_until_it_has_received_one() {
    let mut disk = MemoryDisk::default();
    Log::join(&mut disk, &ident()).unwrap();
    let mut log = Log::open(disk.clone()).unwrap();
    assert!(log.applied_snapshot().is_none());
    assert!(!log.initial_state().unwrap().initialized());
    assert_eq!((log.first_index(), log.last_index()), (Ok(1), Ok(0)));
    assert_eq!(log.term(0), Ok(0));
    let received = snapshot(40, 3, &[1, 2]);
    let state = hard(3, 0, 40);
    log.persist(Some(&received), &[entry(41, 3)], Some(&state), true)
        .unwrap();
    assert_eq!(log.applied_snapshot(), Some(received.clone()));
    let log = Log::open(disk).unwrap();
    assert_eq!(log.applied_snapshot(), Some(received));
    assert_eq!((log.first_index(), log.last_index()), (Ok(41), Ok(41)));
}

#[test]
fn compaction_keeps_a_tail_and_never_goes_back() {
    let (mut log, disk) = log();
    log.compact(snapshot(5, 1, &[1]), 2).unwrap();
    assert_eq!((log.first_index(), log.hard_state().commit), (Ok(4), 5));
    assert_eq!(disk.rows(Column::Log).unwrap().len(), 2);
    let writes = log.writes();
    log.compact(snapshot(4, 1, &[1]), 0).unwrap();
    assert_eq!((log.writes(), log.snapshot_meta().index), (writes, 5));
    log.persist(None, &[entry(6, 1)], None, true).unwrap();
    log.compact(snapshot(6, 1, &[1]), 0).unwrap();
    let log = Log::open(disk).unwrap();
    assert_eq!((log.first_index(), log.last_index()), (Ok(7), Ok(6)));
    assert_eq!(log.term(6), Ok(1));
}

#[test]
fn out_of_range_entries_are_reported_without_a_panic() {
    let (log, _) = log();
    let entries = |low, high| log.entries(low, high, None, GetEntriesContext::empty(false));
    assert_eq!(
        entries(1, 3),
        Err(raft::Error::Store(StorageError::Compacted))
    );
    for (low, high) in [(2, 7), (6, 7), (4, 2), (9, 9)] {
        let unavailable = Err(raft::Error::Store(StorageError::Unavailable));
        assert_eq!(entries(low, high), unavailable, "{low}..{high}");
    }
    assert_eq!(entries(6, 6), Ok(Vec::new()));
}
