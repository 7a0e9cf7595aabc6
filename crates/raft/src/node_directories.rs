//! Garbage collection of directories under `ROOT/nodes` that belong to no member.
//!
//! The leader calls it for [`gcache_core::membership::directory_gc`]. All functions block, and access only the given data
//! directory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::directory::Directory;
use super::log::{Ident, Log, OpenError};
use super::rocks::{RocksDisk, RocksError};
use gcache_core::membership::directory_gc::ScannedDirectory;

/// The file that holds the Unix time, in seconds, since which the directory has belonged to no member.
const MARK_FILE: &str = "UNUSED-SINCE";

/// Name prefix of a directory that is being deleted. Node names cannot start with a dot.
const DELETING_PREFIX: &str = ".collected~";

/// Lists, marks and deletes the node directories of one data directory.
#[derive(Clone, Debug)]
pub struct NodeDirectories {
    nodes: PathBuf,
}

impl NodeDirectories {
    /// Creates a collector for the data directory `root`.
    #[must_use]
    pub fn of(root: &Path) -> Self {
        Self {
            nodes: root.join("nodes"),
        }
    }

    /// Lists all node directories, including quarantined ones, and completes interrupted deletions.
    ///
    /// # Errors
    /// A file system operation failed.
    pub fn look(&self) -> io::Result<Vec<ScannedDirectory>> {
        let mut directories = Vec::new();
        for entry in fs::read_dir(&self.nodes)? {
            let entry = entry?;
            let Ok(directory) = entry.file_name().into_string() else {
                continue;
            };
            if directory.starts_with(DELETING_PREFIX) {
                fs::remove_dir_all(entry.path())?;
                continue;
            }
            let name = directory
                .split_once('~')
                .map_or(&*directory, |(name, _)| name);
            if Directory::new(&self.nodes, name).is_ok() && entry.path().is_dir() {
                let marked = self.marked(&directory);
                directories.push(ScannedDirectory { directory, marked });
            }
        }
        Ok(directories)
    }

    fn marked(&self, directory: &str) -> Option<Duration> {
        let text = fs::read_to_string(self.mark_path(directory)).ok()?;
        let since = Duration::from_secs(text.trim().parse().ok()?);
        // Clock skew between machines can put a mark in the future.
        Some(now().saturating_sub(since))
    }

    /// Marks a directory as unused, with the current time.
    ///
    /// # Errors
    /// A file system operation failed.
    pub fn mark(&self, directory: &str) -> io::Result<()> {
        fs::write(self.mark_path(directory), format!("{}\n", now().as_secs()))
    }

    /// Removes a directory's mark, if any.
    ///
    /// # Errors
    /// A file system operation failed.
    pub fn unmark(&self, directory: &str) -> io::Result<()> {
        match fs::remove_file(self.mark_path(directory)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Deletes a directory if its log is unlocked and its member `is_removed`, or if it has no log because its node
    /// never joined. Returns whether it was deleted. An unreadable log is kept for inspection.
    ///
    /// # Errors
    /// A file system operation failed.
    pub fn collect(
        &self,
        directory: &str,
        is_removed: impl Fn(&Ident) -> bool,
    ) -> io::Result<bool> {
        let path = self.nodes.join(directory);
        let log = path.join("log");
        // Hold the log's lock until the directory has been renamed.
        let _lock = if log.join("CURRENT").exists() {
            match RocksDisk::open_now(&log).map(Log::read) {
                Ok(Ok(log)) if is_removed(log.ident()) => Some(log),
                Ok(Err(OpenError::Empty)) => None,
                Ok(_) | Err(RocksError::Held { .. } | RocksError::Corrupt { .. }) => {
                    return Ok(false);
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        } else {
            None
        };
        let deleting = self.nodes.join(format!("{DELETING_PREFIX}{directory}"));
        fs::rename(&path, &deleting)?;
        drop(_lock);
        fs::remove_dir_all(&deleting)?;
        Ok(true)
    }

    fn mark_path(&self, directory: &str) -> PathBuf {
        self.nodes.join(directory).join(MARK_FILE)
    }
}

/// The time since the Unix epoch.
#[expect(
    clippy::disallowed_methods,
    reason = "marks must be comparable across processes; a clock jump only changes the one-day grace period"
)]
fn now() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::Driver;
    use gcache_types::ids::{ClusterId, NodeId};

    fn disk(root: &Path, name: &str) -> RocksDisk {
        let directory = Directory::new(root, name).unwrap();
        directory.create().unwrap();
        RocksDisk::open_now(&directory.log()).unwrap()
    }

    fn names(collector: &NodeDirectories) -> Vec<(String, bool)> {
        let directories = collector.look().unwrap().into_iter();
        let mut names: Vec<_> = directories
            .map(|entry| (entry.directory, entry.marked.is_some()))
            .collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn only_a_removed_members_log_is_deleted_and_only_while_not_in_use() {
        let root = tempfile::tempdir().unwrap();
        for (name, node) in [("gone", 3), ("member", 4), ("busy", 3)] {
            Driver::join(&mut disk(root.path(), name), ClusterId(1), NodeId(node)).unwrap();
        }
        drop(disk(root.path(), "never"));
        let bad = root.path().join("nodes/bad/log");
        fs::create_dir_all(&bad).unwrap();
        fs::write(bad.join("CURRENT"), "nonsense").unwrap();
        let busy = disk(root.path(), "busy");
        let collector = NodeDirectories::of(root.path());
        let is_removed = |ident: &Ident| ident.node == NodeId(3);
        for (name, is_deleted) in [
            ("gone", true),
            ("member", false),
            ("busy", false),
            ("never", true),
            ("bad", false),
        ] {
            let collected = collector.collect(name, is_removed);
            assert_eq!(collected.unwrap_or(false), is_deleted, "{name}");
            assert_eq!(root.path().join("nodes").join(name).exists(), !is_deleted);
        }
        drop(busy);
        assert!(collector.collect("busy", is_removed).unwrap());
    }

    #[test]
    fn marks_persist_and_an_interrupted_deletion_is_completed() {
        let root = tempfile::tempdir().unwrap();
        let nodes = root.path().join("nodes");
        for name in ["a", "a~1", ".recovery~a", ".collected~b", "file"] {
            fs::create_dir_all(nodes.join(name)).unwrap();
        }
        let collector = NodeDirectories::of(root.path());
        collector.mark("a~1").unwrap();
        let expected = [("a", false), ("a~1", true), ("file", false)];
        let expected = expected.map(|(name, marked)| (name.to_owned(), marked));
        assert_eq!(names(&collector), expected);
        assert!(!nodes.join(".collected~b").exists());
        fs::write(nodes.join("a/UNUSED-SINCE"), "1000\n").unwrap();
        let marked = collector.marked("a").unwrap();
        assert!(marked > Duration::from_hours(24 * 365));
        for _ in 0..2 {
            collector.unmark("a").unwrap();
        }
        assert_eq!(collector.marked("a"), None);
        fs::write(nodes.join("a/UNUSED-SINCE"), "soon\n").unwrap();
        assert_eq!(collector.marked("a"), None);
    }
}
