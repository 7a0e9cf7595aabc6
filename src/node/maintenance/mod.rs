//! Background tasks that keep the cache and the origin in step with the view, and reclaim memory.

pub(super) mod compact;
pub(super) mod groups;
pub(super) mod pool_maintenance;
pub(super) mod reclaim;
pub(super) mod sweep;
pub(super) mod throttle;
pub(super) mod view_watcher;
