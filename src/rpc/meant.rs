//! Which cluster a pipeline is meant for: a header of its opening.
//!
//! Calls name groups and epochs by numbers, which begin anew in every cluster. A frontend that follows one cluster
//! must not be answered by a node of another, which has the same address and maybe the same name: after a recovery,
//! for example.

use tonic::Status;
use tonic::metadata::MetadataMap;

/// The header: the id of the cluster as a view shows it.
const HEADER: &str = "gcache-cluster-id";

/// Says in `headers` that a pipeline is meant for this cluster.
pub(super) fn mean(cluster: &str, headers: &mut MetadataMap) {
    // An id has nothing but digits and hyphens.
    if let Ok(cluster) = cluster.parse() {
        headers.insert(HEADER, cluster);
    }
}

/// The cluster that a pipeline is meant for; none if its frontend runs an older executable.
#[must_use]
pub fn meant(headers: &MetadataMap) -> Option<&str> {
    headers.get(HEADER)?.to_str().ok()
}

/// The refusal of a pipeline that is meant for another cluster than the node's.
#[must_use]
pub fn other(own: &str, meant: &str) -> Status {
    Status::failed_precondition(format!(
        "this node belongs to cluster {own}, but the pipeline is for cluster {meant}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_says_which_cluster_it_is_meant_for() {
        let mut headers = MetadataMap::new();
        assert_eq!(meant(&headers), None, "of an older frontend");
        mean("0123-ab", &mut headers);
        assert_eq!(meant(&headers), Some("0123-ab"));
        let refused = other("01", "02");
        assert!(
            refused.message().contains("belongs to cluster 01"),
            "{refused}"
        );
    }
}
