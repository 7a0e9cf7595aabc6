//! Detects seeds that belong to different clusters, and selects the cluster for a process that has none yet. Pure.
//!
//! A cluster is selected only if it is the only one, or if `gcache cluster recover` made it the successor of all the
//! others. Size, age and groups prove nothing: an accidental cluster can have more of each.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::obstacle::listed;
use crate::topology::state::State;
use gcache_types::ids::{ClusterId, Epoch, Millis};

/// How long an unresponsive seed still counts for its cluster, so that a timeout or a restart does not resolve a split.
const RETENTION_MS: u64 = 30_000;

/// Maximum number of clusters listed in a message.
const MAX_LISTED: usize = 8;

/// The membership that a seed reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The node's name.
    pub node: String,
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// The epoch of the node's topology.
    pub epoch: Epoch,
}

/// The result of querying a seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The node belongs to a cluster.
    Member(Report),
    /// The node has not joined a cluster.
    NoCluster,
    /// The query produced no usable response.
    Failed,
}

/// The parts of a cluster's state that distinguish it from another cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The epoch of the summarized state.
    pub epoch: Epoch,
    /// The earlier clusters that this one replaces.
    pub supersedes: Vec<ClusterId>,
    /// The number of members.
    pub members: usize,
    /// The number of cache groups.
    pub groups: usize,
}

impl From<&State> for Summary {
    fn from(state: &State) -> Self {
        Self {
            epoch: state.epoch(),
            supersedes: state.supersedes().to_vec(),
            members: state.members().len(),
            groups: state.cache_groups().len(),
        }
    }
}

/// The cluster that a new process or a command may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// No seed is known to belong to a cluster.
    Unknown,
    /// The seeds lead to this cluster only.
    One(ClusterId),
    /// The seeds belong to several clusters, and none can be preferred.
    Ambiguous(Split),
}

/// Two or more clusters, each with the addresses of its seeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Split {
    seeds: BTreeMap<ClusterId, Vec<String>>,
    local_cluster: Option<ClusterId>,
}

impl fmt::Display for Split {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the seeds belong to different clusters: ")?;
        for (index, (cluster, seeds)) in self.seeds.iter().take(MAX_LISTED).enumerate() {
            let separator = if index == 0 { "" } else { " and " };
            let locations = match (self.local_cluster == Some(*cluster), seeds.is_empty()) {
                (true, true) => "this process".to_owned(),
                (true, false) => format!("this process, {}", listed(seeds)),
                (false, _) => listed(seeds),
            };
            write!(f, "{separator}{cluster} ({locations})")?;
        }
        if self.seeds.len() > MAX_LISTED {
            write!(f, " and {} more", self.seeds.len() - MAX_LISTED)?;
        }
        Ok(())
    }
}

#[derive(Clone, Debug)]
struct Seed {
    report: Report,
    failing_since: Option<Millis>,
}

/// The latest known cluster of each seed, by address.
#[derive(Clone, Debug, Default)]
pub struct SeedClusters {
    seeds: BTreeMap<String, Seed>,
    summaries: BTreeMap<ClusterId, Summary>,
}

impl SeedClusters {
    /// Records the response of the seed at `address`.
    pub fn record(&mut self, address: &str, response: Response, now: Millis) {
        match response {
            Response::Member(report) => {
                let seed = Seed {
                    report,
                    failing_since: None,
                };
                self.seeds.insert(address.to_owned(), seed);
            }
            Response::NoCluster => {
                self.seeds.remove(address);
            }
            Response::Failed => {
                let Some(seed) = self.seeds.get_mut(address) else {
                    return;
                };
                let since = *seed.failing_since.get_or_insert(now);
                let cluster = seed.report.cluster;
                if now.since(since) >= RETENTION_MS || self.successor(cluster).is_some() {
                    self.seeds.remove(address);
                }
            }
        }
    }

    /// Records the summary of a cluster's state.
    pub fn record_summary(&mut self, cluster: ClusterId, summary: Summary) {
        self.summaries.insert(cluster, summary);
    }

    /// Removes the addresses that are no longer seeds, and the clusters that no seed belongs to.
    pub fn retain(&mut self, addresses: &[String]) {
        self.seeds.retain(|address, _| addresses.contains(address));
        let clusters = self.clusters(None);
        self.summaries
            .retain(|cluster, _| clusters.contains(cluster));
    }

    /// Each seed's address and report, ordered by address.
    pub fn reports(&self) -> impl Iterator<Item = (&str, &Report)> {
        let seeds = self.seeds.iter();
        seeds.map(|(address, seed)| (address.as_str(), &seed.report))
    }

    /// The latest report of the seed at `address`.
    pub fn report(&self, address: &str) -> Option<&Report> {
        self.seeds.get(address).map(|seed| &seed.report)
    }

