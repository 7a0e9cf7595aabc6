//! What the nodes have reported to the reader about their copies of its slot. Pure.

use std::collections::BTreeMap;

use gcache_core::topology::view::View;
use gcache_rpc::changes::SpareStatus;
use gcache_types::ids::NodeId;

/// The latest report of each node that is or was the spare in this term.
pub(super) type SpareReports = BTreeMap<NodeId, SpareStatus>;

pub(super) fn has_spare(view: &View) -> bool {
    view.changes().spare.is_some()
}

/// Whether waiting for the spare is pointless, because it has a slot copy or cannot get one.
pub(super) fn is_settled(status: &SpareStatus) -> bool {
    matches!(
        status,
        SpareStatus::Ready { .. } | SpareStatus::Refused { .. }
    )
}

/// Whether the spare has caught up, or cannot.
pub(super) fn has_caught_up(status: &SpareStatus) -> bool {
    is_settled(status)
        && !matches!(
            status,
            SpareStatus::Ready {
                will_catch_up: true,
                ..
            }
        )
}

/// The status of the view's spare.
pub(super) fn spare_status(reports: &SpareReports, view: &View) -> SpareStatus {
    let spare = view.changes().spare;
    let report = spare.and_then(|spare| reports.get(&spare.node));
    report.cloned().unwrap_or_default()
}
