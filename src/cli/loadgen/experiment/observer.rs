//! Observes a cluster during an experiment: polls its state and scrapes its nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::scrape::{Sample, Scrape, scrape};
use gcache_core::topology::commands::Command;
use gcache_core::topology::model::member::{MemberRecord, MemberStatus};
use gcache_core::topology::state::State;
use gcache_core::topology::view::View;
use gcache_loadgen::experiments::ring::keys_by_partition;
use gcache_loadgen::experiments::sample::{self, ClusterSample, Node, NodeMetrics};
use gcache_loadgen::experiments::totals::Counters;
use gcache_loadgen::experiments::{WorkerSample, WorkerSampler};
use gcache_rpc::control::{commit, process, shown};
use gcache_rpc::control_proto::commit_reply::Outcome;
use gcache_runtime::clock::unix_ms;
use gcache_runtime::metrics::{CACHE_ENTRIES, LOADED_KEYS, NODE_CALLS};
use gcache_runtime::net::Caller;
use gcache_runtime::security::Security;
use gcache_runtime::task::join_all;
use gcache_types::ids::NodeId;

/// The timeout for fetching a member's state. It is short, so that a frozen member does not stall sampling.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(400);

/// The timeout of a commit, which blocks while there is no quorum.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The finite upper bound that replaces a histogram's `+Inf`.
const MAX_BUCKET_SECONDS: f64 = 3600.0;

/// The outcomes of invalidations, and of lookups that the node did not serve.
const NOT_SERVED: [&str; 4] = ["deleted", "expired", "not-owner", "refused"];

/// Polls a cluster.
pub(super) struct Observer {
    cluster: Cluster,
    /// The frontend credentials for direct lookups on nodes, if they were given.
    frontend: Option<Security>,
    /// The latest cluster state. The next poll queries its members, because all seeds may have been replaced.
    last_state: Mutex<Option<State>>,
    /// The number of sample keys in each partition.
    keys: Vec<u32>,
}

impl Observer {
    pub(super) fn new(cluster: Cluster, frontend: Option<Security>) -> Self {
        Self {
            cluster,
            frontend,
            last_state: Mutex::new(None),
            keys: keys_by_partition(),
        }
    }

    /// Returns a client for the current members.
    pub(super) fn cluster(&self) -> Cluster {
        let last_state = self.last_state.lock();
        let last_state = last_state.as_ref();
        self.cluster
            .for_members(last_state.expect("the state is fetched before this call"))
    }

    /// Fetches the newest state from any member.
    async fn state(&self) -> Result<State, String> {
        let previous = self.last_state.lock().clone();
        let members = previous.iter().flat_map(State::members);
        let targets: Vec<_> = members
            .map(|member| self.cluster.target_of(member))
            .collect();
        let requests = targets.iter().map(|target| shown(target, REQUEST_TIMEOUT));
        let states = join_all(requests).await.into_iter().flatten();
        let newest = match states.max_by_key(State::epoch) {
            Some(newest) => newest,
            None => {
                let result = self.cluster.newest().await;
                result.map_err(Failure::text)?
            }
        };
        *self.last_state.lock() = Some(newest.clone());
        Ok(newest)
    }
}

impl sample::Cluster for Observer {
    async fn frontends(&self) -> usize {
        let Ok(state) = self.state().await else {
            return 0;
        };
        let processes = self.cluster.processes(&state).await;
        let frontends = processes
            .iter()
            .filter(|process| process.role == "frontend");
        let names: BTreeSet<_> = frontends
            .map(|process| (&process.host, process.admin_port))
            .collect();
        names.len()
    }

    async fn commits(&self, node: &str) -> bool {
        let last_state = self.last_state.lock().clone();
        let members = last_state.iter().flat_map(State::members);
        let Some(member) = members.into_iter().find(|member| *member.name == *node) else {
            return false;
        };
        let target = self.cluster.target_of(member);
        // A no-op, because experiments run with rebalancing enabled.
        let no_op = Command::SetPaused(false).encode();
        let reply = commit(&target, no_op, COMMIT_TIMEOUT).await;
        reply.is_ok_and(|reply| matches!(reply.outcome, Some(Outcome::Committed(_))))
    }

    async fn view(&self) -> Result<(View, Caller), String> {
        let view = self.state().await?.view();
        let view = view.map_err(|error| error.to_string())?;
        let mut caller = self.cluster.caller();
        if let Some(frontend) = &self.frontend {
            caller.security = frontend.clone();
        }
        Ok((view, caller))
    }

