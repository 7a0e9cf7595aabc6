//! Samples of a cluster's topology and metrics. Pure, except for implementations of [`Cluster`].

use std::collections::BTreeMap;
use std::future::Future;

use super::totals::Counters;
use gcache_core::topology::view::View;
use gcache_runtime::net::Caller;

/// A cluster that an experiment can sample.
pub trait Cluster: Sync {
    /// Samples all nodes that respond within about a second.
    ///
    /// Fails if no node provides the topology.
    fn look(&self) -> impl Future<Output = Result<ClusterSample, String>> + Send;

    /// The number of frontends that watch the topology.
    fn frontends(&self) -> impl Future<Output = usize> + Send;

    /// Proposes a no-op change to the named member only. Returns whether it reported a commit.
    fn commits(&self, node: &str) -> impl Future<Output = bool> + Send;

    /// The topology and the client identity for querying nodes directly.
    ///
    /// Fails if no node provides the topology.
    fn view(&self) -> impl Future<Output = Result<(View, Caller), String>> + Send;
}

/// A sample of the cluster's state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterSample {
    /// The sample time, in milliseconds of Unix time.
    pub unix_ms: f64,
    /// The version of the topology.
    pub epoch: u64,
    /// Whether any partition move is in progress.
    pub is_moving: bool,
    /// All members, including those that are down.
    pub nodes: Vec<Node>,
}

/// A sample of one member's state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Node {
    /// The name, which is unique among live members.
    pub name: String,
    /// The availability zone.
    pub zone: String,
    /// The host of the gRPC listener.
    pub host: String,
    /// The port of the gRPC listener.
    pub port: u16,
    /// Whether the member's status is `up` or `leaving`.
    pub is_up: bool,
    /// The number of owned partitions.
    pub owned: usize,
    /// The member's fair share of partitions, weighted by memory.
    pub fair: f64,
    /// The number of owned keys in a sample of a million.
    pub keys: f64,
    /// The node's metrics; `None` if it did not respond.
    pub figures: Option<NodeMetrics>,
}

/// A node's metrics.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeMetrics {
    /// Origin and cache counters.
    pub counters: Counters,
    /// The total number of lookups.
    pub lookups: f64,
    /// Keys loaded from the origin, by group.
    pub loaded_keys: BTreeMap<String, f64>,
    /// CPU time, in seconds.
    pub cpu_seconds: f64,
    /// The process start time, in seconds of Unix time.
    pub started: f64,
    /// The topology epoch that the node has applied.
    pub epoch: u64,
    /// The resident set size.
    pub resident_bytes: f64,
    /// Loads in flight, plus their waiting callers.
    pub unfinished: f64,
    /// Open connections to the origin's primary.
    pub connections: f64,
    /// The connection limit.
    pub max_connections: f64,
    /// The histogram of connection wait times, as upper bounds in seconds and cumulative counts.
    pub waits: Vec<(f64, f64)>,
    /// The Raft term, if the node is the leader.
    pub leads_in: Option<u64>,
    /// The numbers of configured and recently active voters; 0 except on the leader.
    pub voters: (f64, f64),
}

