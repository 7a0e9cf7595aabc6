//! Garbage-collects the directories of removed members while this node is the leader.
//!
//! The rule is in [`gcache_core::membership::directory_gc`]. Called by `lifecycle`, once for each membership.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::{ActiveMember, MemberContext};
use gcache_core::membership::directory_gc::{Step, is_removed, look};
use gcache_core::membership::seed_status::KnownLeader;
use gcache_core::topology::state::State;
use gcache_raft::log::Ident;
use gcache_raft::node_directories::NodeDirectories;
use gcache_runtime::net::jittered;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::spawn_blocking;

/// Maximum interval between scans; jitter shortens it by up to half.
const SCAN_INTERVAL: Duration = Duration::from_mins(10);

/// Scans periodically until shutdown.
pub(super) async fn collect(
    shared: Arc<MemberContext>,
    active_member: Arc<ActiveMember>,
    shutdown: Shutdown,
) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(jittered(SCAN_INTERVAL)) => {}
            () = shutdown.begun() => return,
        }
        let Some(root) = shared
            .root
            .get()
            .filter(|_| active_member.leadership() == KnownLeader::Itself)
        else {
            continue;
        };
        let (collector, state) = (
            NodeDirectories::of(root.path()),
            active_member.raft.state().borrow().clone(),
        );
        let scan = spawn_blocking(move || sweep(&collector, &state));
        match scan.await {
            Ok(Ok(collected)) => shared.collected.increment(collected),
            Ok(Err(error)) => tracing::warn!(%error, "failed to clean up unused node directories"),
            Err(error) => tracing::warn!(%error, "failed to clean up unused node directories"),
        }
    }
}

/// Runs one blocking scan. Returns the number of deleted directories.
fn sweep(collector: &NodeDirectories, state: &State) -> io::Result<u64> {
    let mut collected = 0;
    for step in look(state, &collector.look()?) {
        match step {
            Step::Mark(directory) => collector.mark(&directory)?,
            Step::Unmark(directory) => collector.unmark(&directory)?,
            Step::Check(directory) => {
                let is_obsolete = |ident: &Ident| is_removed(state, ident.cluster, ident.node);
                if collector.collect(&directory, is_obsolete)? {
                    tracing::info!(directory, "deleted the directory of a removed member");
                    collected += 1;
                } else {
                    collector.mark(&directory)?;
                }
            }
        }
    }
    Ok(collected)
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_core::membership::directory_gc::KEPT_DIRECTORIES;
    use gcache_core::topology::commands::Command;
    use gcache_core::topology::fixtures::cluster;
    use gcache_raft::directory::Directory;
    use gcache_raft::driver::Driver;
    use gcache_raft::rocks::RocksDisk;
    use gcache_types::ids::NodeId;

    #[test]
    fn directories_of_removed_members_are_deleted_after_a_day_except_the_newest() {
        let mut state = cluster(3);
        let removed = NodeId(3);
        state
            .apply(&state.plan_fail_over(removed).unwrap())
            .unwrap();
        state.apply(&Command::RemoveMember(removed)).unwrap();
        let root = tempfile::tempdir().unwrap();
        let nodes = root.path().join("nodes");
        for (name, node) in [("node-1", 1), ("node-3", 3)] {
            let directory = Directory::new(root.path(), name).unwrap();
            directory.create().unwrap();
            let mut disk = RocksDisk::open_now(&directory.log()).unwrap();
            Driver::join(&mut disk, state.cluster(), NodeId(node)).unwrap();
        }
        let collector = NodeDirectories::of(root.path());
        assert_eq!(sweep(&collector, &state).unwrap(), 0);
        let mark = nodes.join("node-3/UNUSED-SINCE");
        assert!(mark.exists() && !nodes.join("node-1/UNUSED-SINCE").exists());
        std::fs::write(&mark, "1000\n").unwrap();
        assert_eq!(
            sweep(&collector, &state).unwrap(),
            0,
            "the newest unused directories are kept"
        );
        for n in 0..KEPT_DIRECTORIES {
            std::fs::create_dir_all(nodes.join(format!("new-{n}"))).unwrap();
        }
        assert_eq!(
            sweep(&collector, &state).unwrap(),
            0,
            "the new directories are not marked yet"
        );
        assert_eq!(sweep(&collector, &state).unwrap(), 1);
        assert!(!nodes.join("node-3").exists() && nodes.join("node-1").exists());
    }
}
