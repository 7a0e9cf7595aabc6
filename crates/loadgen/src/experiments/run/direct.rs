//! Measures node throughput and CPU time per lookup by saturating nodes over the frontend's pipeline protocol.
//!
//! Each node receives only keys that it owns, at the same concurrency, so a slow node does not throttle the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::control::Control;
use crate::experiments::analysis::record::Direct;
use crate::experiments::analysis::sample::{Cluster, ClusterSample};
use crate::experiments::analysis::steps::cpu_and_lookups;
use gcache_core::topology::view::View;
use gcache_rpc::pipeline::{Metrics, Pipeline, Target};
use gcache_rpc::proto::Call;
use gcache_runtime::config::{Layers, RuntimeConfig, load_layers};
use gcache_runtime::metrics::Registry;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::hash::KeyHash;
use gcache_types::ids::GroupId;

/// Pipelines per node, each of which simulates a frontend.
const PIPELINES_PER_NODE: usize = 2;

/// Lookups in flight per pipeline: enough to keep a node capped at 0.05 cores busy for its quota in each CFS period.
const DEPTH: usize = 512;

/// The timeout for opening all pipelines, and for each lookup.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The mean of this many measurements counts. Each of 3, 6 or 12 nodes has the same number of turns.
const WINDOWS: usize = 12;

/// Nodes that share a host take turns, so that it has the same load at each cluster size. Twelve busy nodes would also
/// make the load generator send smaller batches, and evict each other from the CPU's caches.
const NODES_PER_TURN: usize = 3;

/// How long the load runs before each window.
const WARM_UP: Duration = Duration::from_millis(300);

/// A sample of the cluster, and the CPU seconds of each process's worker threads at the same moment.
pub type WorkerSample = (ClusterSample, BTreeMap<String, f64>);

/// Takes [`WorkerSample`]s.
pub trait WorkerSampler: Sync {
    /// Fails if no node provides the topology.
    fn sample_workers(&self) -> BoxFuture<'_, Result<WorkerSample, String>>;
}

/// Sends lookups for `keys` of `group` to their owners, in windows of `seconds`. The keys must already be cached. A
/// `control` must run on the nodes' host, and makes them take turns.
///
/// # Errors
/// A member is unreachable, a lookup fails, or the nodes' metrics are unavailable.
pub(super) async fn drive(
    cluster: &impl Cluster,
    workers: Option<&dyn WorkerSampler>,
    control: Option<&Control>,
    group: &str,
    keys: impl Iterator<Item = Bytes>,
    seconds: u64,
) -> anyhow::Result<Direct> {
    let (view, from) = cluster.view().await.map_err(anyhow::Error::msg)?;
    let group = view
        .cache_group_by_name(group)
        .context("the experiment's cache group no longer exists")?
        .id;
    let keys_by_owner = keys_by_owner(&view, group, keys);
    let mut config: RuntimeConfig = load_layers(&Layers::default())?.config;
    // A saturated node with a CPU cap is throttled for longer than the default ping timeout.
    config.pipeline.ping_timeout = TIMEOUT;
    let shutdown = Shutdown::new();
    let call = Call {
        group: group.0,
        epoch: view.epoch().0,
        ..Call::default()
    };
    let members = view.members().iter().zip(keys_by_owner);
    // Members that are down own no keys.
    let owners = members.filter(|(_, keys)| !keys.is_empty());
    let owners = owners.map(|(member, keys)| Owner {
        name: member.name.to_string(),
        pipelines: [(); PIPELINES_PER_NODE].map(|()| {
            let metrics = Metrics::register(&Registry::new(), &member.name, true);
            let peer = (Target::of(member, &from), Arc::from(view.cluster()));
            Pipeline::open(peer, (&config.pipeline).into(), metrics, &shutdown)
        }),
        keys,
    });
    let owners: Vec<Owner> = owners.collect();
    let opened = timeout(TIMEOUT, async {
        let pipelines = || owners.iter().flat_map(|it| &it.pipelines);
        while !pipelines().all(Pipeline::is_reachable) {
            sleep(Duration::from_millis(10)).await;
        }
    });
    opened.await.context(
        "failed to connect to a node; with mTLS, direct lookups require --frontend-tls-bundle",
    )?;
    let sample = async || match workers {
        Some(workers) => workers.sample_workers().await,
        None => Ok((cluster.look().await?, BTreeMap::new())),
    };
    let length = Duration::from_secs(seconds);
    let measured = measure(&owners, call, sample, control, length).await;
    shutdown.begin();
    measured
}

