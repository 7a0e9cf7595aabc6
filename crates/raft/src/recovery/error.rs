//! Errors of cluster recovery, with remedies for the operator.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::directory::DirectoryError;
use crate::latch::RootError;
use crate::log::OpenError;
use crate::rocks::RocksError;
use gcache_core::topology::Refusal;
use gcache_types::ids::ClusterId;

/// An error while scanning the data directory, or planning or executing a recovery.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// A node has its log open.
    #[error(
        "{node} is running and its Raft log {} is in use: stop all nodes that use this data directory first",
        .path.display()
    )]
    Running {
        /// The node's name.
        node: String,
        /// The path of the node's log.
        path: PathBuf,
    },
    /// There is no such directory, or no node ever wrote to it.
    #[error(
        "{} is not a data directory: it has no nodes subdirectory; specify the --data-dir that the nodes use",
        .path.display()
    )]
    NoDirectory {
        /// The specified path.
        path: PathBuf,
    },
    /// No log can be read.
    #[error(
        "no usable Raft log found ({reasons}): specify --from with a file written by `gcache cluster snapshot`"
    )]
    NoLog {
        /// The reason why each log is unusable.
        reasons: String,
    },
    /// There are logs of several clusters, and the latch selects none of them.
    #[error(
        "found Raft logs of several clusters ({}) and no CLUSTER file that selects one: move the other clusters' \
         logs out of the data directory",
        list(.0)
    )]
    Several(Vec<ClusterId>),
    /// No bootstrap node was specified, and no log identifies one.
    #[error("no Raft log identifies a bootstrap node: specify --id with one of {}, or a new name", list(.known))]
    NoFounder {
        /// The names of the known members.
        known: Vec<Arc<str>>,
    },
    /// An earlier recovery is unfinished.
    #[error(
        "an unfinished recovery with bootstrap node {founder} must be completed first: specify --id {founder} or \
         omit --id"
    )]
    Begun {
        /// The bootstrap node of that recovery.
        founder: String,
    },
    /// No recovery is needed.
    #[error(
        "{}: start the nodes instead. If they can never be started, use --force",
        intact(.voters)
    )]
    Intact {
        /// The last known voters, whose logs are all intact.
        voters: Vec<Arc<str>>,
    },
    /// A recovery has finished, but its bootstrap node has not started yet.
    #[error(
        "the cluster was already recovered with bootstrap node {founder}: start {founder} instead. If it can \
         never be started, use --force"
    )]
    NotStarted {
        /// The bootstrap node.
        founder: String,
    },
    /// The bootstrap node was rejected as a member.
    #[error("failed to recover the cluster: {0}")]
    Refused(#[from] Refusal),
    /// The data directory cannot be used.
    #[error(transparent)]
    Root(#[from] RootError),
    /// A node's directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The bootstrap node's new log cannot be opened.
    #[error(transparent)]
    Disk(#[from] RocksError),
    /// The bootstrap node's new log cannot be written.
    #[error("failed to write the new Raft log: {0}")]
    Log(#[from] OpenError),
    /// A file system operation failed.
    #[error("failed to read {}: {error}", .path.display())]
    Failed {
        /// The path that could not be read.
        path: PathBuf,
        /// The underlying error.
        error: io::Error,
    },
}

fn list<T: std::fmt::Display>(items: &[T]) -> String {
    let items: Vec<String> = items.iter().map(T::to_string).collect();
    items.join(", ")
}

fn intact(voters: &[Arc<str>]) -> String {
    match voters {
        [voter] => format!("the Raft log of the only voter, {voter}, is intact and in place"),
        voters => format!(
            "all {} Raft logs of the voters {} are intact and in place",
            voters.len(),
            list(voters)
        ),
    }
}
