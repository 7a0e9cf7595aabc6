//! A disk that persists across restarts: synced writes are durable, and unsynced ones may be lost in a crash.
//!
//! Each start of a node gets a [`Handle`]. A handle fails once its node has crashed or the fuse, a countdown of writes
//! and sends, reaches zero. A crash can therefore fall between any two writes or sends of a turn.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use gcache_raft::disk::{Batch, Column, Disk, DiskError, Row, Write};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::dice::Dice;
use crate::queue::Micros;

/// The rows of a disk, in key order.
pub(crate) type Rows = BTreeMap<(Column, Vec<u8>), Vec<u8>>;

/// The fault injected into the next writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// No fault.
    #[default]
    None,
    /// The next sync fails, and its writes may or may not be durable.
    SyncFails,
    /// The disk is full: nothing is written.
    Full,
    /// Each sync takes this long.
    Slow(Micros),
    /// The next sync takes this long.
    Hangs(Micros),
}

/// A kind of row corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    /// Reads report the corruption, as RocksDB does.
    Reported,
    /// One bit of one row is silently flipped.
    Flipped,
}

/// One node's disk.
#[derive(Clone, Default)]
pub(crate) struct SimDisk(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    synced: Rows,
    /// Unsynced writes, oldest first.
    unsynced: VecDeque<Batch>,
    trouble: Trouble,
    /// Writes and sends left before the node crashes.
    fuse: Option<u32>,
    /// How long the writes of this turn have taken.
    busy: Micros,
    /// The current start. Handles of earlier starts are invalid.
    start: u64,
    /// A failure was reported, so this start may not write again.
    has_failed: bool,
    /// Rows of the log that were deleted in this turn.
    deleted: BTreeMap<Vec<u8>, Vec<u8>>,
    /// A hash of every write so far, and of whether it was synced.
    hash: u64,
    /// How often the synced rows have changed.
    version: u64,
    /// Reads report corruption.
    is_torn: bool,
}

impl SimDisk {
    /// Returns the handle for a new start, and invalidates earlier handles.
    pub(crate) fn open(&self) -> Handle {
        let mut inner = self.0.lock();
        inner.start += 1;
        inner.has_failed = false;
        inner.trouble = Trouble::None;
        inner.fuse = None;
        inner.busy = 0;
        self.handle(inner.start)
    }

    /// Returns a handle for a second process. The first one's handle stays valid.
    pub(crate) fn open_unlocked(&self) -> Handle {
        self.handle(self.0.lock().start)
    }

    fn handle(&self, start: u64) -> Handle {
        Handle {
            disk: self.clone(),
            start,
            keeps_suffixes: false,
        }
    }

    /// The process exited cleanly, which loses no writes.
    pub(crate) fn close(&self) {
        self.0.lock().start += 1;
    }

    /// Corrupts the rows at rest.
    pub(crate) fn damage(&self, damage: Damage, dice: &mut Dice) {
        let mut inner = self.0.lock();
        if damage == Damage::Reported {
            inner.is_torn = true;
            return;
        }
        let count = inner.synced.len() as u64;
        let at = dice.within(0..count) as usize;
        let (_, value) = inner.synced.iter_mut().nth(at).expect("there is a row");
        let bit = dice.within(0..value.len() as u64 * 8);
        value[(bit / 8) as usize] ^= 1 << (bit % 8);
    }

    /// Restores the rows from an earlier copy.
    pub(crate) fn put_back(&self, rows: Rows) {
        let mut inner = self.0.lock();
        inner.start += 1;
        inner.version += 1;
        inner.unsynced.clear();
        inner.synced = rows;
    }

    /// Simulates a power loss, which drops a random suffix of the unsynced batches. A partly written batch is lost
    /// whole. Returns the number of lost batches.
    pub(crate) fn crash(&self, dice: &mut Dice) -> usize {
        let mut inner = self.0.lock();
        inner.start += 1;
        let written = inner.unsynced.len();
        let kept = dice.within(0..written as u64 + 1) as usize;
        inner.unsynced.truncate(kept);
        inner.sync();
        written - kept
    }

    /// Erases the disk.
    pub(crate) fn wipe(&self) {
        let mut inner = self.0.lock();
        inner.start += 1;
        inner.unsynced.clear();
        inner.synced.clear();
    }

    /// Injects a fault into subsequent writes.
    pub(crate) fn trouble(&self, trouble: Trouble) {
        self.0.lock().trouble = trouble;
    }

    /// Makes the node crash after this many more writes and sends.
    pub(crate) fn light(&self, steps: u32) {
        self.0.lock().fuse = Some(steps);
    }

    /// Whether the fuse has reached zero.
    pub(crate) fn is_burnt(&self) -> bool {
        self.0.lock().fuse == Some(0)
    }

    /// Whether a write has failed since the disk was opened.
    pub(crate) fn has_failed(&self) -> bool {
        self.0.lock().has_failed
    }

