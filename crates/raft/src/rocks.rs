//! RocksDB storage for the Raft log.
//!
//! The node opens it before starting the Raft thread, which is the only writer. A synced batch costs one append to
//! RocksDB's write-ahead log and one fdatasync. Corruption is never repaired.

#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod tail;

use std::path::{Path, PathBuf};
use std::time::Duration;

use rocksdb::{
    BottommostLevelCompaction, ColumnFamilyDescriptor, CompactOptions, DB, DBRecoveryMode, Error,
    ErrorKind, FlushOptions, InfoLogger, IteratorMode, LogLevel, Options, ReadOptions, WriteBatch,
    WriteOptions,
};
use tokio::time::Instant;

use crate::disk::{Batch, Column, Disk, DiskError, Row, Write};
use gcache_core::membership::open_log::OpenOutcome;
use gcache_runtime::metrics::{Histogram, Registry};
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::spawn_blocking;

/// Timeout for acquiring a lock held by another process. On a network file system, a killed task's lock persists until
/// its client's lease expires: 90 s on a Linux server, undocumented for EFS.
pub(crate) const LOCK_PATIENCE: Duration = Duration::from_secs(180);

/// Initial backoff between lock attempts. It doubles up to [`LOCK_BACKOFF_MAX`].
const LOCK_BACKOFF_MIN: Duration = Duration::from_millis(100);

/// Maximum backoff between lock attempts.
const LOCK_BACKOFF_MAX: Duration = Duration::from_secs(5);

/// RocksDB error texts for a lock held by this process or another one.
const LOCK_HELD: [&str; 3] = [
    "lock hold by current process",
    "Resource temporarily unavailable",
    "No locks available",
];

/// RocksDB's error text for a database with unexpected column families.
const UNKNOWN_COLUMN: &str = "Column families not opened";

/// Memtable size: about an hour of Raft log, flushed a few times a day.
const MEMTABLE_BYTES: usize = 4 << 20;

/// WAL size at which the memtables are flushed. It limits the replay at startup.
const WAL_BYTES: u64 = 16 << 20;

/// Manifest size at which a new manifest is started.
const MANIFEST_BYTES: usize = 1 << 20;

/// A disk cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RocksError {
    /// Another process holds the lock.
    #[error("{} is still locked by another process after {waited:?}: {reason}", .path.display())]
    Held {
        /// The directory.
        path: PathBuf,
        /// The time spent waiting for the lock.
        waited: Duration,
        /// RocksDB's error message.
        reason: String,
    },
    /// The database is corrupt, and must not be repaired.
    #[error("{} is corrupt: {reason}", .path.display())]
    Corrupt {
        /// The directory.
        path: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
    /// The database has an unknown column family: it is from a newer version, or not a gcache Raft log.
    #[error(
        "{} has a column family unknown to this executable: it was created by a newer version of gcache, or it is \
         not a gcache Raft log. Nothing was changed: start the newer version again ({reason})", .path.display()
    )]
    Unknown {
        /// The directory.
        path: PathBuf,
        /// RocksDB's error message.
        reason: String,
    },
    /// Shutdown began before the database was opened.
    #[error("shutdown requested while waiting for the lock on {}", .path.display())]
    Stopped {
        /// The directory.
        path: PathBuf,
    },
    /// Any other failure, such as missing permissions or a full disk.
    #[error("failed to open {}: {reason}", .path.display())]
    Failed {
        /// The directory.
        path: PathBuf,
        /// The underlying error message.
        reason: String,
    },
}

impl<L> From<RocksError> for OpenOutcome<L> {
    fn from(error: RocksError) -> Self {
        match error {
            RocksError::Corrupt { .. } => Self::Corrupt(error.to_string()),
            RocksError::Held { .. }
            | RocksError::Unknown { .. }
            | RocksError::Stopped { .. }
            | RocksError::Failed { .. } => Self::Unusable(error.to_string()),
        }
    }
}

