//! Measures node throughput and CPU time per lookup by saturating nodes over the frontend's pipeline protocol.
//!
//! Each node receives only keys that it owns, at the same concurrency, so a slow node does not throttle the others.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::config::{Layers, RuntimeConfig, load_layers};
use crate::hash::KeyHash;
use crate::ids::GroupId;
use crate::loadgen::experiments::analysis::record::Direct;
use crate::loadgen::experiments::analysis::sample::{Cluster, ClusterSample};
use crate::loadgen::experiments::analysis::steps::{cores, cpu_and_lookups};
use crate::metrics::Registry;
use crate::rpc::pipeline::{Metrics, Pipeline, Target};
use crate::rpc::proto::Call;
use crate::shutdown::Shutdown;
use crate::topology::view::View;

/// Pipelines per node, each of which simulates a frontend.
const PIPELINES_PER_NODE: usize = 2;

/// Lookups in flight per pipeline: enough to keep a node capped at 0.05 cores busy for its quota in each CFS period.
const DEPTH: usize = 512;

/// The timeout for opening all pipelines, and for each lookup.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How long idle CPU usage is sampled.
const IDLE_SAMPLE_TIME: Duration = Duration::from_secs(3);

/// How long the load runs before measurement starts.
const WARM_UP: Duration = Duration::from_secs(1);

/// Sends lookups for `keys` of `group` to their owners for `seconds`. The keys must already be cached.
///
/// # Errors
/// A member is unreachable, a lookup fails, or the nodes' metrics are unavailable.
pub(super) async fn drive(
    cluster: &impl Cluster,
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
    let mut pipelines = Vec::new();
    for (member, keys) in view.members().iter().zip(&keys_by_owner) {
        // Members that are down own no keys.
        for _ in 0..if keys.is_empty() {
            0
        } else {
            PIPELINES_PER_NODE
        } {
            let metrics = Metrics::register(&Registry::new(), &member.name, true);
            let peer = (Target::of(member, &from), Arc::from(view.cluster()));
            let pipeline = Pipeline::open(peer, (&config.pipeline).into(), metrics, &shutdown);
            pipelines.push((pipeline, Arc::clone(keys)));
        }
    }
    let opened = timeout(TIMEOUT, async {
        while !pipelines
            .iter()
            .all(|(pipeline, _)| pipeline.is_reachable())
        {
            sleep(Duration::from_millis(10)).await;
        }
    });
    opened.await.context(
        "failed to connect to a node; with mTLS, direct lookups require --frontend-tls-bundle",
    )?;
    let call = Call {
        group: group.0,
        epoch: view.epoch().0,
        ..Call::default()
    };
    let sample = async || cluster.look().await.map_err(anyhow::Error::msg);
    let idle = sample().await?;
    sleep(IDLE_SAMPLE_TIME).await;
    let rest_cores = cores(&[idle, sample().await?]);
    let mut tasks = JoinSet::new();
    for (pipeline, keys) in pipelines {
        tasks.spawn(send_lookups(pipeline, keys, call));
    }
    sleep(WARM_UP).await;
    let first = sample().await?;
    sleep(Duration::from_secs(seconds)).await;
    let last = sample().await?;
    let early_exit = tasks.try_join_next();
    shutdown.begin();
    drop(tasks);
    if let Some(reason) = early_exit {
        anyhow::bail!("a lookup failed: {}", reason?);
    }
    summarize(&first, &last, rest_cores)
}

/// Computes throughput and CPU usage between two samples.
fn summarize(
    first: &ClusterSample,
    last: &ClusterSample,
    rest_cores: f64,
) -> anyhow::Result<Direct> {
    let (used, lookups, nodes) = cpu_and_lookups(first, last);
    let seconds = (last.unix_ms - first.unix_ms) / 1e3;
    ensure!(
        lookups > 0.0 && seconds > 0.0,
        "the nodes reported no lookups"
    );
    Ok(Direct {
        lookups_per_second: (lookups / seconds).round(),
        cpu_us: 1e6 * (used - rest_cores * nodes * seconds).max(0.0) / lookups,
        cores_per_node: used / seconds / nodes,
        rest_cores,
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
    use crate::loadgen::experiments::analysis::sample::NodeMetrics;
    use crate::loadgen::experiments::analysis::sample::tests::sample;

    #[test]
    fn a_look_up_costs_what_nodes_used_by_what_they_answered() {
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
            sample
        };
        let direct = summarize(&at(10.0), &at(14.0), 0.01).unwrap();
        assert_eq!(direct.lookups_per_second, 10_000.0);
        assert!((direct.cpu_us - 8.0).abs() < 1e-9);
        assert!((direct.cores_per_node - 0.05).abs() < 1e-9);
        assert!(summarize(&at(1.0), &at(1.0), 0.0).is_err());
    }
}
