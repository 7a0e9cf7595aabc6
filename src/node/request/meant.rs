//! Checks that a pipeline is meant for the node's cluster.

use std::sync::OnceLock;

use tonic::Status;

use crate::ids::Epoch;
use crate::rpc::meant::other;
use crate::topology::view::View;

/// The cluster that a pipeline is meant for. A frontend of an older executable does not say which: then it is the
/// first that the node belongs to.
pub(super) struct Meant(OnceLock<String>);

impl Meant {
    pub(super) fn new(cluster: Option<&str>) -> Self {
        Self(cluster.map_or_else(OnceLock::new, |cluster| cluster.to_owned().into()))
    }

    /// Checks that the numbers in calls mean what they mean in `view`. Those of a node without a topology mean
    /// nothing yet.
    pub(super) fn check(&self, view: &View) -> Result<(), Status> {
        if view.epoch() == Epoch(0) {
            return Ok(());
        }
        let own = view.cluster();
        let meant = self.0.get_or_init(|| own.to_owned());
        match meant == own {
            true => Ok(()),
            false => Err(other(own, meant)),
        }
    }
}