    /// Whether the seed at `address` reported a cluster when it was last queried.
    pub fn has_responded(&self, address: &str) -> bool {
        self.seeds
            .get(address)
            .is_some_and(|seed| seed.failing_since.is_none())
    }

    /// The cluster that the seed at `address` last reported.
    pub fn cluster_of(&self, address: &str) -> Option<ClusterId> {
        self.report(address).map(|report| report.cluster)
    }

    /// The summary of `cluster`. Summaries are collected only while the seeds disagree.
    pub fn summary(&self, cluster: ClusterId) -> Option<&Summary> {
        self.summaries.get(&cluster)
    }

    /// The distinct clusters of the seeds and of this process.
    pub fn clusters(&self, local_cluster: Option<ClusterId>) -> BTreeSet<ClusterId> {
        let seeds = self.reports().map(|(_, report)| report.cluster);
        seeds.chain(local_cluster).collect()
    }

    /// The seeds whose state is needed: if the seeds disagree, the most current responsive seed of each cluster whose
    /// summary is missing or outdated.
    pub fn summary_sources(&self) -> Vec<String> {
        let clusters = self.clusters(None);
        if clusters.len() < 2 {
            return Vec::new();
        }
        let source = |cluster: ClusterId| {
            let (address, seed) = self
                .seeds
                .iter()
                .filter(|(_, seed)| seed.report.cluster == cluster && seed.failing_since.is_none())
                .max_by_key(|(_, seed)| seed.report.epoch)?;
            let summary = self.summary(cluster);
            let is_needed = summary.is_none_or(|summary| summary.epoch < seed.report.epoch);
            is_needed.then(|| address.clone())
        };
        clusters.into_iter().filter_map(source).collect()
    }

    /// Returns the cluster that was recovered from `cluster`, if any seed belongs to one.
    pub fn successor(&self, cluster: ClusterId) -> Option<ClusterId> {
        self.clusters(None).into_iter().find(|other| {
            let summary = self.summary(*other);
            summary.is_some_and(|summary| summary.supersedes.contains(&cluster))
        })
    }

    /// Returns the split, if the seeds and this process (in `local_cluster`) belong to several clusters. A superseded
    /// cluster counts while its nodes respond, because it can still serve clients.
    pub fn split(&self, local_cluster: Option<ClusterId>) -> Option<Split> {
        let mut seeds: BTreeMap<ClusterId, Vec<String>> = BTreeMap::new();
        seeds.extend(local_cluster.map(|local_cluster| (local_cluster, Vec::new())));
        for (address, report) in self.reports() {
            let addresses = seeds.entry(report.cluster).or_default();
            addresses.push(address.to_owned());
        }
        (seeds.len() > 1).then_some(Split {
            seeds,
            local_cluster,
        })
    }