    /// The fault currently injected into writes.
    pub(crate) fn failure(&self) -> Trouble {
        self.0.lock().trouble
    }

    /// Clears the injected fault and the fuse.
    pub(crate) fn cure(&self) {
        let mut inner = self.0.lock();
        inner.trouble = Trouble::None;
        inner.fuse = None;
    }

    /// Counts one send against the fuse. Returns false if the node crashed before it.
    pub(crate) fn step(&self) -> bool {
        self.0.lock().burn()
    }

    /// How long the writes of this turn took so far.
    pub(crate) fn busy(&self) -> Micros {
        self.0.lock().busy
    }

    /// Begins a turn.
    pub(crate) fn begin(&self) {
        let mut inner = self.0.lock();
        inner.busy = 0;
        inner.deleted.clear();
    }

    /// The row of the log that this turn deleted under `key`, if it did.
    pub(crate) fn deleted(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.0.lock().deleted.get(key).cloned()
    }

    /// The hash of every write so far.
    pub(crate) fn hash(&self) -> u64 {
        self.0.lock().hash
    }

    /// A number that changes whenever the synced rows do.
    pub(crate) fn version(&self) -> u64 {
        self.0.lock().version
    }

    /// Reads the durable rows.
    pub(crate) fn synced<T>(&self, read: impl FnOnce(&Rows) -> T) -> T {
        read(&self.0.lock().synced)
    }
}

impl Inner {
    /// Makes all writes durable.
    fn sync(&mut self) {
        while let Some(batch) = self.unsynced.pop_front() {
            self.version += 1;
            for ((column, key), value) in apply(&mut self.synced, &batch) {
                if column == Column::Log {
                    self.deleted.insert(key, value);
                }
            }
        }
    }

    /// Counts one step. Returns false if the fuse has reached zero.
    fn burn(&mut self) -> bool {
        match &mut self.fuse {
            Some(0) => false,
            Some(left) => {
                *left -= 1;
                *left > 0
            }
            None => true,
        }
    }

    fn write(&mut self, batch: &Batch, is_synced: bool) -> Result<(), DiskError> {
        self.hash = hash(batch, is_synced, self.hash);
        if self.has_failed {
            return Err(DiskError::new("the disk has failed before"));
        }
        // The write that exhausts the fuse still happens: the crash comes after it, before it returns.
        let is_alive = self.burn();
        if self.trouble == Trouble::Full {
            self.has_failed = true;
            return Err(DiskError::new("no space left on the disk"));
        }
        self.unsynced.push_back(batch.clone());
        if !is_alive {
            self.has_failed = true;
            return Err(DiskError::new("the node has crashed"));
        }
        if !is_synced {
            return Ok(());
        }
        match self.trouble {
            Trouble::SyncFails => {
                self.has_failed = true;
                return Err(DiskError::new("fsync failed"));
            }
            Trouble::Slow(takes) => self.busy += takes,
            Trouble::Hangs(takes) => {
                self.busy += takes;
                self.trouble = Trouble::None;
            }
            Trouble::None | Trouble::Full => {}
        }
        self.sync();
        Ok(())
    }
}

/// Applies `batch` to `rows`. Returns the deleted rows.
fn apply(rows: &mut Rows, batch: &Batch) -> Rows {
    let mut deleted = Rows::new();
    for write in batch.writes() {
        match write {
            Write::Put { column, key, value } => {
                rows.insert((*column, key.clone()), value.clone());
            }
            Write::DeleteRange { column, from, to } => {
                if from < to {
                    let range = (*column, from.clone())..(*column, to.clone());
                    let keys: Vec<_> = rows.range(range).map(|(key, _)| key.clone()).collect();
                    for key in keys {
                        let value = rows.remove(&key).expect("the key was just listed");
                        deleted.insert(key, value);
                    }
                }
            }
        }
    }
    deleted
}

/// The hash of a write, chained to `seed`.
fn hash(batch: &Batch, is_synced: bool, seed: u64) -> u64 {
    let mut hash = xxh3_64_with_seed(&[u8::from(is_synced)], seed);
    for write in batch.writes() {
        let (column, key, value) = match write {
            Write::Put { column, key, value } => (column, key, value),
            Write::DeleteRange { column, from, to } => (column, from, to),
        };
        hash = xxh3_64_with_seed(&[*column as u8], hash);
        hash = xxh3_64_with_seed(key, hash);
        hash = xxh3_64_with_seed(value, hash);
    }
    hash
}

/// The disk handle of one start of a node.
pub(crate) struct Handle {
    disk: SimDisk,
    start: u64,
    keeps_suffixes: bool,
}

impl Handle {
    /// Injects `SuffixNotTruncated`: writing entries keeps the old entries after them. It is injected here, below all
    /// of the log's own checks.
    pub(crate) fn keep_suffixes(mut self) -> Self {
        self.keeps_suffixes = true;
        self
    }

