//! A frontend's seeds: their addresses, their clusters, and the readiness checks for both.

use std::sync::Arc;
use std::time::Duration;

use metrics::Gauge;
use tokio::sync::watch;

use crate::nodes::Routing;
use gcache_core::membership::orphan::Orphan;
use gcache_core::membership::split::Selection;
use gcache_core::topology::view::View;
use gcache_rpc::control::seed_monitor::{Round, SeedMonitor};
use gcache_rpc::control::{from_wire, status};
use gcache_rpc::pipeline::Target;
use gcache_runtime::admin::Readiness;
use gcache_runtime::clock::Clock;
use gcache_runtime::discovery::Discovery;
use gcache_runtime::net::Caller;
use gcache_runtime::task::join_all;
use gcache_types::ids::ClusterId;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The seeds of one frontend. Clones share their state.
#[derive(Clone)]
pub(super) struct Seeds {
    pub(super) discovery: Discovery,
    pub(super) monitor: SeedMonitor,
    pub(super) caller: Caller,
    /// The cluster of the frontend's current view.
    pub(super) cluster: watch::Receiver<Option<ClusterId>>,
}

impl Seeds {
    /// Returns the currently discovered addresses.
    pub(super) fn targets(&self) -> Vec<Target> {
        let addresses = self.discovery.places().into_iter();
        addresses
            .map(|seed| Target::at(seed, &self.caller))
            .collect()
    }

    /// Monitors the seeds' clusters from the first topology until cancelled. Before the first topology, the topology
    /// watcher queries the seeds.
    pub(super) async fn watch(mut self, gauge: Gauge, routings: watch::Receiver<Arc<Routing>>) {
        let _follower_ended = self.cluster.wait_for(Option::is_some).await.is_err();
        let round = || {
            let routing = Arc::clone(&routings.borrow());
            // A node of another cluster refuses the pipeline.
            let live = routing.reachable_members();
            Round {
                seeds: self.targets(),
                own: *self.cluster.borrow(),
                view: Arc::clone(&routing.view),
                live: live.map(|it| Target::of(it, &self.caller)).collect(),
            }
        };
        self.monitor.run(gauge, round).await;
    }

    /// Queries all seeds and the members in `view`, and returns whether the frontend's cluster has been replaced.
    pub(super) async fn is_orphaned(&self, orphan: &mut Orphan, view: &View, clock: Clock) -> bool {
        let Some(own) = *self.cluster.borrow() else {
            return false;
        };
        let members = view.members().iter();
        let members = members.map(|member| cluster_at(Target::of(member, &self.caller)));
        let seeds = self.targets().into_iter().map(cluster_at);
        let (seeds, members) = tokio::join!(join_all(seeds), join_all(members));
        orphan.observe(own, &seeds, &members, clock.now())
    }

    /// Adds the checks of the seeds. A split is only a warning for a frontend that already has a topology.
    pub(super) fn report(&self, readiness: &mut Readiness) {
        match self.discovery.heard() {
            None => {}
            Some(Ok(summary)) => readiness.check("seeds", Ok(Some(summary))),
            Some(Err(reason)) => readiness.warn("seeds", reason),
        }
        let (clusters, cluster) = (self.monitor.known(), *self.cluster.borrow());
        if cluster.is_none()
            && let Selection::Ambiguous(split) = clusters.select()
        {
            let reason = format!("{split}; this frontend follows none until only one remains");
            readiness.check("split", Err(reason));
        } else if let Some(split) = clusters.split(cluster) {
            readiness.warn("split", split.to_string());
        }
    }
}

async fn cluster_at(node: Target) -> Option<ClusterId> {
    let reply = status(&node, STATUS_TIMEOUT).await.ok()?;
    from_wire(&reply.cluster).map(ClusterId)
}
