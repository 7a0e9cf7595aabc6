//! Control-plane state used by the data plane: member ID, view and lease.

use std::sync::Arc;

use tokio::sync::watch;

use super::member::Renewer;
use super::state::LocalId;
use super::state::lease::SharedLease;
use gcache_core::topology::view::View;
use gcache_runtime::net::{Caller, Gate};

/// The data plane's handles to control-plane state.
pub(super) struct ControlState {
    /// The node's id.
    pub(super) me: LocalId,
    /// The view: which member owns which partition.
    pub(super) view: watch::Receiver<Arc<View>>,
    /// The lease, which permits the node to act as an owner.
    pub(super) node_lease: SharedLease,
    /// Reports the epoch that the data plane has applied. `None` with a fixed view.
    pub(super) renewer: Option<Arc<Renewer>>,
    /// This process's identity for outgoing connections.
    pub(super) from: Caller,
    /// Rejects callers with a different cluster name.
    pub(super) gate: Gate,
}
