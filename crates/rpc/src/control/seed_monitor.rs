//! Queries the seeds for their cluster IDs: on demand before a cluster is selected, and periodically afterward.
//!
//! The rules are in [`gcache_core::membership::split`].

use std::sync::Arc;
use std::time::Duration;

use metrics::Gauge;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::{RequestFailure, from_wire, shown, status};
use crate::connect::Target;
use gcache_core::membership::split::{Report, Response, SeedClusters, Summary};
use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::view::View;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::jittered;
use gcache_runtime::task::join_all;
use gcache_types::ids::{ClusterId, Epoch, Millis, as_millis};

/// The error for a seed that responds, but has no cluster.
pub const NOT_JOINED: &str = "this node has not joined a cluster yet";

/// Timeout for querying a seed. An unreachable seed delays a frontend's start by this much.
const SEED_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum interval between rounds; jitter shortens it by up to half.
const INTERVAL: Duration = Duration::from_secs(4);

/// Maximum unconfirmed seeds queried per round. Each query costs the node a TLS handshake, there can be thousands of
/// frontends, and under overload every seed is unconfirmed.
const MAX_UNCONFIRMED: usize = 3;

/// One in this many rounds also queries a confirmed seed.
const CONFIRMED_ROUND_INTERVAL: usize = 2;

/// The inputs of one polling round.
pub struct Round {
    /// The seed addresses to poll.
    pub seeds: Vec<Target>,
    /// The cluster that the process belongs to or watches.
    pub own: Option<ClusterId>,
    /// The process's current topology view.
    pub view: Arc<View>,
    /// The addresses that are known to be live members of `own` right now.
    pub live: Vec<Target>,
}

/// Tracks which cluster each seed belongs to. Clones share their state.
#[derive(Clone, Debug)]
pub struct SeedMonitor {
    known: Arc<Mutex<SeedClusters>>,
    started: Instant,
}

impl Default for SeedMonitor {
    fn default() -> Self {
        Self {
            known: Arc::default(),
            started: Instant::now(),
        }
    }
}

impl SeedMonitor {
    /// Returns a snapshot of the results so far.
    pub fn known(&self) -> SeedClusters {
        self.known.lock().clone()
    }

    /// Like [`query`](Self::query) for all of a process's seeds, but also discards the results for any other address.
    pub async fn refresh(&self, seeds: &[Target]) -> Vec<RequestFailure> {
        self.retain(seeds);
        self.query(seeds, SEED_TIMEOUT).await
    }

    /// Queries `seeds` concurrently and waits up to `limit` for all of them, so that the fastest has no advantage. If
    /// they disagree, fetching their states can take another `limit`. Returns an error for each seed that reported no
    /// cluster. Cancel-safe.
    pub async fn query(&self, seeds: &[Target], limit: Duration) -> Vec<RequestFailure> {
        let mut queries = Vec::new();
        for seed in seeds {
            queries.push(query_one(seed, limit));
        }
        let results = join_all(queries).await;
        let now = Millis(as_millis(self.started.elapsed()));
        let mut failures = Vec::new();
        let sources = {
            let mut known = self.known.lock();
            for (seed, result) in seeds.iter().zip(results) {
                let response = match result {
                    Ok(Some(report)) => Response::Member(report),
                    Ok(None) => {
                        failures.push(RequestFailure::new(seed, NOT_JOINED));
                        Response::NoCluster
                    }
                    Err(error) => {
                        failures.push(error);
                        Response::Failed
                    }
                };
                known.record(&seed.to_string(), response, now);
            }
            known.summary_sources()
        };
        if let Some(first_seed) = seeds.first() {
            let mut fetches = Vec::new();
            for address in &sources {
                let source = Target::parse(address, &first_seed.from);
                fetches.extend(source.map(|source| self.fetch_summary(source, limit)));
            }
            join_all(fetches).await;
        }
        failures
    }

    /// Fetches and records the summary of `source`'s cluster. Failure is safe: a cluster without a summary cannot
    /// supersede another, so at worst no cluster is selected.
    async fn fetch_summary(&self, source: Target, limit: Duration) {
        if let Ok(Ok(state)) = timeout(limit, shown(&source, limit)).await {
            let summary = Summary::from(&state);
            self.known.lock().record_summary(state.cluster(), summary);
        }
    }

    fn retain(&self, seeds: &[Target]) {
        let addresses: Vec<_> = seeds.iter().map(ToString::to_string).collect();
        self.known.lock().retain(&addresses);
    }

    /// Registers the gauge that [`export`](Self::export) sets.
    pub fn gauge(registry: &Registry) -> Gauge {
        registry.gauge("gcache_discovery_known_clusters", &[])
    }

    /// Sets `gauge` to the number of clusters among the seeds and `own_cluster`.
    pub fn export(&self, gauge: &Gauge, own_cluster: Option<ClusterId>) {
        let clusters = self.known.lock().clusters(own_cluster).len();
        gauge.set(u32::try_from(clusters).unwrap_or(u32::MAX));
    }