/// A node, with the keys that it owns.
struct Owner {
    name: String,
    pipelines: [Pipeline; PIPELINES_PER_NODE],
    keys: Arc<[Bytes]>,
}

async fn measure(
    owners: &[Owner],
    call: Call,
    sample: impl AsyncFn() -> Result<WorkerSample, String>,
    control: Option<&Control>,
    length: Duration,
) -> anyhow::Result<Direct> {
    let count = control.map_or(owners.len(), |_| owners.len().min(NODES_PER_TURN));
    let (mut turns, mut results) = (owners.iter().cycle(), Vec::new());
    for _ in 0..WINDOWS {
        let loaded: Vec<&Owner> = turns.by_ref().take(count).collect();
        let mut tasks = JoinSet::new();
        for owner in &loaded {
            for pipeline in owner.pipelines.clone() {
                tasks.spawn(send_lookups(pipeline, Arc::clone(&owner.keys), call));
            }
        }
        sleep(WARM_UP).await;
        let first = sample().await.map_err(anyhow::Error::msg)?;
        let before = control.map(Control::totals);
        sleep(length).await;
        let last = sample().await.map_err(anyhow::Error::msg)?;
        let totals = control.map(Control::totals).zip(before);
        if let Some(reason) = tasks.try_join_next() {
            anyhow::bail!("a lookup failed: {}", reason?);
        }
        let names: Vec<&str> = loaded.iter().map(|it| it.name.as_str()).collect();
        let control_us = totals.map(|(now, before)| now.cpu_us_since(before));
        results.push(Direct {
            control_us: control_us.transpose()?,
            ..summarize_turn(&first, last, &names, owners.len())?
        });
    }
    Ok(means(&results))
}

/// The figures of a cluster of `members` nodes, of which these had the load.
fn summarize_turn(
    first: &WorkerSample,
    mut last: WorkerSample,
    loaded: &[&str],
    members: usize,
) -> anyhow::Result<Direct> {
    // The nodes of `dev`, which never take turns, report their workers under one name.
    if loaded.len() < members {
        last.0.nodes.retain(|it| loaded.contains(&it.name.as_str()));
        last.1.retain(|name, _| loaded.contains(&name.as_str()));
    }
    let mut direct = summarize(first, &last)?;
    direct.lookups_per_second *= members as f64 / loaded.len() as f64;
    Ok(direct)
}

/// Returns the mean of each figure, since a median would hide the leader's turns. Those that depend on the host's speed
/// are averaged relative to the control.
fn means(windows: &[Direct]) -> Direct {
    let mean_and_spread = |figure: fn(Direct) -> f64| {
        let mut values: Vec<f64> = windows.iter().copied().map(figure).collect();
        values.sort_by(f64::total_cmp);
        let (quarter, count) = (values.len() / 4, values.len());
        let [low, high] = [quarter, count - 1 - quarter].map(|at| values[at]);
        let mean = values.iter().sum::<f64>() / count as f64;
        (mean, (high - low) / 2.0 / mean)
    };
    let (control_us, _) = mean_and_spread(|it| it.control_us.unwrap_or(1.0));
    let (cost, cost_spread) = mean_and_spread(Direct::relative_cost);
    let (rate, rate_spread) =
        mean_and_spread(|it| it.lookups_per_second * it.control_us.unwrap_or(1.0));
    Direct {
        lookups_per_second: (rate / control_us).round(),
        cpu_us: cost * control_us,
        cores_per_node: mean_and_spread(|it| it.cores_per_node).0,
        rest_cores: mean_and_spread(|it| it.rest_cores).0,
        control_us: windows[0].control_us.map(|_| control_us),
        cost_spread,
        rate_spread,
    }
}

/// Computes throughput and CPU usage between two samples.
///
/// Background work is measured under the load. At rest it costs twice as much, because each timer wakes an idle CPU.
fn summarize(first: &WorkerSample, last: &WorkerSample) -> anyhow::Result<Direct> {
    let (used, lookups, nodes) = cpu_and_lookups(&first.0, &last.0);
    let seconds = (last.0.unix_ms - first.0.unix_ms) / 1e3;
    ensure!(
        lookups > 0.0 && seconds > 0.0,
        "the nodes reported no lookups"
    );
    let increases = (last.1.iter()).filter_map(|(name, now)| Some(now - first.1.get(name)?));
    let workers: f64 = increases.sum();
    // Older nodes do not report their workers.
    let for_lookups = if workers > 0.0 { workers } else { used };
    Ok(Direct {
        lookups_per_second: (lookups / seconds).round(),
        cpu_us: 1e6 * for_lookups / lookups,
        cores_per_node: used / seconds / nodes,
        rest_cores: (used - for_lookups).max(0.0) / seconds / nodes,
        ..Direct::default()
    })
}

