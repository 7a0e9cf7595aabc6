//! The cluster latch: a write-once file that binds a data directory, and all nodes sharing it, to one cluster.
//!
//! - `ROOT/CLUSTER` holds the cluster ID. The bootstrap node writes and syncs a temporary file, then hard-links it into
//!   place: link(2) fails if the name exists, also on NFS. Only cluster recovery replaces it.
//! - `ROOT/ROOT` holds a random ID, with which nodes detect that they share the directory.
//! - `ROOT/FOUNDER` holds the sole voter's address as of its last start. Joining nodes try it too, because it may not
//!   be among their seeds. This hint is a separate file because older versions expect only an ID in `ROOT/CLUSTER`.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use uuid::Uuid;

use gcache_types::ids::ClusterId;

/// The file that holds the cluster ID.
const LATCH_FILE: &str = "CLUSTER";

/// The file that holds the sole voter's address.
const BOOTSTRAP_NODE_FILE: &str = "FOUNDER";

/// Maximum size of the address file. Enough for any DNS name and port.
const MAX_ADDRESS_BYTES: usize = 300;

/// A data directory with its cluster latch.
#[derive(Clone, Debug)]
pub struct Root {
    path: PathBuf,
    id: u128,
}

/// A data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RootError {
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
    /// A file does not contain a valid ID.
    #[error(
        "{} does not contain a valid id: the directory is not a gcache data directory, or it is corrupt",
        .path.display()
    )]
    Foreign {
        /// The file.
        path: PathBuf,
    },
}

/// The result of publishing a cluster ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Published {
    /// The directory belongs to the published cluster.
    Won,
    /// The directory already belongs to this other cluster.
    Lost(ClusterId),
}

impl Root {
    /// Opens the data directory at `path`, creating it if necessary.
    ///
    /// # Errors
    /// [`RootError`].
    pub fn open(path: &Path) -> Result<Self, RootError> {
        std::fs::create_dir_all(path).map_err(failed("create", path))?;
        let id_path = path.join("ROOT");
        if read_id(&id_path)?.is_none() {
            // If another process wins the race, its ID is used.
            publish(path, &id_path, Uuid::new_v4())?;
        }
        let id = read_id(&id_path)?.ok_or_else(|| RootError::Foreign {
            path: id_path.clone(),
        })?;
        Ok(Self {
            path: path.to_owned(),
            id,
        })
    }

    /// Reads the cluster ID of the data directory at `path`, if any, without creating files.
    ///
    /// # Errors
    /// [`RootError`].
    pub fn peek(path: &Path) -> Result<Option<ClusterId>, RootError> {
        Ok(read_id(&path.join(LATCH_FILE))?.map(ClusterId))
    }

    /// Returns the directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory's random ID, which is the same for all nodes that share it.
    #[must_use]
    pub fn id(&self) -> u128 {
        self.id
    }

    /// Returns the directory's cluster, if one has been bootstrapped.
    ///
    /// # Errors
    /// [`RootError`].
    pub fn cluster(&self) -> Result<Option<ClusterId>, RootError> {
        Ok(read_id(&self.latch())?.map(ClusterId))
    }

    /// Binds the directory to `cluster`, unless it already belongs to a cluster.
    ///
    /// # Errors
    /// [`RootError`]. The write may still have taken effect.
    pub fn publish(&self, cluster: ClusterId) -> Result<Published, RootError> {
        let latch = self.latch();
        publish(&self.path, &latch, Uuid::from_u128(cluster.0))?;
        match read_id(&latch)? {
            Some(id) if id == cluster.0 => Ok(Published::Won),
            Some(id) => Ok(Published::Lost(ClusterId(id))),
            None => Err(RootError::Foreign { path: latch }),
        }
    }

    /// Atomically rebinds the directory to `cluster`. Used by recovery, and by nodes that move to a recovered cluster.
    ///
    /// # Errors
    /// [`RootError`]. The write may still have taken effect.
    pub fn replace(&self, cluster: ClusterId) -> Result<(), RootError> {
        self.replace_file(&self.latch(), &id_text(Uuid::from_u128(cluster.0)))
    }

    /// Atomically replaces the recorded address of the cluster's sole voter.
    ///
    /// # Errors
    /// [`RootError`]. The write may still have taken effect.
    pub fn name_founder(&self, address: &str) -> Result<(), RootError> {
        self.replace_file(&self.path.join(BOOTSTRAP_NODE_FILE), address)
    }

    fn replace_file(&self, path: &Path, text: &str) -> Result<(), RootError> {
        temp_file(&self.path, text)
            .and_then(|temp_file| std::fs::rename(temp_file, path))
            .and_then(|()| File::open(&self.path)?.sync_all())
            .map_err(failed("replace", path))
    }

    /// Returns the recorded address of the sole voter, if any. It may be stale.
    ///
    /// # Errors
    /// [`RootError`].
    pub fn founder(&self) -> Result<Option<String>, RootError> {
        let path = self.path.join(BOOTSTRAP_NODE_FILE);
        match std::fs::read_to_string(&path) {
            Ok(text) if text.len() <= MAX_ADDRESS_BYTES => Ok(Some(text.trim().to_owned())),
            Ok(_) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed("read", &path)(error)),
        }
    }

    fn latch(&self) -> PathBuf {
        self.path.join(LATCH_FILE)
    }
}

