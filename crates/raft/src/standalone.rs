//! Finds and sets aside the damaged state of a node that has never had peers. All functions block.
//!
//! `ROOT/STANDALONE` records that fact outside the Raft log, which may be unreadable when it is needed. The file is
//! created only for a new directory or from an intact log, and is removed when a second member joins. So a directory
//! with an unknown past counts as a member's, whose peers could otherwise end up in a second cluster.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::directory::{Directory, MAX_SET_ASIDE, node_names};
use super::driver::decode_state;
use super::latch::{Root, RootError};
use super::log::Log;
use super::rocks::{RocksDisk, RocksError};
use gcache_core::membership::open_log::OpenOutcome;
use gcache_types::ids::ClusterId;

const MARKER_FILE: &str = "STANDALONE";

/// The entries of a data directory. `CLUSTER` is last, so that an interrupted move is found and repeated.
const STATE_ENTRIES: [&str; 4] = ["nodes", "FOUNDER", "ROOT", "CLUSTER"];

/// Whether the data directory is known to have never belonged to a cluster of several members.
pub fn is_marked(root: &Path) -> bool {
    root.join(MARKER_FILE).exists()
}

/// Durably creates or removes the marker.
pub fn set_marked(root: &Path, is_standalone: bool) -> io::Result<()> {
    if is_marked(root) == is_standalone {
        return Ok(());
    }
    if is_standalone {
        fs::create_dir_all(root)?;
        File::create(root.join(MARKER_FILE))?.sync_all()?;
    } else {
        // Another node that shares the directory may have removed it.
        fs::remove_file(root.join(MARKER_FILE))
            .or_else(|error| if is_marked(root) { Err(error) } else { Ok(()) })?;
    }
    File::open(root)?.sync_all()
}

/// Whether the data directory has no state yet.
pub fn is_new(root: &Path) -> bool {
    STATE_ENTRIES
        .iter()
        .all(|entry| root.join(entry).symlink_metadata().is_err())
}

/// Returns why node `name` can never resume its cluster from `root`.
///
/// Returns `None` if the state may be intact, although it is locked, unreadable, newer or another node's.
pub fn find_damage(root: &Path, name: &str) -> Option<String> {
    // A start under a wrong name leaves an empty log behind.
    let has_log = |name: &String| {
        Directory::new(root, name).is_ok_and(|it| !RocksDisk::is_unwritten(&it.log()))
    };
    if node_names(root)
        .iter()
        .any(|other| other != name && has_log(other))
    {
        return None;
    }
    let path = Directory::new(root, name).ok()?.log();
    let log = match read_cluster(&path) {
        Ok(cluster) => Some(cluster),
        Err(OpenOutcome::Nothing) => None,
        Err(OpenOutcome::Corrupt(reason)) => return Some(reason),
        Err(OpenOutcome::Unusable(_) | OpenOutcome::Log(_)) => return None,
    };
    match (Root::open(root).and_then(|root| root.cluster()), log) {
        (Err(error @ RootError::Foreign { .. }), _) => Some(error.to_string()),
        (Ok(Some(_)), None) => Some(format!("the Raft log in {} is missing", path.display())),
        (Ok(Some(latched)), Some(cluster)) if latched != cluster => Some(format!(
            "the Raft log in {} belongs to another cluster than the directory",
            path.display()
        )),
        _ => None,
    }
}

/// Reads the cluster of the log at `path`, without counting a start.
fn read_cluster(path: &Path) -> Result<ClusterId, OpenOutcome<()>> {
    // RocksDB would create a new database over the remaining files.
    if let Err(error) = path.join("CURRENT").metadata() {
        return Err(match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => OpenOutcome::Nothing,
            _ => OpenOutcome::Unusable(error.to_string()),
        });
    }
    let disk = RocksDisk::open_now(path).map_err(|error| match &error {
        RocksError::Failed { reason, .. } if reason.contains("No such file") => {
            OpenOutcome::Corrupt(error.to_string())
        }
        _ => error.into(),
    })?;
    let log = Log::read(disk)?;
    decode_state(&log)?;
    Ok(log.ident().cluster)
}

/// Moves the state into the first unused `ROOT/damaged~N`, and returns that path. `ROOT` itself stays, because it may
/// be a mount point.
pub fn set_aside(root: &Path, reason: &str) -> io::Result<PathBuf> {
    let mut paths = (1..=MAX_SET_ASIDE).map(|number| root.join(format!("damaged~{number}")));
    let path = paths
        .find(|path| path.symlink_metadata().is_err())
        .ok_or_else(|| {
            io::Error::other(format!(
                "{MAX_SET_ASIDE} damaged~N directories exist: inspect them, then delete them"
            ))
        })?;
    fs::create_dir(&path)?;
    fs::write(path.join("SET-ASIDE"), format!("{reason}\n"))?;
    for entry in STATE_ENTRIES {
        match fs::rename(root.join(entry), path.join(entry)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => File::open(root)?.sync_all()?,
        }
    }
    File::open(&path)?.sync_all()?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_empty_log_of_a_start_under_another_name_does_not_hide_damage() {
        let root = tempfile::tempdir().unwrap();
        let [own, other] =
            ["n1", "other"].map(|name| Directory::new(root.path(), name).unwrap().log());
        for log in [&own, &other] {
            fs::create_dir_all(log).unwrap();
            drop(RocksDisk::open_now(log).unwrap());
        }
        fs::write(own.join("CURRENT"), "").unwrap();
        assert!(find_damage(root.path(), "n1").is_some());
        fs::write(other.join("CURRENT"), "").unwrap();
        assert_eq!(find_damage(root.path(), "n1"), None);
    }
}
