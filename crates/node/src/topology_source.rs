//! The source of a node's id and view: its control plane, or fixed values.

use std::net::Ipv4Addr;
use std::sync::Arc;

use tokio::sync::watch;

use super::control;
use super::control_state::ControlState;
use super::diagnostics::inspect;
use super::state::lease::SharedLease;
use gcache_core::changes::{Applied, Barrier, Coverage, GroupStart, PartitionSet, Position};
use gcache_core::topology::view::View;
use gcache_runtime::clock::Clock;
use gcache_runtime::config::NodeAddress;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::Gate;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::{Millis, NodeId};

/// The source of a node's member ID and view.
pub enum TopologySource {
    /// A fixed ID and an external view, without a lease. For tests and benchmarks of the data plane.
    Fixed {
        /// The member ID.
        me: NodeId,
        /// The view: which member owns which partition.
        view: watch::Receiver<Arc<View>>,
    },
    /// The control plane obtains the ID and the view through Raft.
    Agreed(Box<control::Parts>),
}

/// Marks the started groups of a fixed view as current at `now`.
///
/// A node with a fixed view has no reader, so the groups fall behind after `max_staleness`. Until then, a benchmark can
/// measure their hits.
pub(super) fn cover_fixed_view(coverage: &Coverage, view: &View, now: Millis) {
    let (term, epoch) = (view.changes().term, view.epoch());
    let groups = view
        .changes()
        .groups
        .iter()
        .filter_map(|(&group, progress)| {
            let start = progress.started.as_ref()?.id;
            Some(GroupStart { group, start })
        });
    let barrier = Barrier {
        request: coverage.request(now, true),
        is_periodic: true,
        term,
        epoch,
        position: Position::default(),
        groups: groups.collect(),
        pending: PartitionSet::default(),
    };
    coverage.record(&barrier, Applied { epoch, term });
}

impl TopologySource {
    /// Starts the control plane, if any. Returns its service and the state that the data plane needs.
    pub(super) fn start(
        self,
        initial_members: Option<Vec<NodeAddress>>,
        clock: Clock,
        registry: &Registry,
        shutdown: &Shutdown,
        inspector: inspect::Inspector,
    ) -> (Option<control::Service>, ControlState) {
        match self {
            Self::Fixed { me, view } => {
                let control_state = ControlState {
                    me: me.into(),
                    view,
                    node_lease: SharedLease::unlimited(),
                    renewer: None,
                    from: Ipv4Addr::UNSPECIFIED.into(),
                    gate: Gate::default(),
                };
                (None, control_state)
            }
            Self::Agreed(parts) => {
                let control = control::start(
                    *parts,
                    initial_members,
                    clock,
                    registry,
                    shutdown,
                    inspector,
                );
                let control_state = control.control_state();
                (Some(control), control_state)
            }
        }
    }
}