impl ClusterSample {
    /// The members that are up.
    pub fn up(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.is_up)
    }

    /// The name and term of each node that reports being the leader.
    #[must_use]
    pub fn leaders(&self) -> Vec<(&str, u64)> {
        let leads = |node: &Node| node.figures.as_ref()?.leads_in;
        let nodes = self.nodes.iter();
        nodes
            .filter_map(|node| Some((node.name.as_str(), leads(node)?)))
            .collect()
    }

    /// Whether a leader is in contact with every voter. A failed voter is replaced only after 30 s, and until then the
    /// cluster may not tolerate another failure.
    #[must_use]
    pub(crate) fn is_heard(&self) -> bool {
        let metrics = self.nodes.iter().filter_map(|node| node.figures.as_ref());
        let mut leaders = metrics.filter(|metrics| metrics.leads_in.is_some());
        leaders.any(|leader| leader.voters.0 <= leader.voters.1)
    }

    /// Sums a metric over the nodes that responded.
    pub fn sum(&self, metric: impl Fn(&NodeMetrics) -> f64) -> f64 {
        let metrics = self.nodes.iter().filter_map(|node| node.figures.as_ref());
        metrics.map(metric).sum()
    }

    /// Whether every partition has a live owner, ownership is balanced and no partition is moving.
    #[must_use]
    pub(crate) fn has_settled(&self) -> bool {
        let is_fair = |node: &Node| {
            if node.is_up {
                (node.owned as f64 - node.fair).abs() <= 1.0
            } else {
                node.owned == 0
            }
        };
        !self.is_moving && self.up().count() > 0 && self.nodes.iter().all(is_fair)
    }

    /// The largest deviation of a member from its fair share of `quantity`, in percent.
    pub fn off(&self, quantity: impl Fn(&Node) -> f64) -> Option<f64> {
        let up: Vec<_> = self.up().map(|node| (quantity(node), node.fair)).collect();
        let (total, fair): (f64, f64) = up.iter().fold((0.0, 0.0), |(a, b), (x, y)| (a + x, b + y));
        let deviation =
            |(actual, share): &(f64, f64)| (actual / total / (share / fair) - 1.0).abs() * 100.0;
        (total > 0.0 && fair > 0.0).then(|| up.iter().map(deviation).fold(0.0, f64::max))
    }
}

/// The longest connection wait between two samples, as the bounds of its histogram bucket; 0 if none was recorded.
#[must_use]
pub(crate) fn longest_wait(before: &NodeMetrics, after: &NodeMetrics) -> (f64, f64) {
    let earlier = |bound: f64| {
        let found = before.waits.iter().find(|(other, _)| *other == bound);
        found.map_or(0.0, |(_, count)| *count)
    };
    let (mut below, mut lower_bound) = (0.0, 0.0);
    let mut max_wait = (0.0, 0.0);
    for (bound, count) in &after.waits {
        let increase = count - earlier(*bound);
        if increase > below {
            (below, max_wait) = (increase, (lower_bound, *bound));
        }
        lower_bound = *bound;
    }
    max_wait
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A sample of equally weighted members that own these numbers of partitions.
    pub(crate) fn sample(owned: &[usize]) -> ClusterSample {
        let fair = owned.iter().sum::<usize>() as f64 / owned.len() as f64;
        let node = |(index, owned): (usize, &usize)| Node {
            name: format!("n{}", index + 1),
            is_up: true,
            owned: *owned,
            fair,
            figures: Some(NodeMetrics::default()),
            ..Node::default()
        };
        ClusterSample {
            nodes: owned.iter().enumerate().map(node).collect(),
            ..ClusterSample::default()
        }
    }

    #[test]
    fn a_cluster_has_settled_when_live_nodes_have_their_shares() {
        assert!(sample(&[1365, 1365, 1366]).has_settled());
        assert!(!sample(&[1365, 1300, 1431]).has_settled());
        assert!(!ClusterSample::default().has_settled());
        let mut dead = sample(&[1365, 1365, 1366]);
        dead.nodes[1].is_up = false;
        assert!(!dead.has_settled());
        let moving = ClusterSample {
            is_moving: true,
            ..sample(&[1, 1])
        };
        assert!(!moving.has_settled());
    }

    #[test]
    fn imbalance_is_a_percentage_of_the_expected_share() {
        let off = sample(&[100, 110, 90]).off(|node| node.owned as f64);
        assert!((off.unwrap() - 10.0).abs() < 1e-9);
        assert_eq!(sample(&[0, 0]).off(|node| node.owned as f64), None);
    }

    #[test]
    fn the_longest_wait_is_in_the_last_bucket_that_grew() {
        let metrics = |waits: &[(f64, f64)]| NodeMetrics {
            waits: waits.to_vec(),
            ..NodeMetrics::default()
        };
        let before = metrics(&[(0.001, 5.0), (0.1, 9.0), (1.0, 9.0)]);
        let after = metrics(&[(0.001, 6.0), (0.1, 12.0), (1.0, 12.0)]);
        assert_eq!(longest_wait(&before, &after), (0.001, 0.1));
        assert_eq!(longest_wait(&after, &after), (0.0, 0.0));
        assert_eq!(longest_wait(&NodeMetrics::default(), &before), (0.001, 0.1));
    }
}
