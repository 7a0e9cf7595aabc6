//! Degraded mode after a Raft log failure: the node keeps serving in isolation until other members own its partitions,
//! and then stops. If none takes over, `lifecycle` reopens the log once the disk is healthy.
//!
//! The rules are in [`gcache_core::membership::termination`].

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{ActiveMember, MemberContext};
use gcache_core::membership::termination::{self, DegradedMode, DegradedStep, LOOK_EVERY_MS};
use gcache_core::topology::state::State;
use gcache_rpc::control::shown;
use gcache_runtime::clock::Clock;
use gcache_runtime::task::join_all;
use gcache_types::ids::NodeId;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(LOOK_EVERY_MS);

/// Timeout for fetching another node's state.
const FETCH_STATE_TIMEOUT: Duration = Duration::from_secs(1);

/// Size of the disk probe, which exceeds the bytes written when opening the Raft log.
const PROBE_BYTES: usize = 1 << 20;

/// The file written by the disk probe.
const PROBE_FILE: &str = "PROBE";

/// The outcome of degraded mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DegradedOutcome {
    /// The process stops.
    Stop,
    /// The Raft log should be reopened.
    Reopen,
}

/// Stops the process once other members own this node's partitions. Returns earlier if the disk at `path` recovers, or
/// on shutdown. Cancel-safe.
pub(super) async fn run_degraded(
    shared: &MemberContext,
    active_member: &ActiveMember,
    path: &Path,
) -> DegradedOutcome {
    let clock = Clock::start();
    let degraded = DegradedMode::new(clock.now());
    let monitor = async {
        let last_state = active_member.raft.state().borrow().clone();
        // The probe stays pending across iterations: a disk may hang for minutes, and other members may take over
        // meanwhile.
        let mut probe: Option<BoxFuture<'_, bool>> = None;
        loop {
            let is_taken_over = is_taken_over(shared, &last_state, active_member.ident.node).await;
            match degraded.next(clock.now(), is_taken_over) {
                DegradedStep::Stops => return DegradedOutcome::Stop,
                DegradedStep::Probes => {
                    let pending =
                        probe.get_or_insert_with(|| is_disk_healthy(path.to_owned()).boxed());
                    match timeout(CHECK_INTERVAL, pending).await {
                        Ok(true) => return DegradedOutcome::Reopen,
                        Ok(false) => probe = None,
                        Err(_) => {}
                    }
                }
                DegradedStep::Waits => {}
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    let outcome = tokio::select! {
        outcome = monitor => outcome,
        () = shared.shutdown.begun() => return DegradedOutcome::Stop,
    };
    match outcome {
        DegradedOutcome::Stop => {
            tracing::error!(
                "stopping after a raft log failure: other members have taken over this node's partitions"
            );
            shared.shutdown.begin();
        }
        DegradedOutcome::Reopen => {
            tracing::warn!("no member took over and the disk is healthy: reopening the raft log")
        }
    }
    outcome
}

/// Whether another node's topology shows that this node's partitions were taken over.
async fn is_taken_over(shared: &MemberContext, last_state: &State, node: NodeId) -> bool {
    let peers = shared.seeds_and_members(last_state);
    let queries = peers.iter().map(|other| shown(other, FETCH_STATE_TIMEOUT));
    let states = join_all(queries).await;
    termination::is_relieved(last_state, node, states.iter().flatten())
}

/// Whether a write and fsync in the directory `path` succeed. The probe can hang indefinitely, so it runs on a detached
/// thread that does not block process exit.
async fn is_disk_healthy(path: PathBuf) -> bool {
    let (sender, receiver) = oneshot::channel();
    let probe = move || {
        let written = probe(&path.join(PROBE_FILE));
        if let Err(error) = &written {
            tracing::debug!(%error, "disk probe failed");
        }
        // The caller may have cancelled.
        let _cancelled = sender.send(written.is_ok());
    };
    let thread = std::thread::Builder::new().name("disk-probe".into());
    match thread.spawn(probe) {
        Ok(_) => receiver.await.unwrap_or(false),
        Err(_) => false,
    }
}

fn probe(path: &Path) -> io::Result<()> {
    let written = File::create(path).and_then(|mut file| {
        file.write_all(&vec![0; PROBE_BYTES])?;
        file.sync_all()
    });
    // Remove the file after a partial write too.
    let removed = std::fs::remove_file(path);
    written.and(removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_writable_directory_is_healthy_and_a_missing_one_is_not() {
        let root = tempfile::tempdir().unwrap();
        assert!(is_disk_healthy(root.path().to_owned()).await);
        assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 0);
        assert!(!is_disk_healthy(root.path().join("missing")).await);
    }
}