impl RocksError {
    fn from_rocksdb(path: &Path, error: &Error) -> Self {
        let (path, reason) = (path.to_owned(), error.to_string());
        if is_lock_error(&reason) {
            let waited = Duration::ZERO;
            return Self::Held {
                path,
                waited,
                reason,
            };
        }
        match error.kind() {
            ErrorKind::InvalidArgument if reason.contains(UNKNOWN_COLUMN) => {
                Self::Unknown { path, reason }
            }
            // `InvalidArgument` means incompatible options, so the database is not a gcache Raft log.
            ErrorKind::Corruption | ErrorKind::InvalidArgument => Self::Corrupt { path, reason },
            _ => Self::Failed { path, reason },
        }
    }
}

/// An exclusively locked RocksDB database.
pub struct RocksDisk {
    db: DB,
    synced: WriteOptions,
    unsynced: WriteOptions,
    /// Latency of synced writes.
    syncs: Option<Histogram>,
}

impl RocksDisk {
    /// Opens or creates the database, and reads all of it to detect corruption early. If another process holds the
    /// lock, waits up to `LOCK_PATIENCE` or until `shutdown` begins.
    ///
    /// Cancel-safe: an attempt in progress finishes in the background and closes the database.
    ///
    /// # Errors
    /// [`RocksError`].
    pub async fn open(path: &Path, shutdown: &Shutdown) -> Result<Self, RocksError> {
        let started_at = Instant::now();
        let deadline = started_at + LOCK_PATIENCE;
        let stopped = || RocksError::Stopped {
            path: path.to_owned(),
        };
        let mut backoff = LOCK_BACKOFF_MIN;
        loop {
            let attempt = tokio::select! {
                biased;
                () = shutdown.begun() => return Err(stopped()),
                attempt = open_in_background(path) => attempt,
            };
            let (path, reason) = match attempt {
                Err(RocksError::Held { path, reason, .. }) => (path, reason),
                other => return other,
            };
            let now = Instant::now();
            if now >= deadline {
                let waited = now - started_at;
                return Err(RocksError::Held {
                    path,
                    waited,
                    reason,
                });
            }
            if backoff == LOCK_BACKOFF_MIN {
                tracing::warn!(path = %path.display(), reason, "raft log is locked by another process");
            }
            tokio::select! {
                biased;
                () = shutdown.begun() => return Err(stopped()),
                () = tokio::time::sleep_until((now + backoff).min(deadline)) => {}
            }
            backoff = (backoff * 2).min(LOCK_BACKOFF_MAX);
        }
    }

    /// One attempt at [`RocksDisk::open`]. Blocks.
    ///
    /// # Errors
    /// [`RocksError`]. [`RocksError::Held`] may be transient.
    pub fn open_now(path: &Path) -> Result<Self, RocksError> {
        let corruption = tail::find_corruption(path).map_err(|error| RocksError::Failed {
            path: path.to_owned(),
            reason: error.to_string(),
        })?;
        if let Some(reason) = corruption {
            let path = path.to_owned();
            return Err(RocksError::Corrupt { path, reason });
        }
        let columns =
            Column::ALL.map(|column| ColumnFamilyDescriptor::new(name(column), column_options()));
        let db = DB::open_cf_descriptors(&database_options(), path, columns)
            .map_err(|error| RocksError::from_rocksdb(path, &error))?;
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        let disk = Self {
            db,
            synced,
            unsynced: WriteOptions::default(),
            syncs: None,
        };
        for column in Column::ALL {
            disk.read(column)
                .map_err(|error| RocksError::from_rocksdb(path, &error))?;
        }
        Ok(disk)
    }

    /// Whether `path` contains an empty database. Blocks, but takes no lock, so it works while another process has the
    /// database open.
    #[must_use]
    pub(crate) fn is_unwritten(path: &Path) -> bool {
        let columns =
            Column::ALL.map(|column| ColumnFamilyDescriptor::new(name(column), column_options()));
        let opened = DB::open_cf_descriptors_read_only(&database_options(), path, columns, false);
        let is_empty = |db: &DB, column| {
            let family = db.cf_handle(name(column));
            family
                .is_some_and(|family| db.iterator_cf(family, IteratorMode::Start).next().is_none())
        };
        opened.is_ok_and(|db| Column::ALL.into_iter().all(|column| is_empty(&db, column)))
    }

    fn read(&self, column: Column) -> Result<Vec<Row>, Error> {
        let mut options = ReadOptions::default();
        options.set_verify_checksums(true);
        self.db
            .iterator_cf_opt(self.family(column), options, IteratorMode::Start)
            .map(|row| row.map(|(key, value)| (key.into_vec(), value.into_vec())))
            .collect()
    }