    async fn look(&self) -> Result<ClusterSample, String> {
        Ok(self.sample_workers().await?.0)
    }
}

impl WorkerSampler for Observer {
    fn sample_workers(&self) -> BoxFuture<'_, Result<WorkerSample, String>> {
        Box::pin(async {
            let state = self.state().await?;
            let unix_ms = unix_ms() as f64;
            let mut seen = BTreeSet::new();
            // The nodes of `dev` share one port.
            let processes = state.members().map(process);
            let processes =
                processes.filter(|process| seen.insert((process.host.clone(), process.admin_port)));
            let scrapes = join_all(processes.map(scrape)).await;
            let sample = ClusterSample {
                unix_ms,
                ..build_snapshot(&state, &scrapes, &self.keys)
            };
            Ok((sample, scrapes.iter().filter_map(worker_cpu).collect()))
        })
    }
}

fn worker_cpu(scrape: &Scrape) -> Option<(String, f64)> {
    let mut samples = scrape.samples.iter();
    let sample = samples.find(|it| it.name == "gcache_process_worker_cpu_seconds_total")?;
    Some((scrape.process.name.clone(), sample.value))
}

fn build_snapshot(state: &State, scrapes: &[Scrape], keys: &[u32]) -> ClusterSample {
    let mut owned: BTreeMap<NodeId, u32> = BTreeMap::new();
    for ((_, assignment), keys) in state.table().iter().zip(keys) {
        if let Some(owner) = assignment.owner {
            *owned.entry(owner).or_default() += keys;
        }
    }
    let is_up =
        |member: &MemberRecord| matches!(member.status, MemberStatus::Up | MemberStatus::Leaving);
    let share = |member: &MemberRecord| match member.status {
        MemberStatus::Up => f64::from(member.weight),
        _ => 0.0,
    };
    let total_weight: f64 = state.members().map(share).sum();
    let partitions = state.table().iter().len() as f64;
    let node = |member: &MemberRecord| {
        let address = (member.host.to_string(), u32::from(member.admin_port));
        let mut scrapes = scrapes.iter();
        let scraped = scrapes
            .find(|scrape| (scrape.process.host.clone(), scrape.process.admin_port) == address);
        Node {
            name: member.name.to_string(),
            zone: member.zone.as_str().to_owned(),
            host: member.host.to_string(),
            port: member.grpc_port,
            is_up: is_up(member),
            owned: state.table().owned_by(member.id),
            fair: partitions * share(member) / total_weight.max(1.0),
            keys: owned.get(&member.id).copied().unwrap_or(0).into(),
            figures: scraped.and_then(|scraped| node_stats(&scraped.samples, &member.name)),
        }
    };
    ClusterSample {
        unix_ms: 0.0,
        epoch: state.epoch().0,
        is_moving: state.table().is_moving(),
        nodes: state.members().map(node).collect(),
    }
}