/// Atomically and durably creates `path` in `root` with the content `id`, unless it exists.
fn publish(root: &Path, path: &Path, id: Uuid) -> Result<(), RootError> {
    let result = temp_file(root, &id_text(id)).and_then(|temp_file| {
        let linked = match std::fs::hard_link(&temp_file, path) {
            // After a lost NFS response, a successful link can return `EEXIST`. The caller checks the content.
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => File::open(root)?.sync_all(),
        };
        // A leftover temporary file is harmless.
        let _result = std::fs::remove_file(&temp_file);
        linked
    });
    result.map_err(failed("write", path))
}

fn id_text(id: Uuid) -> String {
    id.hyphenated().to_string()
}

/// Writes `line` to a uniquely named temporary file and syncs it.
fn temp_file(root: &Path, line: &str) -> io::Result<PathBuf> {
    let temp_file = root.join(format!(".draft-{}", Uuid::new_v4().simple()));
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .open(&temp_file)?;
    file.write_all(format!("{line}\n").as_bytes())?;
    file.sync_all()?;
    Ok(temp_file)
}

fn read_id(path: &Path) -> Result<Option<u128>, RootError> {
    let text = match std::fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed("read", path)(error)),
    };
    let id = Uuid::try_parse_ascii(text.trim_ascii()).map_err(|_| RootError::Foreign {
        path: path.to_owned(),
    })?;
    Ok(Some(id.as_u128()))
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> RootError {
    let path = path.to_owned();
    move |error| RootError::Failed {
        action,
        path,
        error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_belongs_to_one_cluster_permanently() {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = temp_dir.path().join("deep/root");
        let root = Root::open(&path).unwrap();
        assert_eq!(root.cluster().unwrap(), None);
        assert_eq!(root.publish(ClusterId(5)).unwrap(), Published::Won);
        assert_eq!(root.publish(ClusterId(5)).unwrap(), Published::Won);
        let other = Root::open(&path).unwrap();
        assert_eq!(other.id(), root.id());
        let lost = Published::Lost(ClusterId(5));
        assert_eq!(other.publish(ClusterId(6)).unwrap(), lost);
        assert_eq!(other.cluster().unwrap(), Some(ClusterId(5)));
        assert_eq!(std::fs::read_dir(&path).unwrap().count(), 2);
    }

    #[test]
    fn only_a_recovery_changes_a_directorys_cluster() {
        let temp_dir = tempfile::tempdir().unwrap();
        let root = Root::open(temp_dir.path()).unwrap();
        // This also works without a latch file, which may itself have been lost.
        for id in [5, 6, 6] {
            root.replace(ClusterId(id)).unwrap();
            assert_eq!(root.cluster().unwrap(), Some(ClusterId(id)));
        }
        let lost = Published::Lost(ClusterId(6));
        assert_eq!(root.publish(ClusterId(5)).unwrap(), lost);
        assert_eq!(std::fs::read_dir(temp_dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn the_bootstrap_nodes_address_is_overwritten_each_time() {
        let temp_dir = tempfile::tempdir().unwrap();
        let root = Root::open(temp_dir.path()).unwrap();
        assert_eq!(root.founder().unwrap(), None);
        for address in ["10.0.0.7:8001", "[::1]:8001"] {
            root.name_founder(address).unwrap();
            assert_eq!(root.founder().unwrap().as_deref(), Some(address));
        }
        let long = "a".repeat(MAX_ADDRESS_BYTES);
        root.name_founder(&long).unwrap();
        assert_eq!(root.founder().unwrap(), None);
        assert_eq!(root.cluster().unwrap(), None);
        assert_eq!(std::fs::read_dir(temp_dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn one_of_many_bootstrap_nodes_wins() {
        let temp_dir = tempfile::tempdir().unwrap();
        let results: Vec<_> = std::thread::scope(|scope| {
            let spawn_publisher = |id| {
                let path = temp_dir.path();
                scope.spawn(move || {
                    let root = Root::open(path).unwrap();
                    (root.id(), root.publish(ClusterId(id)).unwrap())
                })
            };
            let threads: Vec<_> = (1..=8).map(spawn_publisher).collect();
            threads.into_iter().map(|f| f.join().unwrap()).collect()
        });
        let winners = results
            .iter()
            .filter(|(_, published)| *published == Published::Won);
        assert_eq!(winners.count(), 1);
        assert!(results.iter().all(|(id, _)| *id == results[0].0));
    }

    #[test]
    fn unexpected_content_is_reported_and_kept() {
        let temp_dir = tempfile::tempdir().unwrap();
        let root = Root::open(temp_dir.path()).unwrap();
        let latch = temp_dir.path().join("CLUSTER");
        for content in [&b"production"[..], b"\xff\x00"] {
            std::fs::write(&latch, content).unwrap();
            assert!(matches!(root.cluster(), Err(RootError::Foreign { .. })));
            assert!(matches!(
                root.publish(ClusterId(1)),
                Err(RootError::Foreign { .. })
            ));
            assert_eq!(std::fs::read(&latch).unwrap(), content);
        }
    }
}