    /// `batch` as altered by the injected bug, if that applies.
    fn mistaken(&self, batch: &Batch) -> Option<Batch> {
        let puts_entries = |write: &Write| {
            matches!(
                write,
                Write::Put {
                    column: Column::Log,
                    ..
                }
            )
        };
        if !self.keeps_suffixes || !batch.writes().iter().any(puts_entries) {
            return None;
        }
        let mut left = Batch::new();
        for write in batch.writes() {
            if let Write::Put { column, key, value } = write {
                left.put(*column, key.clone(), value.clone());
            }
        }
        Some(left)
    }
}

impl Disk for Handle {
    fn rows(&self, column: Column) -> Result<Vec<Row>, DiskError> {
        let inner = self.disk.0.lock();
        if inner.start != self.start {
            return Err(DiskError::new("the node has crashed"));
        }
        if inner.is_torn {
            return Err(DiskError::new("Corruption: a block's checksum is wrong"));
        }
        let mut rows = inner.synced.clone();
        for batch in &inner.unsynced {
            apply(&mut rows, batch);
        }
        let own = rows.into_iter().filter(|((of, _), _)| *of == column);
        Ok(own.map(|((_, key), value)| (key, value)).collect())
    }

    fn write(&mut self, batch: &Batch, is_synced: bool) -> Result<(), DiskError> {
        let mut inner = self.disk.0.lock();
        if inner.start != self.start {
            return Err(DiskError::new("the node has crashed"));
        }
        let mistaken = self.mistaken(batch);
        inner.write(mistaken.as_ref().unwrap_or(batch), is_synced)
    }
}

#[cfg(test)]
mod tests {
    //! The simulated disk is as durable as a real one, and no more.

    use super::*;

    fn put(key: &str) -> Batch {
        let mut batch = Batch::new();
        batch.put(Column::Meta, key, "value");
        batch
    }

    fn keys(disk: &SimDisk) -> Vec<String> {
        let rows = disk.open().rows(Column::Meta).unwrap();
        let text = |(key, _)| String::from_utf8(key).unwrap();
        rows.into_iter().map(text).collect()
    }

    #[test]
    fn a_crash_keeps_what_was_synced_and_a_prefix_of_the_rest() {
        let mut seen = [false; 3];
        for seed in 0..50 {
            let disk = SimDisk::default();
            let mut handle = disk.open();
            handle.write(&put("a"), false).unwrap();
            handle.write(&put("b"), true).unwrap();
            handle.write(&put("c"), false).unwrap();
            handle.write(&put("d"), false).unwrap();
            let lost = disk.crash(&mut Dice::new(seed));
            assert!(handle.write(&put("e"), true).is_err());
            assert_eq!(keys(&disk), ["a", "b", "c", "d"][..4 - lost]);
            seen[lost] = true;
        }
        assert_eq!(seen, [true; 3]);
    }

    #[test]
    fn a_failed_disk_rejects_further_writes() {
        for trouble in [Trouble::SyncFails, Trouble::Full] {
            let disk = SimDisk::default();
            let mut handle = disk.open();
            disk.trouble(trouble);
            assert!(handle.write(&put("a"), true).is_err());
            disk.trouble(Trouble::None);
            assert!(handle.write(&put("b"), true).is_err());
            assert!(disk.has_failed());
        }
    }

    #[test]
    fn writes_fail_when_the_crash_countdown_reaches_zero() {
        let disk = SimDisk::default();
        let mut handle = disk.open();
        disk.light(2);
        assert!(disk.step());
        assert!(handle.write(&put("a"), true).is_err());
        assert!(disk.is_burnt() && !disk.step());
    }

    #[test]
    fn a_range_is_deleted_up_to_its_end() {
        let disk = SimDisk::default();
        let mut handle = disk.open();
        for key in ["a", "b", "c"] {
            handle.write(&put(key), false).unwrap();
        }
        let mut batch = Batch::new();
        batch.delete_range(Column::Meta, "a", "c");
        batch.delete_range(Column::Log, "a", "z");
        handle.write(&batch, true).unwrap();
        assert_eq!(disk.synced(|rows| rows.len()), 1);
        assert_eq!(keys(&disk), ["c"]);
    }

    #[cfg(feature = "simulation")]
    impl gcache_raft::log::conformance::Machine for SimDisk {
        type Disk = Handle;

        fn start(&mut self) -> Handle {
            self.open()
        }

        fn cut_power(&mut self, draws: &mut fastrand::Rng) -> usize {
            self.crash(&mut Dice::new(draws.u64(..)))
        }
    }

    /// The log behaves on this disk as it does on RocksDB.
    #[cfg(feature = "simulation")]
    #[test]
    fn the_raft_log_passes_conformance_on_the_simulated_disk() {
        for seed in 0..100 {
            gcache_raft::log::conformance::check(&mut SimDisk::default(), seed, 60);
        }
    }
}