    /// Selects the cluster to use. The result does not depend on the order of the responses.
    pub fn select(&self) -> Selection {
        let mut current = self.clusters(None);
        let Some(split) = self.split(None) else {
            return current
                .pop_first()
                .map_or(Selection::Unknown, Selection::One);
        };
        current.retain(|cluster| self.successor(*cluster).is_none());
        match current.pop_first() {
            Some(cluster) if current.is_empty() => Selection::One(cluster),
            _ => Selection::Ambiguous(split),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn member(cluster: u128, epoch: u64) -> Response {
        Response::Member(Report {
            node: "n".into(),
            cluster: ClusterId(cluster),
            epoch: Epoch(epoch),
        })
    }

    fn successor_of(old: &[u128]) -> Summary {
        Summary {
            epoch: Epoch(1),
            supersedes: old.iter().copied().map(ClusterId).collect(),
            ..Summary::default()
        }
    }

    /// Seeds named `s0`, `s1`, … that belong to these clusters.
    fn seeds(clusters: &[u128]) -> SeedClusters {
        let mut seeds = SeedClusters::default();
        for (index, cluster) in clusters.iter().enumerate() {
            seeds.record(&format!("s{index}"), member(*cluster, 1), Millis(0));
        }
        seeds
    }

    fn is_ambiguous(seeds: &SeedClusters) -> bool {
        matches!(seeds.select(), Selection::Ambiguous(_))
    }

    #[test]
    fn only_the_sole_cluster_or_the_successor_of_all_others_is_selected() {
        assert_eq!(seeds(&[]).select(), Selection::Unknown);
        assert_eq!(seeds(&[1, 1]).select(), Selection::One(ClusterId(1)));
        assert!(is_ambiguous(&seeds(&[1, 1, 2])), "a majority is no proof");

        let mut recovered = seeds(&[1, 1, 2]);
        recovered.record_summary(ClusterId(2), successor_of(&[1]));
        assert_eq!(recovered.select(), Selection::One(ClusterId(2)));
        assert!(recovered.split(None).is_some());

        recovered.record("s3", member(3, 1), Millis(0));
        assert!(is_ambiguous(&recovered), "an unrelated cluster");
        recovered.record_summary(ClusterId(3), successor_of(&[1]));
        assert!(is_ambiguous(&recovered), "two recoveries of one cluster");
        recovered.record_summary(ClusterId(3), successor_of(&[1, 2]));
        assert_eq!(recovered.select(), Selection::One(ClusterId(3)));
    }

    #[test]
    fn an_unresponsive_seed_counts_until_the_retention_ends() {
        let mut seeds = seeds(&[1, 2]);
        for (response, now) in [
            (Response::Failed, 0),
            (member(2, 1), 1),
            (Response::Failed, RETENTION_MS),
            (Response::Failed, 2 * RETENTION_MS - 1),
        ] {
            seeds.record("s1", response, Millis(now));
            assert!(is_ambiguous(&seeds), "at {now}");
        }
        seeds.record("s1", Response::Failed, Millis(2 * RETENTION_MS));
        assert_eq!(seeds.select(), Selection::One(ClusterId(1)));
    }

    #[test]
    fn a_split_ends_at_once_when_the_seed_is_wiped_unlisted_or_superseded_and_stopped() {
        let (mut wiped, mut unlisted, mut stopped) =
            (seeds(&[1, 2]), seeds(&[1, 2]), seeds(&[1, 2]));
        wiped.record("s1", Response::NoCluster, Millis(0));
        unlisted.retain(&["s0".to_owned()]);
        stopped.record_summary(ClusterId(1), successor_of(&[2]));
        stopped.record("s1", Response::Failed, Millis(0));
        for seeds in [wiped, unlisted, stopped] {
            assert_eq!(seeds.split(Some(ClusterId(1))), None);
        }
    }

    #[test]
    fn the_message_names_each_cluster_with_its_seeds_and_this_process() {
        let (cluster_1, cluster_2) = (ClusterId(1), ClusterId(2));
        let message = |clusters: &[u128], local_cluster| {
            seeds(clusters).split(local_cluster).unwrap().to_string()
        };
        let prefix = "the seeds belong to different clusters";
        assert_eq!(
            message(&[2, 1, 2], Some(cluster_2)),
            format!("{prefix}: {cluster_1} (s1) and {cluster_2} (this process, s0, s2)")
        );
        assert_eq!(
            message(&[2], Some(cluster_1)),
            format!("{prefix}: {cluster_1} (this process) and {cluster_2} (s0)")
        );
        let many: Vec<u128> = (1..=10).collect();
        assert!(message(&many, None).ends_with("(s7) and 2 more"));
    }

    #[test]
    fn a_state_is_fetched_only_in_a_split_and_once_per_epoch() {
        assert!(seeds(&[1, 1]).summary_sources().is_empty());
        let mut seeds = seeds(&[1, 1, 2]);
        seeds.record("s0", member(1, 5), Millis(0));
        assert_eq!(seeds.summary_sources(), ["s0", "s2"]);
        seeds.record_summary(ClusterId(1), successor_of(&[]));
        seeds.record_summary(ClusterId(2), successor_of(&[]));
        assert_eq!(seeds.summary_sources(), ["s0"]);
    }

    proptest! {
        #[test]
        fn the_selection_is_proven_and_independent_of_the_response_order(
            clusters in prop::collection::vec(1..5_u128, 6),
            order in Just((0..6).collect::<Vec<usize>>()).prop_shuffle(),
            recoveries in prop::collection::vec(any::<bool>(), 4),
        ) {
            let (mut ordered, mut shuffled) = (seeds(&clusters), SeedClusters::default());
            for index in order {
                shuffled.record(&format!("s{index}"), member(clusters[index], 1), Millis(0));
            }
            // A recovered cluster continues the lineage of the cluster before it.
            let mut lineage = Vec::new();
            for (cluster, is_recovered) in (1..).zip(recoveries) {
                if !is_recovered {
                    lineage.clear();
                }
                ordered.record_summary(ClusterId(cluster), successor_of(&lineage));
                shuffled.record_summary(ClusterId(cluster), successor_of(&lineage));
                lineage.push(cluster);
            }
            prop_assert_eq!(ordered.select(), shuffled.select());
            let all = ordered.clusters(None);
            let proven = all.iter().copied().find(|cluster| {
                let supersedes = &ordered.summary(*cluster).unwrap().supersedes;
                all.iter().all(|other| other == cluster || supersedes.contains(other))
            });
            match proven {
                Some(cluster) => prop_assert_eq!(ordered.select(), Selection::One(cluster)),
                None => prop_assert!(is_ambiguous(&ordered)),
            }
        }
    }
}
