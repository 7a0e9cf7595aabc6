//! Why no cluster can be recovered, and what would help.
//!
//! Made by the survey, the plan and the work of a recovery; shown by the command line.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::ids::ClusterId;
use crate::raft::directory::DirectoryError;
use crate::raft::latch::RootError;
use crate::raft::log::OpenError;
use crate::raft::rocks::RocksError;
use crate::topology::Refusal;

/// No cluster can be recovered here, and what would help.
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
        /// Its log.
        path: PathBuf,
    },
    /// There is no such directory, or no node ever wrote to it.
    #[error(
        "{} is not a data directory: it has no nodes subdirectory; specify the --data-dir that the nodes use",
        .path.display()
    )]
    NoDirectory {
        /// What was given.
        path: PathBuf,
    },
    /// No log can be read.
    #[error(
        "no usable Raft log found ({reasons}): specify --from with a file written by `gcache cluster snapshot`"
    )]
    NoLog {
        /// What each is unfit for.
        reasons: String,
    },
    /// Logs of several clusters, and nothing says which is meant.
    #[error(
        "found Raft logs of several clusters ({}) and no CLUSTER file that selects one: move the other clusters' \
         logs out of the data directory",
        list(.0)
    )]
    Several(Vec<ClusterId>),
    /// Nobody was named to found the cluster, and there is no log that could.
    #[error("no Raft log identifies a bootstrap node: specify --id with one of {}, or a new name", list(.known))]
    NoFounder {
        /// Members that could.
        known: Vec<Arc<str>>,
    },
    /// An earlier recovery is half done.
    #[error(
        "an unfinished recovery with bootstrap node {founder} must be completed first: specify --id {founder} or \
         omit --id"
    )]
    Begun {
        /// Its founder.
        founder: String,
    },
    /// Nothing is lost.
    #[error(
        "{}: start the nodes instead. If they can never be started, use --force",
        intact(.voters)
    )]
    Intact {
        /// The last known voters, whose logs are all there.
        voters: Vec<Arc<str>>,
    },
    /// A recovery was finished, and its founder has not started since.
    #[error(
        "the cluster was already recovered with bootstrap node {founder}: start {founder} instead. If it can \
         never be started, use --force"
    )]
    NotStarted {
        /// The founder.
        founder: String,
    },
    /// The founder cannot be a member.
    #[error("failed to recover the cluster: {0}")]
    Refused(#[from] Refusal),
    /// The data directory cannot be used.
    #[error(transparent)]
    Root(#[from] RootError),
    /// A node's directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The founder's new log cannot be opened.
    #[error(transparent)]
    Disk(#[from] RocksError),
    /// The founder's new log cannot be written.
    #[error("failed to write the new Raft log: {0}")]
    Log(#[from] OpenError),
    /// The file system refuses.
    #[error("failed to read {}: {error}", .path.display())]
    Failed {
        /// What was tried to be read.
        path: PathBuf,
        /// Why not.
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
