//! A static topology, for tests and benchmarks that run the data plane without Raft. Pure.

use std::sync::Arc;

use crate::ids::{Epoch, Generation, GroupId};
use crate::topology::model::group::{Group, GroupSpec};
use crate::topology::model::member::Member;
use crate::topology::placement::place;
use crate::topology::view::{View, ViewError};

/// The only epoch.
const EPOCH: Epoch = Epoch(1);

/// The cluster ID of a static view.
pub const CLUSTER: &str = "static";

/// Builds a view of these members and groups. Groups are numbered in order, starting at 1.
///
/// # Errors
/// Returns a [`ViewError`] with all validation errors.
pub fn fixed_view(
    members: Vec<Member>,
    groups: Vec<(String, GroupSpec)>,
) -> Result<View, ViewError> {
    let table = place(&members, None, EPOCH);
    let groups = (1..).zip(groups).map(|(id, (name, spec))| Group {
        id: GroupId(id),
        name: name.into(),
        generation: Generation(1),
        copies_since: Epoch(0),
        spec,
    });
    View::new(Arc::from(CLUSTER), EPOCH, members, &table, groups.collect())
}