    /// Polls the seeds until the future is dropped. Exports the number of clusters, and logs when a split appears,
    /// changes or ends.
    pub async fn run(&self, gauge: Gauge, next_round: impl Fn() -> Round) {
        let mut logged = None;
        // A random first round spreads the queries of different processes over the seeds.
        for number in usize::from(fastrand::u16(..))..=usize::MAX {
            sleep(jittered(INTERVAL)).await;
            let round = next_round();
            self.retain(&round.seeds);
            let due = due(&self.known(), round, number);
            self.query(&due, SEED_TIMEOUT).await;

            let (known, own_cluster) = (self.known(), next_round().own);
            self.export(&gauge, own_cluster);
            let split = known.split(own_cluster);
            if split != logged {
                if let Some(split) = &split {
                    tracing::error!(reason = %split, "split cluster detected");
                } else {
                    tracing::info!("the seeds no longer belong to different clusters");
                }
                logged = split;
            }
        }
    }
}

/// Returns the seeds to query in round `number`. Successive rounds rotate through all of them.
///
/// A seed is confirmed if it is an `up` member of the process's own cluster and has not reported another cluster. Once
/// it has reported, it is not queried while it is live, so a healthy cluster makes no TLS handshakes for this.
fn due(known: &SeedClusters, round: Round, number: usize) -> Vec<Target> {
    let Round {
        seeds,
        own: own_cluster,
        view,
        live,
    } = round;
    let is_confirmed = |seed: &Target| {
        let mut up = view
            .members()
            .iter()
            .filter(|member| member.status == MemberStatus::Up);
        match known.report(&seed.to_string()) {
            Some(report) => {
                Some(report.cluster) == own_cluster && up.any(|member| *member.name == *report.node)
            }
            None => up.any(|member| *member.host == *seed.host && member.grpc_port == seed.port),
        }
    };
    let (mut confirmed, unconfirmed): (Vec<_>, Vec<_>) = seeds.into_iter().partition(is_confirmed);
    let mut due = window(unconfirmed, number, MAX_UNCONFIRMED);
    if number.is_multiple_of(CONFIRMED_ROUND_INTERVAL) {
        confirmed.retain(|seed| !live.contains(seed) || !known.has_responded(&seed.to_string()));
        due.extend(window(confirmed, number / CONFIRMED_ROUND_INTERVAL, 1));
    }
    due
}

/// Returns the `index`th window of up to `size` seeds, wrapping around.
fn window(mut seeds: Vec<Target>, index: usize, size: usize) -> Vec<Target> {
    let start = index.wrapping_mul(size).checked_rem(seeds.len());
    seeds.rotate_left(start.unwrap_or_default());
    seeds.truncate(size);
    seeds
}

/// Queries the cluster membership of the node at `seed`. Returns `None` if it has not joined a cluster.
async fn query_one(seed: &Target, limit: Duration) -> Result<Option<Report>, RequestFailure> {
    let reply = timeout(limit, status(seed, limit)).await;
    let reply =
        reply.map_err(|_| RequestFailure::new(seed, format!("no response within {limit:?}")))??;
    Ok(from_wire(&reply.cluster).map(|cluster| Report {
        node: reply.name,
        cluster: ClusterId(cluster),
        epoch: Epoch(reply.epoch),
    }))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use gcache_core::topology::fixtures::cluster;

    #[test]
    fn a_round_has_few_queries_and_unconfirmed_seeds_are_queried_most_often() {
        let state = cluster(3);
        let (own_cluster, other) = (state.cluster(), ClusterId(state.cluster().0 + 1));
        let seeds: Vec<_> = (0..12)
            .map(|index| Target::new(format!("s{index}"), 8001, Ipv4Addr::UNSPECIFIED))
            .collect();
        let mut known = SeedClusters::default();
        // Two members, a member that now runs another cluster, and a node that the view lacks. The rest never
        // responded.
        let reports = [
            ("node-1", own_cluster),
            ("node-2", own_cluster),
            ("node-3", other),
            ("node-9", own_cluster),
        ];
        for (seed, (node, cluster)) in seeds.iter().zip(reports) {
            let report = Report {
                node: node.into(),
                cluster,
                epoch: Epoch(1),
            };
            known.record(&seed.to_string(), Response::Member(report), Millis(0));
        }
        let counts = |known: &SeedClusters, live: &[Target]| -> Vec<usize> {
            let mut queried = Vec::new();
            for number in 7..27 {
                let round = Round {
                    seeds: seeds.clone(),
                    own: Some(own_cluster),
                    view: Arc::new(state.view().unwrap()),
                    live: live.into(),
                };
                let due = due(known, round, number);
                assert!(due.len() <= MAX_UNCONFIRMED + 1, "{due:?}");
                queried.extend(due);
            }
            let count = |seed: &Target| queried.iter().filter(|target| *target == seed).count();
            seeds.iter().map(count).collect()
        };
        assert_eq!(counts(&known, &[]), [5, 5, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6]);
        assert_eq!(counts(&known, &seeds[..3])[..3], [0, 0, 6]);
        known.record(&seeds[0].to_string(), Response::Failed, Millis(0));
        assert_eq!(counts(&known, &seeds[..3])[..3], [10, 0, 6]);
    }
}
