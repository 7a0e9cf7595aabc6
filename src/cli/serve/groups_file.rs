//! Applies the groups file of `gcache serve` at the start and after each SIGHUP.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::group::served_file::{APPLIED_PREFIX, CHECK};
use crate::cli::group::sync::{Outcome, differs, synchronize};
use crate::cli::redact;
use crate::cli::setup::checked_groups;
use gcache_core::topology::model::group::GroupDefinition;
use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::state::State;
use gcache_raft::latch::Root;
use gcache_rpc::pipeline::Target;
use gcache_runtime::admin::Readiness;
use gcache_runtime::config::RuntimeConfig;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::{boxed_local, spawn_blocking};

/// The interval between attempts while the database or the leader is unavailable.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The interval between requests that wait for the node in this process.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How far the file has been applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The first attempt has not ended.
    Starting,
    /// The cluster has no groups yet, for this reason.
    Empty(String),
    /// The previous groups remain, for this reason.
    Outdated(String),
    /// The groups are those of this file.
    Applied(PathBuf),
    /// The cluster has several hosts.
    Ignored,
}

impl Progress {
    pub(super) fn report(&self, readiness: &mut Readiness) {
        match self {
            Self::Starting => readiness.check(CHECK, Err("not applied yet".into())),
            Self::Empty(reason) => {
                readiness.check(
                    CHECK,
                    Err(format!("not applied: {}", reason.replace('\n', "; "))),
                );
            }
            Self::Outdated(reason) => {
                let reason = reason.replace('\n', "; ");
                readiness.warn(
                    CHECK,
                    format!("not applied, so the previous groups remain: {reason}"),
                );
            }
            Self::Applied(path) => {
                readiness.check(
                    CHECK,
                    Ok(Some(format!("{APPLIED_PREFIX}{}", path.display()))),
                );
            }
            Self::Ignored => readiness.check(CHECK, Ok(None)),
        }
    }
}

pub(super) struct GroupsFile {
    path: PathBuf,
    config: RuntimeConfig,
    is_standalone: bool,
    /// The file as it was when it was last ignored without a warning. An invalid file has no groups.
    baseline: Mutex<Option<Groups>>,
}

type Groups = Vec<(String, GroupDefinition)>;

impl GroupsFile {
    /// Fails if the file is invalid and the process has no earlier groups to serve. A typo must not prevent a restart.
    pub(super) fn open(
        path: PathBuf,
        config: &RuntimeConfig,
        is_standalone: bool,
    ) -> Result<Self, Failure> {
        if path.as_os_str() == "-" {
            return Err(Failure::Usage(
                "--groups must name a file, because SIGHUP reads it again".into(),
            ));
        }
        let data_dir = config.cluster.data_dir.as_deref();
        if is_standalone && data_dir.is_none_or(|root| !matches!(Root::peek(root), Ok(Some(_)))) {
            checked_groups(config, &path)?;
        }
        Ok(Self {
            path,
            config: config.clone(),
            is_standalone,
            baseline: Mutex::default(),
        })
    }

    /// Applies the file through `node`, the node of this process. Returns only after a fatal error. Cancel-safe.
    pub(super) async fn run(
        self: Arc<Self>,
        node: Target,
        progress: watch::Sender<Progress>,
        shutdown: &Shutdown,
    ) -> Failure {
        let mut reloads = shutdown.reloads();
        loop {
            let (cluster, state) = boxed_local(wait_for_cluster(&node)).await;
            let outcome = boxed_local(Arc::clone(&self).apply(&cluster, &state)).await;
            let (is_empty, is_transient) = (
                state.revision() == 0,
                matches!(outcome, Outcome::Unavailable(_)),
            );
            let next = match outcome {
                Outcome::Current if self.owns_groups(&state) => {
                    Progress::Applied(std::path::absolute(&self.path).unwrap_or_default())
                }
                Outcome::Current => Progress::Ignored,
                Outcome::Invalid(reason) if is_empty && self.is_standalone => {
                    return Failure::Usage(reason);
                }
                Outcome::Invalid(reason) | Outcome::Unavailable(reason) if is_empty => {
                    Progress::Empty(reason)
                }
                Outcome::Invalid(reason) | Outcome::Unavailable(reason) => {
                    Progress::Outdated(reason)
                }
            };
            let is_repeated = progress.send_replace(next.clone()) == next && is_transient;
            if !is_repeated && let Progress::Empty(reason) | Progress::Outdated(reason) = next {
                tracing::error!(reason, "failed to apply the groups file");
            }
            if is_transient {
                reloads.tick(RETRY_INTERVAL).await;
            } else {
                reloads.requested().await;
            }
        }
    }

    async fn apply(self: Arc<Self>, cluster: &Cluster, state: &State) -> Outcome {
        let file = Arc::clone(&self);
        let loaded = spawn_blocking(move || checked_groups(&file.config, &file.path)).await;
        let loaded = loaded.unwrap_or_else(|error| Err(Failure::Failed(error.to_string())));
        if !self.owns_groups(state) {
            return self.ignore(state, loaded.unwrap_or_default());
        }
        match loaded {
            Ok(desired) => synchronize(cluster, state, desired, "gcache serve").await,
            Err(failure) => Outcome::Invalid(redact::message(failure.text())),
        }
    }

    /// Whether this host's file determines the groups. With several members, outdated copies would undo each other,
    /// and a recovery from such a cluster begins with one member.
    fn owns_groups(&self, state: &State) -> bool {
        let is_alone =
            state.members().len() == 1 && (self.is_standalone || state.supersedes().is_empty());
        is_alone || state.revision() == 0
    }

    /// An outdated file is normal in a cluster, but an operator who has edited it expects a change.
    fn ignore(&self, state: &State, desired: Groups) -> Outcome {
        let mut baseline = self.baseline.lock();
        let is_edited = baseline.as_ref().is_some_and(|it| *it != desired);
        if differs(state, desired.clone()) {
            if is_edited {
                return Outcome::Unavailable(format!(
                    "a cluster of several hosts ignores this file: run gcache group apply --prune {}, or undo the edit",
                    self.path.display()
                ));
            }
            tracing::warn!(
                "ignoring the groups file, because the cluster has several hosts: use gcache group apply"
            );
        }
        *baseline = Some(desired);
        Outcome::Current
    }
}

/// Waits until `node` belongs to a cluster in which a member is up, and returns the leader's state. The node's own
/// state lacks the groups until it has replayed its log.
async fn wait_for_cluster(node: &Target) -> (Cluster, State) {
    loop {
        let cluster = Cluster::for_node(node.clone());
        if let Ok(state) = cluster.state().await
            && state
                .members()
                .any(|member| member.status == MemberStatus::Up)
        {
            return (cluster, state);
        }
        sleep(POLL_INTERVAL).await;
    }
}