/// Extracts one node's statistics from a scrape that may cover several nodes. Returns `None` if the node is missing.
fn node_stats(samples: &[Sample], node: &str) -> Option<NodeMetrics> {
    let is_for_node = |sample: &&Sample| ["", node].contains(&sample.label("node"));
    let series = |name: &'static str| {
        let matching = samples.iter().filter(move |sample| sample.name == name);
        matching.filter(is_for_node)
    };
    // The nodes of `dev` share a process and an origin, whose series have no node label. Only the first node reports
    // these, so that a sum over all nodes counts them once.
    let infos = samples.iter().filter(|sample| {
        sample.name == "gcache_process_info" && sample.label("role") != "frontend"
    });
    let is_first = infos.map(|sample| sample.label("node")).min() == Some(node);
    let values = |name| {
        let included = series(name).filter(|sample| is_first || sample.label("node") == node);
        included.map(|sample| sample.value)
    };
    let sum = |name| values(name).sum::<f64>();
    let maximum = |name| values(name).fold(0.0, f64::max);
    series("gcache_process_info").next()?;
    let lookups =
        series(NODE_CALLS).filter(|sample| !NOT_SERVED.contains(&sample.label("outcome")));
    let evicted = series("gcache_cache_removed_entries_total");
    let evicted = evicted.filter(|sample| sample.label("cause") == "evicted");
    let mut loaded_keys: BTreeMap<String, f64> = BTreeMap::new();
    for sample in series(LOADED_KEYS) {
        *loaded_keys
            .entry(sample.label("group").to_owned())
            .or_default() += sample.value;
    }
    let waits = series("gcache_origin_connection_wait_seconds_bucket");
    let mut waits: Vec<(f64, f64)> = waits
        .filter_map(|sample| Some((sample.label("le").parse::<f64>().ok()?, sample.value)))
        .map(|(bound, count)| (bound.min(MAX_BUCKET_SECONDS), count))
        .collect();
    waits.sort_by(|(a, _), (b, _)| a.total_cmp(b));
    let is_leader = sum("gcache_raft_leader_info") > 0.0;
    Some(NodeMetrics {
        counters: Counters {
            calls: sum("gcache_origin_load_seconds_count"),
            keys: loaded_keys.values().sum(),
            call_seconds: sum("gcache_origin_load_seconds_sum"),
            evicted: evicted.map(|sample| sample.value).sum(),
            entries: sum(CACHE_ENTRIES),
        },
        lookups: lookups.map(|sample| sample.value).sum(),
        loaded_keys,
        cpu_seconds: sum("process_cpu_seconds_total"),
        started: series("process_start_time_seconds")
            .map(|sample| sample.value)
            .sum(),
        epoch: sum("gcache_topology_epoch") as u64,
        // A shared process also holds the frontend's connections, so its memory is not attributed to any node.
        resident_bytes: series("process_resident_memory_bytes")
            .filter(|sample| sample.label("node") == node)
            .map(|sample| sample.value)
            .sum(),
        unfinished: sum("gcache_cache_flights") + sum("gcache_cache_waiters"),
        connections: maximum("gcache_origin_open_connections"),
        max_connections: maximum("gcache_origin_max_connections"),
        waits,
        leads_in: is_leader.then(|| sum("gcache_raft_current_term") as u64),
        voters: (sum("gcache_raft_voters"), sum("gcache_raft_active_voters")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::scrape::read;

    #[test]
    fn series_that_nodes_share_are_counted_once() {
        let samples = read(
            "gcache_process_info{node=\"frontend\",role=\"frontend\"} 1\n\
            gcache_process_info{node=\"n2\"} 1\ngcache_process_info{node=\"n1\"} 1\n\
            gcache_origin_open_connections{server=\"p\"} 4\n",
        );
        let connections = ["n1", "n2"].map(|node| node_stats(&samples, node).unwrap().connections);
        assert_eq!(connections, [4.0, 0.0]);
    }

    #[test]
    fn one_nodes_metrics_are_selected_from_those_of_several() {
        let text = "gcache_process_info{node=\"n1\"} 1\ngcache_process_info{node=\"n2\"} 1\n\
            gcache_node_calls_total{node=\"n1\",group=\"a\",outcome=\"hit\"} 5\n\
            gcache_node_calls_total{node=\"n1\",group=\"a\",outcome=\"deleted\"} 9\n\
            gcache_node_calls_total{node=\"n2\",group=\"a\",outcome=\"hit\"} 70\n\
            gcache_origin_loaded_keys_total{node=\"n1\",group=\"a\",outcome=\"found\"} 2\n\
            gcache_origin_loaded_keys_total{node=\"n1\",group=\"a\",outcome=\"absent\"} 1\n\
            gcache_origin_open_connections{node=\"n1\",server=\"p\"} 4\n\
            gcache_origin_open_connections{node=\"n1\",server=\"r\"} 6\n\
            gcache_origin_connection_wait_seconds_bucket{node=\"n1\",le=\"1\"} 3\n\
            gcache_origin_connection_wait_seconds_bucket{node=\"n1\",le=\"0.01\"} 2\n\
            gcache_raft_leader_info{node=\"n1\"} 1\ngcache_raft_current_term{node=\"n1\"} 8\n";
        let samples = read(text);
        let stats = node_stats(&samples, "n1").unwrap();
        assert_eq!((stats.lookups, stats.connections), (5.0, 6.0));
        assert_eq!((stats.counters.keys, stats.loaded_keys["a"]), (3.0, 3.0));
        assert_eq!(stats.waits, [(0.01, 2.0), (1.0, 3.0)]);
        assert_eq!(stats.leads_in, Some(8));
        assert_eq!(node_stats(&samples, "n2").unwrap().leads_in, None);
        assert_eq!(node_stats(&samples, "n3"), None);
    }
}
