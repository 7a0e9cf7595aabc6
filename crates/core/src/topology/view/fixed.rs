//! A static topology, for tests and benchmarks that run the data plane without Raft. Pure.

use std::sync::Arc;

use crate::topology::model::group::{CacheGroup, GroupDefinition};
use crate::topology::model::member::Member;
use crate::topology::placement::place;
use crate::topology::view::{View, ViewError};
use gcache_types::ids::{Epoch, GroupId};

/// The only epoch.
const EPOCH: Epoch = Epoch(1);

/// The cluster ID of a static view.
pub const CLUSTER: &str = "static";

/// Builds a view of these members and groups. Groups are numbered in order, starting at 1.
///
/// # Errors
/// Returns a `ViewError` with all validation errors.
pub fn static_view(
    members: Vec<Member>,
    groups: Vec<(String, GroupDefinition)>,
) -> Result<View, ViewError> {
    let table = place(&members, None, EPOCH);
    let groups = (1..)
        .zip(groups)
        .map(|(id, (name, definition))| CacheGroup::new(GroupId(id), name.into(), definition));
    View::build(Arc::from(CLUSTER), EPOCH, members, &table, groups.collect())
}
