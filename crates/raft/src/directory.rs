//! A node's directory, `ROOT/nodes/NAME`, which holds its Raft log and is accessible only to its owner.
//!
//! All nodes of a cluster may share `ROOT`. A directory with an unusable log is quarantined by renaming it, not
//! repaired or deleted, and its node rejoins with a new ID.

use std::fs::{DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use gcache_core::topology::model::rules::is_name;

/// Maximum length of a node name.
pub(crate) const MAX_NAME_BYTES: usize = 128;

/// Maximum number of quarantined directories per node name. Beyond it, an operator must intervene.
pub(crate) const MAX_SET_ASIDE: u32 = 100;

/// The file that records why a directory was quarantined.
const REASON_FILE: &str = "SET-ASIDE";

/// The file that holds the node's join nonce.
const NONCE_FILE: &str = "NONCE";

/// The file that holds this node's bootstrap vote: the name of the node that may create the cluster.
const VOTE_FILE: &str = "VOTE";

/// Name prefix of a recovery draft directory. Node names cannot start with a dot.
pub(super) const DRAFT_PREFIX: &str = ".recovery~";

/// A node's directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The name is not a valid directory name.
    #[error(
        "{name:?} is not a valid node name: use 1 to {MAX_NAME_BYTES} ASCII letters, digits, `.`, `-` or `_`, not \
         starting with `.`"
    )]
    Name {
        /// The rejected name.
        name: String,
    },
    /// The limit of quarantined directories has been reached.
    #[error(
        "{MAX_SET_ASIDE} quarantined directories already exist for {}: inspect them, then delete them",
        .path.display()
    )]
    TooMany {
        /// The directory that could not be quarantined.
        path: PathBuf,
    },
    /// A file system operation failed.
    #[error("failed to {action} {}: {error}", .path.display())]
    Failed {
        /// The operation.
        action: &'static str,
        /// The affected path.
        path: PathBuf,
        /// The underlying error.
        error: io::Error,
    },
}

/// The directory of one node, which may not exist yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directory {
    nodes: PathBuf,
    name: String,
}

/// The sorted names of the nodes that have a directory under `root`, except quarantined ones. Empty after an I/O error.
pub fn node_names(root: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(root.join("nodes")).into_iter().flatten();
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|name| is_name(name)).collect();
    names.sort_unstable();
    names
}

impl Directory {
    /// Returns the directory of node `name` under `root`. Performs no I/O.
    ///
    /// # Errors
    /// [`DirectoryError::Name`] if the name is invalid. Slashes and tildes are rejected, so that a name cannot escape
    /// `root` or collide with a quarantined directory.
    pub fn new(root: &Path, name: &str) -> Result<Self, DirectoryError> {
        let is_plain =
            |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        if name.is_empty()
            || name.starts_with('.')
            || name.len() > MAX_NAME_BYTES
            || !name.bytes().all(is_plain)
        {
            return Err(DirectoryError::Name {
                name: name.chars().take(MAX_NAME_BYTES).collect(),
            });
        }
        Ok(Self {
            nodes: root.join("nodes"),
            name: name.to_owned(),
        })
    }

    /// `ROOT/nodes/NAME`.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.nodes.join(&self.name)
    }

    /// Returns the path of the RocksDB directory.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.path().join("log")
    }

    /// Creates the directory, its log subdirectory and any missing parents, with mode 0700.
    ///
    /// # Errors
    /// [`DirectoryError::Failed`].
    pub fn create(&self) -> Result<(), DirectoryError> {
        let path = self.path();
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(self.log())
            .and_then(|()| sync(&self.nodes))
            .and_then(|()| sync(&path))
            .map_err(failed("create", &path))
    }

    /// Returns the directory's nonzero random nonce, creating it on first use. The nonce makes a join request
    /// idempotent, so that it can be retried after a lost response.
    ///
    /// # Errors
    /// [`DirectoryError::Failed`].
    pub fn nonce(&self) -> Result<u64, DirectoryError> {
        let path = self.path().join(NONCE_FILE);
        let stored = match std::fs::read_to_string(&path) {
            Ok(text) => text.trim().parse().ok(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(failed("read", &path)(error)),
        };
        if let Some(nonce) = stored {
            return Ok(nonce);
        }
        let nonce = fastrand::u64(1..);
        let result = File::create(&path).and_then(|mut file| {
            writeln!(file, "{nonce}")?;
            file.sync_all()
        });
        result
            .and_then(|()| sync(&self.path()))
            .map_err(failed("write", &path))?;
        Ok(nonce)
    }

    /// Returns the bootstrap vote, if one is stored. A file that holds no node name is an error.
    pub fn vote(&self) -> Result<Option<String>, DirectoryError> {
        let path = self.path().join(VOTE_FILE);
        let error = match std::fs::read_to_string(&path) {
            Ok(text) if is_name(text.trim()) => return Ok(Some(text.trim().to_owned())),
            Ok(_) => io::Error::other("the file does not contain a node name"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => error,
        };
        Err(failed("read", &path)(error))
    }

    /// Replaces the bootstrap vote atomically and durably. The caller holds the lock of the Raft log.
    pub fn store_vote(&self, bootstrap_node: &str) -> Result<(), DirectoryError> {
        let path = self.path().join(VOTE_FILE);
        let temporary = path.with_extension("tmp");
        let result = File::create(&temporary).and_then(|mut file| {
            writeln!(file, "{bootstrap_node}")?;
            file.sync_all()
        });
        result
            .and_then(|()| std::fs::rename(&temporary, &path))
            .and_then(|()| sync(&self.path()))
            .map_err(failed("write", &path))
    }

    /// Deletes the Raft log. Only for a cluster that was bootstrapped but never published.
    ///
    /// # Errors
    /// [`DirectoryError::Failed`].
    pub fn discard(&self) -> Result<(), DirectoryError> {
        let log = self.log();
        std::fs::remove_dir_all(&log).map_err(failed("delete", &log))
    }

    /// Returns the draft directory in which recovery builds a replacement log. Its name cannot collide with a node's
    /// directory or a quarantined one.
    pub(super) fn draft(&self) -> Self {
        Self {
            nodes: self.nodes.clone(),
            name: format!("{DRAFT_PREFIX}{}", self.name),
        }
    }

    /// Deletes the whole directory if it exists. Only for unpublished drafts.
    pub(super) fn erase(&self) -> Result<(), DirectoryError> {
        let path = self.path();
        match std::fs::remove_dir_all(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(failed("delete", &path)(error))
            }
            _ => Ok(()),
        }
    }

    /// Renames `draft` to this directory, which must not exist. The draft's log must be closed.
    pub(super) fn adopt(&self, draft: &Self) -> Result<(), DirectoryError> {
        let path = self.path();
        std::fs::rename(draft.path(), &path)
            .and_then(|()| sync(&self.nodes))
            .map_err(failed("move the recovered Raft log to", &path))
    }

    /// Quarantines the directory: renames it to the first unused `NAME~N` and records `reason` in it. The Raft log must
    /// be closed. Returns the new path.
    ///
    /// # Errors
    /// [`DirectoryError::TooMany`], [`DirectoryError::Failed`].
    pub fn set_aside(&self, reason: &str) -> Result<PathBuf, DirectoryError> {
        let path = self.path();
        let new_path = (1..=MAX_SET_ASIDE)
            .map(|n| self.nodes.join(format!("{}~{n}", self.name)))
            .find(|new_path| new_path.symlink_metadata().is_err())
            .ok_or_else(|| DirectoryError::TooMany { path: path.clone() })?;
        std::fs::rename(&path, &new_path)
            .and_then(|()| sync(&self.nodes))
            .map_err(failed("quarantine", &path))?;
        // The reason file is only informational, so a failure is not fatal. Write it first, so that it exists when the
        // quarantine is logged.
        if let Err(error) = write_reason(&new_path, reason) {
            tracing::warn!(aside = %new_path.display(), %error, "failed to record why a raft log was quarantined");
        }
        tracing::error!(path = %path.display(), aside = %new_path.display(), reason, "quarantined a raft log");
        Ok(new_path)
    }
}

