//! Checks a pipeline's cluster ID against the node's.

use std::sync::OnceLock;

use tonic::Status;

use gcache_core::topology::view::View;
use gcache_rpc::headers::other;
use gcache_types::ids::Epoch;

/// The cluster ID that a pipeline expects. A pipeline that names none binds to the node's first cluster.
pub(super) struct ExpectedCluster(OnceLock<String>);

impl ExpectedCluster {
    pub(super) fn new(cluster: Option<&str>) -> Self {
        Self(cluster.map_or_else(OnceLock::new, |cluster| cluster.to_owned().into()))
    }

    /// Checks that `view` belongs to the expected cluster, since group IDs and epochs are cluster-specific. Passes
    /// while the node has no topology.
    pub(super) fn check(&self, view: &View) -> Result<(), Status> {
        if view.epoch() == Epoch(0) {
            return Ok(());
        }
        let actual = view.cluster();
        let expected_cluster = self.0.get_or_init(|| actual.to_owned());
        if expected_cluster == actual {
            Ok(())
        } else {
            Err(other(actual, expected_cluster))
        }
    }
}
