//! `gcache cluster snapshot`: saves the cluster state to a file for `cluster recover`.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use clap::Args as ClapArgs;
use serde_json::{Value, json};

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{fields, print_json, write};
use crate::cli::private_file::create_private;
use gcache_core::topology::state::{State, snapshot_file};
use gcache_runtime::file::read_bytes;

/// The size limit for a snapshot file, which is above the largest state that nodes exchange.
const SNAPSHOT_MAX_BYTES: u64 = 32 << 20;

/// The arguments of `cluster snapshot`.
#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Snapshot {
    /// File to create; an existing file is never overwritten
    file: PathBuf,
    /// Use the newest state on any reachable node, without a quorum; it may lack the latest changes
    #[arg(long)]
    any: bool,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// Writes the state to a new file, and prints a summary.
pub(super) async fn snapshot(args: &Snapshot) -> Result<(), Failure> {
    let Snapshot {
        file,
        any,
        operator,
    } = args;
    let cluster = Cluster::from_args(operator).await?;
    // Fails early. The hard link that creates the file is the race-free check.
    if file.symlink_metadata().is_ok() {
        return Err(already_exists(file));
    }
    let state = if *any {
        cluster.newest().await?
    } else {
        cluster.state_at_any_version().await?
    };
    let content = snapshot_file::encode(&state);
    create_atomically(file, &content).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => already_exists(file),
        _ => Failure::Failed(format!("cannot write {}: {error}", file.display())),
    })?;
    let mut report = summarize(&state);
    report["file"] = json!(file.display().to_string());
    report["bytes"] = json!(content.len());
    report["confirmed"] = json!(!any);
    if operator.json {
        return print_json(&report);
    }
    let names = [
        "file",
        "bytes",
        "cluster_id",
        "epoch",
        "confirmed",
        "groups",
        "members",
    ];
    write(fields(&names, &report).as_bytes(), false)
}

fn already_exists(file: &Path) -> Failure {
    Failure::Failed(format!(
        "{} already exists and was not overwritten: choose another file name",
        file.display()
    ))
}

/// Reads and decodes a snapshot file.
pub(super) fn read(path: &Path) -> Result<State, Failure> {
    let file = read_bytes(path, SNAPSHOT_MAX_BYTES)
        .map_err(|error| Failure::Usage(format!("cannot read {}: {error}", path.display())))?;
    snapshot_file::decode(&file).map_err(|error| {
        Failure::Failed(format!("cannot use snapshot {}: {error}", path.display()))
    })
}

/// Summarizes a state for command output.
pub(super) fn summarize(state: &State) -> Value {
    let groups: Vec<_> = state
        .cache_groups()
        .map(|group| group.name.to_string())
        .collect();
    let members = state.members().map(|member| member.name.to_string());
    let mut members: Vec<_> = members.collect();
    members.sort_unstable();
    json!({
        "cluster_id": state.cluster().to_string(),
        "epoch": state.epoch().0,
        "groups": groups,
        "members": members,
    })
}

/// Creates `path` atomically and durably, with mode 0600. Fails if it exists.
fn create_atomically(path: &Path, content: &[u8]) -> io::Result<()> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let directory = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let temporary = format!(
        ".{}.{}",
        name.to_string_lossy(),
        uuid::Uuid::new_v4().simple()
    );
    let temporary = directory.join(temporary);
    let written = create_private(&temporary, content)
        // Unlike a rename, a link never replaces anything.
        .and_then(|()| std::fs::hard_link(&temporary, path))
        .and_then(|()| File::open(directory)?.sync_all());
    let _ignored = std::fs::remove_file(&temporary);
    written
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_file_is_written_atomically_with_private_permissions_and_never_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state");
        create_atomically(&path, b"first").unwrap();
        let mode = path.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let already_exists = create_atomically(&path, b"second").unwrap_err();
        assert_eq!(already_exists.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read(&path).unwrap(), b"first");
        // No temporary file remains.
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
        assert!(create_atomically(&directory.path().join("no/folder"), b"").is_err());
        assert!(create_atomically(Path::new("/"), b"").is_err());
    }
}
