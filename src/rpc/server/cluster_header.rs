//! The request header with a pipeline's expected cluster ID.
//!
//! Group IDs and epochs are specific to a cluster. A frontend must not be served by a node of another cluster, which
//! can have the same address and name, for example after a recovery.

use tonic::Status;
use tonic::metadata::MetadataMap;

/// Carries the cluster ID, formatted as in the view.
const HEADER: &str = "gcache-cluster-id";

/// Sets the expected cluster ID in `headers`.
pub(in crate::rpc) fn set_cluster_id(cluster: &str, headers: &mut MetadataMap) {
    // A cluster ID is always valid metadata.
    if let Ok(cluster) = cluster.parse() {
        headers.insert(HEADER, cluster);
    }
}

/// The cluster ID that a pipeline expects, if it names one.
#[must_use]
pub fn meant(headers: &MetadataMap) -> Option<&str> {
    headers.get(HEADER)?.to_str().ok()
}

/// The error for a pipeline that expects a different cluster than the node's.
#[must_use]
pub fn other(actual: &str, expected: &str) -> Status {
    Status::failed_precondition(format!(
        "this node belongs to cluster {actual}, but the pipeline is for cluster {expected}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_names_its_target_cluster() {
        let mut headers = MetadataMap::new();
        assert_eq!(meant(&headers), None);
        set_cluster_id("0123-ab", &mut headers);
        assert_eq!(meant(&headers), Some("0123-ab"));
        let refused = other("01", "02");
        assert!(
            refused.message().contains("belongs to cluster 01"),
            "{refused}"
        );
    }
}
