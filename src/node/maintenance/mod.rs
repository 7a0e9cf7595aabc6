//! Background tasks that keep the cache and the origin in step with the view, and reclaim memory.

pub(super) mod care;
pub(super) mod compact;
pub(super) mod follow;
pub(super) mod groups;
pub(super) mod reclaim;
pub(super) mod sweep;
pub(super) mod yielding;