/// The keys that each member owns, in member order.
fn keys_by_owner(
    view: &View,
    group: GroupId,
    keys: impl Iterator<Item = Bytes>,
) -> Vec<Arc<[Bytes]>> {
    let mut keys_by_owner = vec![Vec::new(); view.members().len()];
    for key in keys {
        if let Some(owner) = view.route(KeyHash::of(group, &key)).owner {
            keys_by_owner[owner.get()].push(key);
        }
    }
    keys_by_owner.into_iter().map(Arc::from).collect()
}

/// Looks up random keys until cancelled. Returns the reason if a lookup yields no value.
async fn send_lookups(pipeline: Pipeline, keys: Arc<[Bytes]>, call: Call) -> String {
    let calls = stream::repeat_with(|| {
        let key = keys[fastrand::usize(..keys.len())].clone();
        pipeline.call(call, key, (Instant::now() + TIMEOUT, None))
    });
    let mut responses = std::pin::pin!(calls.buffer_unordered(DEPTH));
    while let Some(response) = responses.next().await {
        match response {
            Ok(reply) if !reply.value.is_empty() => {}
            Ok(reply) => {
                return format!(
                    "empty response with status {}",
                    reply.answer.status().as_str_name()
                );
            }
            Err(error) => return error.to_string(),
        }
    }
    String::new()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiments::analysis::sample::NodeMetrics;
    use crate::experiments::analysis::sample::tests::sample;

    #[test]
    fn windows_are_averaged_relative_to_the_control() {
        let costs = [(9.0, 1.0), (8.0, 2.0), (1.0, 1.0), (9.0, 3.0), (9.0, 3.0)];
        let windows = costs.map(|(cpu_us, control_us)| Direct {
            lookups_per_second: 900.0 / cpu_us,
            cpu_us,
            control_us: Some(control_us),
            ..Direct::default()
        });
        let mean = means(&windows);
        assert_eq!((mean.relative_cost(), mean.cost_spread), (4.0, 0.125));
        assert_eq!(
            (mean.lookups_per_second, mean.control_us),
            (183.0, Some(2.0))
        );
    }

    #[test]
    fn background_cpu_is_not_charged_to_lookups() {
        let at = |seconds: f64| {
            let mut sample = sample(&[1, 1]);
            sample.unix_ms = seconds * 1e3;
            for node in &mut sample.nodes {
                node.figures = Some(NodeMetrics {
                    cpu_seconds: seconds * 0.05,
                    lookups: seconds * 5_000.0,
                    ..NodeMetrics::default()
                });
            }
            let workers = ["a", "b"].map(|name| (name.to_owned(), seconds * 0.04));
            (sample, workers.into())
        };
        let direct = summarize(&at(10.0), &at(14.0)).unwrap();
        assert!((direct.rest_cores - 0.01).abs() < 1e-9);
        assert_eq!(direct.lookups_per_second, 10_000.0);
        assert!((direct.cpu_us - 8.0).abs() < 1e-9);
        assert!((direct.cores_per_node - 0.05).abs() < 1e-9);
        assert!(summarize(&at(1.0), &at(1.0)).is_err());
    }

    #[test]
    fn a_turn_counts_only_the_loaded_nodes_and_stands_for_all() {
        let at = |seconds: f64| {
            let (mut sample, mut workers) = (sample(&[1, 1, 1]), BTreeMap::new());
            sample.unix_ms = seconds * 1e3;
            for (node, busy) in sample.nodes.iter_mut().zip([0.0, seconds, 0.0]) {
                node.figures = Some(NodeMetrics {
                    cpu_seconds: seconds + busy,
                    lookups: busy * 1e6,
                    ..NodeMetrics::default()
                });
                workers.insert(node.name.clone(), seconds / 2.0 + busy);
            }
            (sample, workers)
        };
        let direct = summarize_turn(&at(1.0), at(3.0), &["n2"], 3).unwrap();
        assert_eq!((direct.lookups_per_second, direct.cpu_us), (3e6, 1.5));
        assert_eq!((direct.cores_per_node, direct.rest_cores), (2.0, 0.5));
    }
}
