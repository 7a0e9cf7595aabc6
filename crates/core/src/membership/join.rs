//! Decides whether a node without a Raft log bootstraps a cluster, joins one or waits. Pure.
//!
//! The cluster in the data directory's `CLUSTER` file takes precedence over those of the seeds.

use super::Reason;
use super::founding::{Candidate, may_found};
use super::seed_status::SeedStatus;
use gcache_types::ids::ClusterId;

/// The next step of a node without a Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinStep {
    /// Bootstrap a cluster.
    Found,
    /// Request to join this cluster through the seeds. On failure, wait and retry.
    Enter(ClusterId),
    /// Wait and retry.
    Wait(Reason),
}

/// Returns the next step, given the data directory's cluster and the statuses of the seeds that responded.
///
/// If the seeds belong to different clusters, the caller selects one first and passes it as `directory_cluster`.
/// Without it, the cluster of the first seed that has one is joined. Seeds with another cluster name do not respond.
#[must_use]
pub fn begin(
    directory_cluster: Option<ClusterId>,
    seeds: &[SeedStatus],
    candidate: &Candidate<'_>,
) -> JoinStep {
    let known_cluster = directory_cluster.or_else(|| seeds.iter().find_map(|seed| seed.cluster));
    match known_cluster {
        Some(cluster) => JoinStep::Enter(cluster),
        None => match may_found(candidate, seeds) {
            Ok(()) => JoinStep::Found,
            Err(reason) => JoinStep::Wait(reason),
        },
    }
}

/// Checks that a node that joined `cluster` may create its Raft log in a data directory that belongs to
/// `directory_cluster`.
///
/// # Errors
/// The directory belongs to another cluster. That ends the node's control plane.
pub fn may_begin_in(cluster: ClusterId, directory_cluster: ClusterId) -> Result<(), Reason> {
    if directory_cluster == cluster {
        return Ok(());
    }
    Err(format!(
        "the data directory belongs to cluster {directory_cluster}, but the seeds belong to cluster {cluster}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::fixtures::seed;

    #[test]
    fn the_latch_takes_precedence_over_seeds_and_joining_over_bootstrapping() {
        let [cluster_1, cluster_2, cluster_3] = [1, 2, 3].map(ClusterId);
        let member_of = |cluster| SeedStatus {
            cluster: Some(cluster),
            ..seed("b")
        };
        let bootstrapper = Candidate {
            name: "a",
            root: 5,
            is_founder: true,
            is_seed: true,
            places: 3,
            unresolved: Vec::new(),
            is_fixed: true,
        };
        let ineligible = Candidate {
            is_founder: false,
            ..bootstrapper.clone()
        };
        for (directory_cluster, seeds, candidate, expected) in [
            (None, vec![], &bootstrapper, JoinStep::Found),
            (None, vec![seed("b")], &bootstrapper, JoinStep::Found),
            (
                Some(cluster_1),
                vec![],
                &bootstrapper,
                JoinStep::Enter(cluster_1),
            ),
            (
                Some(cluster_1),
                vec![member_of(cluster_2)],
                &bootstrapper,
                JoinStep::Enter(cluster_1),
            ),
            (
                None,
                vec![member_of(cluster_2)],
                &bootstrapper,
                JoinStep::Enter(cluster_2),
            ),
            // A node resolves such a split before it calls `begin`.
            (
                None,
                vec![seed("c"), member_of(cluster_3), member_of(cluster_2)],
                &ineligible,
                JoinStep::Enter(cluster_3),
            ),
        ] {
            assert_eq!(
                begin(directory_cluster, &seeds, candidate),
                expected,
                "{directory_cluster:?} {seeds:?}"
            );
        }
        assert!(matches!(begin(None, &[], &ineligible), JoinStep::Wait(_)));
    }

    #[test]
    fn a_node_creates_a_log_only_for_the_cluster_of_its_directory() {
        assert_eq!(may_begin_in(ClusterId(1), ClusterId(1)), Ok(()));
        let error = may_begin_in(ClusterId(1), ClusterId(2)).unwrap_err();
        assert!(error.contains("the seeds belong to"), "{error}");
    }
}
