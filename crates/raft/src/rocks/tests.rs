//! Tests of the RocksDB disk: conformance, corruption and locking.

use std::fs;

use fastrand::Rng;
use tempfile::TempDir;

use super::*;
use crate::log::conformance::{self, Machine};
use crate::log::{Ident, Log, OpenError};
use gcache_types::ids::{ClusterId, Incarnation, NodeId};
use raft::eraftpb::{Entry, HardState};

/// Models process crashes in a temporary directory. Unsynced writes survive in the page cache.
struct ProcessCrash(TempDir);

impl ProcessCrash {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }
}

impl Machine for ProcessCrash {
    type Disk = RocksDisk;

    fn start(&mut self) -> RocksDisk {
        RocksDisk::open_now(self.0.path()).unwrap()
    }

    fn cut_power(&mut self, _: &mut Rng) -> usize {
        0
    }
}

fn put(key: &str, value: &[u8]) -> Batch {
    let mut batch = Batch::new();
    batch.put(Column::Meta, key, value);
    batch
}

/// Creates and closes a database with `rows` synced batches, each of one `Meta` row.
fn database_with_rows(rows: usize) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    let mut disk = RocksDisk::open_now(root.path()).unwrap();
    for row in 0..rows {
        let value = [b'v'; 200];
        disk.write(&put(&format!("row {row}"), &value), true)
            .unwrap();
    }
    root
}

/// The newest file with the suffix `suffix`.
fn newest(root: &TempDir, suffix: &str) -> PathBuf {
    let files = fs::read_dir(root.path()).unwrap().map(|file| file.unwrap());
    let found = files
        .map(|file| file.path())
        .filter(|path| path.to_str().unwrap().ends_with(suffix));
    found.max().unwrap()
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

#[test]
fn the_log_matches_rafts_own_storage() {
    for seed in 0..10 {
        conformance::check(&mut ProcessCrash::new(), seed, 60);
    }
}

#[test]
fn a_torn_tail_is_tolerated() {
    let root = database_with_rows(10);
    change(&newest(&root, ".log"), |wal| {
        let new_length = wal.len() - 100;
        wal.truncate(new_length);
    });
    let disk = RocksDisk::open_now(root.path()).unwrap();
    assert_eq!(disk.rows(Column::Meta).unwrap().len(), 9);
}

#[test]
fn a_flipped_bit_in_the_middle_is_refused_and_nothing_is_repaired() {
    let root = database_with_rows(10);
    let wal = newest(&root, ".log");
    change(&wal, |wal| {
        let middle = wal.len() / 2;
        wal[middle] ^= 1;
    });
    let before = fs::read(&wal).unwrap();
    for _ in 0..2 {
        let error = RocksDisk::open_now(root.path()).unwrap_err();
        assert!(matches!(error, RocksError::Corrupt { .. }), "{error}");
        assert_eq!(fs::read(&wal).unwrap(), before);
    }
}

#[test]
fn a_flipped_bit_in_the_last_record_is_refused() {
    let root = database_with_rows(10);
    change(&newest(&root, ".log"), |wal| {
        let last = wal.len() - 100;
        wal[last] ^= 1;
    });
    let error = RocksDisk::open_now(root.path()).unwrap_err();
    assert!(matches!(error, RocksError::Corrupt { .. }), "{error}");
}

/// RocksDB itself treats an excessive length as a torn write, and discards the later records.
#[test]
fn a_flipped_bit_in_the_length_of_a_record_hides_nothing_that_follows() {
    let root = database_with_rows(10);
    let wal = newest(&root, ".log");
    let intact = fs::read(&wal).unwrap();
    let (mut offset, mut records) = (0, 0);
    let length = |offset: usize| {
        7 + usize::from(u16::from_le_bytes([intact[offset + 4], intact[offset + 5]]))
    };
    while offset + length(offset) < intact.len() {
        for bit in 0..16 {
            change(&wal, |wal| wal[offset + 4 + bit / 8] ^= 1 << (bit % 8));
            let opened = RocksDisk::open_now(root.path());
            let is_refused = matches!(opened, Err(RocksError::Corrupt { .. }));
            assert!(is_refused, "bit {bit} of record {records}");
            fs::write(&wal, &intact).unwrap();
        }
        offset += length(offset);
        records += 1;
    }
    assert!(records >= 9, "{records}");
    let disk = RocksDisk::open_now(root.path()).unwrap();
    assert_eq!(disk.rows(Column::Meta).unwrap().len(), 10);
}

#[test]
fn a_lock_is_distinguished_from_other_errors() {
    for (message, expected) in [
        (
            "IO error: While lock file: /d/LOCK: Resource temporarily unavailable",
            true,
        ),
        (
            "IO error: While lock file: /d/LOCK: No locks available",
            true,
        ),
        (
            "IO error: lock hold by current process, acquire time 1 acquiring thread 2: /d/LOCK: No locks available",
            true,
        ),
        (
            "IO error: While lock file: /d/LOCK: Permission denied",
            false,
        ),
        (
            "IO error: While open a file for appending: /d/1.log: Resource temporarily unavailable",
            false,
        ),
        ("Corruption: Resource temporarily unavailable: lock", false),
    ] {
        assert_eq!(is_lock_error(message), expected, "{message}");
    }
}

#[test]
fn a_flipped_bit_in_a_table_is_refused() {
    let root = database_with_rows(10);
    let disk = RocksDisk::open_now(root.path()).unwrap();
    disk.db.flush_cf(disk.family(Column::Meta)).unwrap();
    drop(disk);
    change(&newest(&root, ".sst"), |table| table[20] ^= 1);
    let error = RocksDisk::open_now(root.path()).unwrap_err();
    assert!(matches!(error, RocksError::Corrupt { .. }), "{error}");
}

#[test]
fn a_foreign_database_is_rejected() {
    let root = database_with_rows(1);
    let mut options = Options::default();
    options.create_missing_column_families(true);
    drop(DB::open_cf(&options, root.path(), ["default", "log", "meta", "other"]).unwrap());
    let error = RocksDisk::open_now(root.path()).unwrap_err();
    // The database may belong to a newer version, so it is not quarantined.
    assert!(matches!(error, RocksError::Unknown { .. }), "{error}");
    let found = OpenOutcome::<()>::from(error);
    assert!(matches!(found, OpenOutcome::Unusable(_)), "{found:?}");
}

#[test]
fn a_log_with_a_gap_is_rejected() {
    let root = tempfile::tempdir().unwrap();
    let ident = Ident {
        cluster: ClusterId(1),
        node: NodeId(1),
        incarnation: Incarnation(0),
    };
    let mut disk = RocksDisk::open_now(root.path()).unwrap();
    Log::join(&mut disk, &ident).unwrap();
    let mut log = Log::open(disk).unwrap();
    let entries: Vec<Entry> = (1..=3)
        .map(|index| Entry {
            index,
            term: 1,
            ..Entry::default()
        })
        .collect();
    let hard = HardState {
        term: 1,
        ..HardState::default()
    };
    log.persist(None, &entries, Some(&hard), true).unwrap();
    drop(log);
    let mut disk = RocksDisk::open_now(root.path()).unwrap();
    let mut batch = Batch::new();
    batch.delete_range(Column::Log, 2_u64.to_be_bytes(), 3_u64.to_be_bytes());
    disk.write(&batch, true).unwrap();
    let error = Log::open(disk).unwrap_err();
    assert_eq!(
        error,
        OpenError::Corrupt("entry 3 is out of order after entry 1".to_owned())
    );
}

#[test]
fn a_path_that_cannot_be_a_directory_is_an_error() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let error = RocksDisk::open_now(&file.path().join("log")).unwrap_err();
    assert!(matches!(error, RocksError::Failed { .. }), "{error}");
}

