//! Background tasks that apply view changes to the cache and the origin, and reclaim memory.

pub(super) mod compact;
pub(super) mod groups;
pub(super) mod pool_maintenance;
pub(super) mod reclaim;
pub(super) mod sweep;
pub(super) mod view_watcher;