    /// The flush deletes the write-ahead log, and the compaction rewrites every table file.
    fn purge(&self) -> Result<(), Error> {
        let families = Column::ALL.map(|column| self.family(column));
        self.db.flush_cfs_opt(&families, &FlushOptions::default())?;
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        for family in families {
            self.db
                .compact_range_cf_opt(family, None::<&[u8]>, None::<&[u8]>, &options);
        }
        Ok(())
    }

    fn family(&self, column: Column) -> &rocksdb::ColumnFamily {
        self.db
            .cf_handle(name(column))
            .expect("every column is opened with the database")
    }
}

impl std::fmt::Debug for RocksDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RocksDisk")
            .field("path", &self.db.path())
            .finish_non_exhaustive()
    }
}

impl Disk for RocksDisk {
    fn rows(&self, column: Column) -> Result<Vec<Row>, DiskError> {
        self.read(column).map_err(DiskError::new)
    }

    fn write(&mut self, batch: &Batch, is_synced: bool) -> Result<(), DiskError> {
        let mut writes = WriteBatch::default();
        for write in batch.writes() {
            match write {
                Write::Put { column, key, value } => {
                    writes.put_cf(self.family(*column), key, value);
                }
                Write::DeleteRange { column, from, to } => {
                    writes.delete_range_cf(self.family(*column), from, to);
                }
            }
        }
        let options = if is_synced {
            &self.synced
        } else {
            &self.unsynced
        };
        let started_at = is_synced.then(Instant::now);
        let result = self.db.write_opt(writes, options).map_err(DiskError::new);
        if let Some((syncs, started_at)) = self.syncs.as_ref().zip(started_at) {
            syncs.record(started_at.elapsed());
        }
        if batch.purges && result.is_ok() {
            return self.purge().map_err(DiskError::new);
        }
        result
    }

    fn register(&mut self, registry: &Registry) {
        self.syncs = Some(registry.histogram("gcache_raft_sync_seconds", &[]));
    }
}

async fn open_in_background(path: &Path) -> Result<RocksDisk, RocksError> {
    let path = path.to_owned();
    spawn_blocking(move || RocksDisk::open_now(&path))
        .await
        .expect("the open task neither panics nor is aborted")
}

fn name(column: Column) -> &'static str {
    match column {
        Column::Log => "log",
        Column::Meta => "meta",
    }
}

fn is_lock_error(message: &str) -> bool {
    message.starts_with("IO error")
        && message.contains("lock")
        && LOCK_HELD.iter().any(|pattern| message.contains(pattern))
}

fn database_options() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // The default mode silently discards everything after the first bad record, which could lose synced votes. This
    // mode tolerates only an incomplete last record.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_paranoid_checks(true);
    // Flush both column families together, so that neither retains old WAL files.
    options.set_atomic_flush(true);
    options.set_max_total_wal_size(WAL_BYTES);
    options.set_max_manifest_file_size(MANIFEST_BYTES);
    options.set_max_background_jobs(2);
    // Mapped pages turn an error of the file system into SIGBUS.
    options.set_allow_mmap_reads(false);
    options.set_allow_mmap_writes(false);
    options.set_use_direct_reads(false);
    options.set_use_direct_io_for_flush_and_compaction(false);
    // RocksDB's info log would be another file that can stall on a network file system. Use `tracing` instead.
    options.set_keep_log_file_num(1);
    options.set_stats_dump_period_sec(0);
    options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Warn, log));
    options
}

fn column_options() -> Options {
    let mut options = Options::default();
    options.set_write_buffer_size(MEMTABLE_BYTES);
    options
}

fn log(level: LogLevel, message: &str) {
    let message = message.trim_end();
    match level {
        LogLevel::Warn => tracing::warn!(message, "rocksdb warning"),
        LogLevel::Error | LogLevel::Fatal => tracing::error!(message, "rocksdb error"),
        // RocksDB dumps about a thousand lines of options at startup, regardless of the level.
        _ => tracing::trace!(message, "rocksdb message"),
    }
}

#[cfg(test)]
mod tests;
