//! Raft metrics: voters, active voters, replication lag and disk usage.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use metrics::Gauge;
use parking_lot::Mutex;

use super::ActiveMember;
use gcache_core::topology::model::member::MemberRecord;
use gcache_runtime::metrics::Registry;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::spawn_blocking;

/// A voter is active if it sent a message within this many ticks (one second).
const MAX_SILENT_TICKS: u64 = 10;

/// Interval between disk usage measurements, which are slow on a network file system.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);

/// Exports the metrics of `active_member` on each scrape until it is dropped.
pub(super) fn observe(registry: &Registry, active_member: &Arc<ActiveMember>) {
    let raft_gauges = RaftGauges {
        registry: registry.clone(),
        active_member: Arc::downgrade(active_member),
        voters: registry.gauge("gcache_raft_voters", &[]),
        learners: registry.gauge("gcache_raft_learners", &[]),
        active: registry.gauge("gcache_raft_active_voters", &[]),
        largest_zone: registry.gauge("gcache_raft_largest_zone_voters", &[]),
        zones: registry.gauge("gcache_raft_member_zones", &[]),
        lags: Mutex::default(),
    };
    registry.on_scrape(move || raft_gauges.publish().is_some());
}

struct RaftGauges {
    registry: Registry,
    active_member: Weak<ActiveMember>,
    voters: Gauge,
    learners: Gauge,
    active: Gauge,
    largest_zone: Gauge,
    zones: Gauge,
    /// Keyed by peer name.
    lags: Mutex<BTreeMap<Arc<str>, Gauge>>,
}

impl RaftGauges {
    fn publish(&self) -> Option<()> {
        let active_member = self.active_member.upgrade()?;
        let status = active_member.raft.standing().borrow().clone();
        let state = active_member.raft.state().borrow().clone();
        let voters = &state.quorum().voters;
        self.voters.set(voters.len() as f64);
        self.learners.set(state.quorum().learners.len() as f64);
        let voting = state.members().filter(|member| voters.contains(&member.id));
        let largest = count_by_zone(voting).into_values().max();
        self.largest_zone.set(largest.unwrap_or(0) as f64);
        let up = state.members().filter(|member| state.is_up(member.id));
        self.zones.set(count_by_zone(up).len() as f64);
        let is_leader = status.role.is_leader;
        let active_peers = status.progress.iter().filter(|peer| {
            let silent = peer.silent_ticks.unwrap_or(u64::MAX);
            voters.contains(&peer.node)
                && peer.node != active_member.ident.node
                && silent <= MAX_SILENT_TICKS
        });
        let local_voter = usize::from(voters.contains(&active_member.ident.node));
        let active = if is_leader {
            active_peers.count() + local_voter
        } else {
            0
        };
        self.active.set(active as f64);
        let mut lags = self.lags.lock();
        lags.values().for_each(|lag| lag.set(0.0));
        for peer in status.progress.iter().filter(|_| is_leader) {
            let Some(member) = state.member(peer.node) else {
                continue;
            };
            let lag = lags.entry(Arc::clone(&member.name)).or_insert_with(|| {
                let labels = [("peer", &*member.name)];
                self.registry.gauge("gcache_raft_peer_lag_entries", &labels)
            });
            lag.set(status.commit.saturating_sub(peer.matched) as f64);
        }
        Some(())
    }
}

fn count_by_zone<'a>(members: impl Iterator<Item = &'a MemberRecord>) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    for member in members {
        *counts.entry(member.zone.as_str()).or_default() += 1;
    }
    counts
}

/// Periodically measures the disk usage of the node's directory, until shutdown.
pub(super) async fn measure(registry: Registry, directory: PathBuf, shutdown: Shutdown) {
    let gauge = |kind| registry.gauge("gcache_raft_disk_bytes", &[("kind", kind)]);
    let gauges = ["log", "tables", "other"].map(gauge);
    let mut ticks = tokio::time::interval(MEASURE_INTERVAL);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = shutdown.begun() => return,
        }
        let directory = directory.clone();
        let measured = spawn_blocking(move || sizes(&directory)).await;
        for (gauge, bytes) in gauges.iter().zip(measured.unwrap_or_default()) {
            gauge.set(bytes as f64);
        }
    }
}

/// Returns the bytes in RocksDB WAL files, SST files and other files under `directory`. Skips concurrently deleted
/// files.
fn sizes(directory: &Path) -> [u64; 3] {
    let mut sizes = [0; 3];
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        let Ok(metadata) = entry.metadata() else {
            continue;
        };
        if metadata.is_dir() {
            for (total, bytes) in sizes.iter_mut().zip(self::sizes(&path)) {
                *total += bytes;
            }
            continue;
        }
        let kind = path.extension().and_then(|extension| extension.to_str());
        sizes[match kind {
            Some("log") => 0,
            Some("sst") => 1,
            _ => 2,
        }] += metadata.len();
    }
    sizes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_measured_by_kind_in_all_folders() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("log")).unwrap();
        for (name, bytes) in [("log/000004.log", 5), ("log/000008.sst", 7), ("IDENT", 2)] {
            std::fs::write(directory.path().join(name), vec![0; bytes]).unwrap();
        }
        assert_eq!(sizes(directory.path()), [5, 7, 2]);
        assert_eq!(sizes(Path::new("/nowhere")), [0; 3]);
    }
}