/// Syncs a directory, which makes its entries durable.
fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn write_reason(quarantine_path: &Path, reason: &str) -> io::Result<()> {
    let mut options = File::options();
    let mut file = options
        .create(true)
        .append(true)
        .mode(0o600)
        .open(quarantine_path.join(REASON_FILE))?;
    writeln!(file, "{reason}")
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    let path = path.to_owned();
    move |error| DirectoryError::Failed {
        action,
        path,
        error,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_name_stays_below_the_root() {
        let root = Path::new("/data");
        let directory = Directory::new(root, "node-1_A").unwrap();
        assert_eq!(directory.path(), Path::new("/data/nodes/node-1_A"));
        assert_eq!(directory.log(), Path::new("/data/nodes/node-1_A/log"));
        let long = "n".repeat(MAX_NAME_BYTES + 1);
        for name in [
            "", ".", "..", "a/b", "../a", ".a", "a~1", "a\0", "a b", "é", &long,
        ] {
            let result = Directory::new(root, name);
            assert!(
                matches!(result, Err(DirectoryError::Name { .. })),
                "{name:?}"
            );
        }
    }

    #[test]
    fn the_nonce_is_generated_once() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::new(root.path(), "a").unwrap();
        assert!(directory.nonce().is_err());
        directory.create().unwrap();
        let nonce = directory.nonce().unwrap();
        directory.discard().unwrap();
        directory.create().unwrap();
        assert_eq!(directory.nonce().unwrap(), nonce);
        let other = Directory::new(root.path(), "b").unwrap();
        other.create().unwrap();
        assert_ne!(other.nonce().unwrap(), nonce);
    }

    #[test]
    fn the_directory_is_created_with_private_permissions() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::new(&root.path().join("deep/root"), "a").unwrap();
        directory.create().unwrap();
        directory.create().unwrap();
        for path in [directory.path(), directory.log()] {
            let mode = path.metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o700);
        }
    }

    #[test]
    fn a_quarantined_directory_is_kept_with_its_reason_and_never_replaced() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::new(root.path(), "a").unwrap();
        for n in 1..=3 {
            directory.create().unwrap();
            std::fs::write(directory.path().join("row"), [n]).unwrap();
            let quarantine_path = directory.set_aside("a wrong checksum").unwrap();
            assert!(quarantine_path.ends_with(format!("nodes/a~{n}")));
            assert!(!directory.path().exists());
        }
        let first = root.path().join("nodes/a~1");
        assert_eq!(std::fs::read(first.join("row")).unwrap(), [1]);
        let reason = std::fs::read_to_string(first.join(REASON_FILE)).unwrap();
        assert_eq!(reason, "a wrong checksum\n");
    }

    #[test]
    fn quarantine_fails_at_its_limit_and_without_a_directory() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::new(root.path(), "a").unwrap();
        let missing = directory.set_aside("").unwrap_err();
        assert!(matches!(missing, DirectoryError::Failed { .. }));
        for n in 1..=MAX_SET_ASIDE {
            std::fs::create_dir_all(root.path().join(format!("nodes/a~{n}"))).unwrap();
        }
        directory.create().unwrap();
        let error = directory.set_aside("").unwrap_err();
        assert!(matches!(error, DirectoryError::TooMany { .. }));
        assert!(directory.path().exists());
    }
}
