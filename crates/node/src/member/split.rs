//! Handles seeds that belong to different clusters: reports the split, and prevents joining an arbitrary cluster.

use std::sync::Arc;

use super::MemberContext;
use gcache_core::membership::obstacle::{Kind, Obstacle};
use gcache_core::membership::seed_status::SeedStatus;
use gcache_core::membership::split::{Selection, Split};
use gcache_rpc::control::seed_monitor::{Round, SeedMonitor};
use gcache_runtime::metrics::Registry;
use gcache_types::ids::ClusterId;

impl MemberContext {
    /// Monitors the seeds until shutdown.
    pub(crate) fn monitor_seeds(self: &Arc<Self>, registry: &Registry) {
        let (shared, gauge) = (Arc::clone(self), SeedMonitor::gauge(registry));
        self.shutdown.spawn(async move {
            let round = || Round {
                seeds: shared.other_seeds(),
                own: shared.cluster(),
                view: Arc::clone(&shared.views.borrow()),
            };
            tokio::select! {
                () = shared.seed_monitor.run(gauge, round) => {}
                () = shared.shutdown.begun() => {}
            }
        });
    }

    /// The clusters of this node and its seeds, if there is more than one.
    pub(crate) fn split(&self) -> Option<Split> {
        self.seed_monitor.known().split(self.cluster())
    }

    fn cluster(&self) -> Option<ClusterId> {
        self.active_member()
            .map(|active_member| active_member.ident.cluster)
    }
}

/// Selects the cluster for a node without a Raft log: the cluster recorded in its data directory, or else the cluster
/// of the responding `seeds`. Returns `None` if there is neither. Cancel-safe.
///
/// # Errors
/// The seeds belong to different clusters, and none is the successor of the others.
pub(super) async fn cluster_to_join(
    shared: &MemberContext,
    stored_cluster: Option<ClusterId>,
    seeds: &[SeedStatus],
) -> Result<Option<ClusterId>, Obstacle> {
    if stored_cluster.is_some() || seeds.iter().all(|seed| seed.cluster.is_none()) {
        return Ok(stored_cluster);
    }
    let monitor = &shared.seed_monitor;
    let mut clusters = monitor.known().clusters(None);
    clusters.extend(seeds.iter().filter_map(|seed| seed.cluster));
    if clusters.len() == 1 {
        return Ok(clusters.pop_first());
    }
    monitor.refresh(&shared.other_seeds()).await;
    match monitor.known().select() {
        Selection::One(cluster) => Ok(Some(cluster)),
        Selection::Ambiguous(split) => Err(Obstacle::new(Kind::OtherCluster, split.to_string())),
        Selection::Unknown => Err(Obstacle::new(
            Kind::SilentSeeds,
            "the seeds reported different clusters, then stopped responding",
        )),
    }
}
