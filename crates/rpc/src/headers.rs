//! The headers with which a client and a node agree on a connection.

use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

/// The request header with a pipeline's expected cluster ID, formatted as in the view.
///
/// Group IDs and epochs are specific to a cluster. A frontend must not be served by a node of another cluster, which
/// can have the same address and name, for example after a recovery.
const CLUSTER_HEADER: &str = "gcache-cluster-id";

/// The request header that marks a call as replacing a call on another connection, which the client then closes.
pub(super) const REPLACEMENT_HEADER: &str = "gcache-replacement";

/// The response header that balances pipelines across a node's cores.
///
/// A node assigns a connection to a core before its purpose is known, so two pipelines can share a core while another
/// has none. The node then sets this header, and the frontend reconnects before using the pipeline. The new connection
/// goes to the core with the fewest pipelines.
const CROWDED_HEADER: &str = "gcache-crowded";

/// Sets the expected cluster ID in `headers`.
pub(super) fn set_cluster_id(cluster: &str, headers: &mut MetadataMap) {
    // A cluster ID is always valid metadata.
    if let Ok(cluster) = cluster.parse() {
        headers.insert(CLUSTER_HEADER, cluster);
    }
}

/// The cluster ID that a pipeline expects, if it names one.
#[must_use]
pub fn meant(headers: &MetadataMap) -> Option<&str> {
    headers.get(CLUSTER_HEADER)?.to_str().ok()
}

/// The error for a pipeline that expects a different cluster than the node's.
#[must_use]
pub fn other(actual: &str, expected: &str) -> Status {
    Status::failed_precondition(format!(
        "this node belongs to cluster {actual}, but the pipeline is for cluster {expected}"
    ))
}

/// Marks a call as the replacement of an admitted one, so that a full port does not prevent a certificate renewal.
pub(super) fn mark_replacement(headers: &mut MetadataMap) {
    headers.insert(REPLACEMENT_HEADER, MetadataValue::from_static("true"));
}

/// Whether opening a pipeline failed because the node has reached its limit.
pub(super) fn is_refusal(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted
}

/// Indicates in the response `headers` that another core has fewer pipelines.
pub fn say_crowded(headers: &mut MetadataMap) {
    headers.insert(CROWDED_HEADER, MetadataValue::from_static("true"));
}

/// Whether the node has set the header.
pub(super) fn is_crowded(headers: &MetadataMap) -> bool {
    headers.contains_key(CROWDED_HEADER)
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
