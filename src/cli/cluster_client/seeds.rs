//! Keeps a command from using an arbitrary cluster when its seeds belong to several.

use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::timeout;

use super::{Cluster, LeaderReply, REQUEST_TIMEOUT, STATUS_TIMEOUT};
use crate::cli::failure::Failure;
use gcache_core::membership::split::{SeedClusters, Selection};
use gcache_core::topology::state::State;
use gcache_rpc::control::RequestFailure;
use gcache_rpc::pipeline::Target;
use gcache_runtime::discovery::ADDRESSES_MAX;
use gcache_runtime::task::{boxed, join_all};
use gcache_types::ids::ClusterId;

/// How long a seed's name may take to resolve.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Returns the cluster that each seed belongs to. The first call queries every address of every seed.
    pub(in crate::cli) async fn seed_clusters(&self) -> SeedClusters {
        self.addresses().await;
        self.monitor.known()
    }

    /// Returns the cluster that the command uses, or `None` if no seed has reported a cluster ID.
    ///
    /// # Errors
    /// The seeds belong to different clusters, and none is the successor of the others.
    pub(super) async fn selected(&self) -> Result<Option<ClusterId>, Failure> {
        match self.seed_clusters().await.select() {
            Selection::Unknown => Ok(None),
            Selection::One(cluster) => Ok(Some(cluster)),
            Selection::Ambiguous(split) => Err(Failure::Failed(format!(
                "{split}; compare them with `gcache cluster status`, and pass --seeds for only one"
            ))),
        }
    }

    /// Returns a client restricted to the `selected` cluster's addresses if `state` came from another cluster. That
    /// happens when a seed name also resolves to nodes of a superseded cluster.
    pub(super) fn redirected(&self, selected: Option<ClusterId>, state: &State) -> Option<Self> {
        let selected = selected?;
        if state.cluster() == selected || state.supersedes().contains(&selected) {
            return None;
        }
        let clusters = self.monitor.known();
        let seeds = clusters
            .reports()
            .filter(|(_, report)| report.cluster == selected)
            .filter_map(|(address, _)| Target::parse(address, &self.caller));
        Some(self.with_seeds(seeds.collect()))
    }

    /// Returns the seeds and their resolved addresses. Targets in the selected cluster are sorted last.
    pub(super) async fn candidates(&self) -> Result<Vec<Target>, Failure> {
        let selected = self.selected().await?;
        let clusters = self.monitor.known();
        let cluster_of = |target: &Target| clusters.cluster_of(&target.to_string());
        let mut targets = self.seeds.clone();
        for address in self.addresses().await {
            if cluster_of(address).is_some() && !targets.contains(address) {
                targets.push(address.clone());
            }
        }
        targets.sort_by_key(|target| cluster_of(target) == selected);
        Ok(targets)
    }

    /// Runs `call` if the node at `target` belongs to the selected cluster. A node that has not reported its cluster yet,
    /// such as a slow seed or the target of a redirect, is queried first.
    pub(super) async fn call_verified<T>(
        &self,
        target: &Target,
        call: &impl AsyncFn(&Target) -> Result<LeaderReply<T>, RequestFailure>,
    ) -> Result<LeaderReply<T>, RequestFailure> {
        let address = target.to_string();
        let mark_unsent = |mut error: RequestFailure| {
            error.is_sent = false;
            error
        };
        if self.monitor.known().report(&address).is_none() {
            let query = self
                .monitor
                .query(std::slice::from_ref(target), REQUEST_TIMEOUT);
            if let Some(error) = boxed(query).await.pop() {
                return Err(mark_unsent(error));
            }
        }
        let cluster = self.monitor.known().cluster_of(&address);
        match self.selected().await {
            Ok(selected) if selected == cluster => call(target).await,
            Ok(_) => {
                let reason = "its cluster was superseded by a recovery";
                Err(mark_unsent(RequestFailure::new(target, reason)))
            }
            Err(split) => Ok(LeaderReply::Refused(split.text())),
        }
    }

    /// Returns the resolved addresses of all seeds. The first call resolves and queries them.
    async fn addresses(&self) -> &[Target] {
        let query = || async {
            let mut addresses: Vec<Target> = Vec::new();
            let resolved = join_all(self.seeds.iter().map(resolve)).await;
            for address in resolved.into_iter().flatten() {
                if addresses.len() < ADDRESSES_MAX && !addresses.contains(&address) {
                    addresses.push(address);
                }
            }
            self.monitor.query(&addresses, STATUS_TIMEOUT).await;
            addresses
        };
        self.queried.get_or_init(|| boxed(query())).await
    }
}

/// Resolves a seed to all its addresses, which can belong to different clusters. Returns an empty list if the lookup
/// fails; the command reports that error later, when it connects to the seed by name.
async fn resolve(seed: &Target) -> Vec<Target> {
    let lookup = lookup_host((seed.host.as_str(), seed.port));
    let Ok(Ok(addresses)) = timeout(RESOLVE_TIMEOUT, lookup).await else {
        return Vec::new();
    };
    addresses
        .map(|address| Target::new(address.ip().to_string(), seed.port, seed.from.clone()))
        .collect()
}