#[test]
fn rocksdb_writes_no_info_log_to_the_directory() {
    let root = database_with_rows(1);
    assert!(!root.path().join("LOG").exists());
}

#[tokio::test(start_paused = true)]
async fn opening_waits_for_a_lock() {
    let root = tempfile::tempdir().unwrap();
    let holder = RocksDisk::open_now(root.path()).unwrap();
    let waiting = async { RocksDisk::open(root.path(), &Shutdown::new()).await };
    let releasing = async {
        tokio::time::sleep(Duration::from_secs(60)).await;
        drop(holder);
    };
    let (opened, ()) = tokio::join!(waiting, releasing);
    assert!(opened.is_ok(), "{opened:?}");
}

#[tokio::test(start_paused = true)]
async fn a_held_lock_is_an_error_after_the_timeout() {
    let root = tempfile::tempdir().unwrap();
    let _holder = RocksDisk::open_now(root.path()).unwrap();
    let started_at = Instant::now();
    let result = RocksDisk::open(root.path(), &Shutdown::new()).await;
    let reason = result.unwrap_err().to_string();
    assert!(
        reason.contains("still locked by another process after 180s"),
        "{reason}"
    );
    assert_eq!(started_at.elapsed().as_secs(), LOCK_PATIENCE.as_secs());
}

#[tokio::test(start_paused = true)]
async fn shutdown_cancels_the_wait_for_a_lock() {
    let root = tempfile::tempdir().unwrap();
    let _holder = RocksDisk::open_now(root.path()).unwrap();
    let shutdown = Shutdown::new();
    let stopping = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        shutdown.begin();
    };
    let started_at = Instant::now();
    let (stopped, ()) = tokio::join!(RocksDisk::open(root.path(), &shutdown), stopping);
    assert!(matches!(stopped, Err(RocksError::Stopped { .. })));
    assert!(started_at.elapsed() < LOCK_BACKOFF_MAX);
}
