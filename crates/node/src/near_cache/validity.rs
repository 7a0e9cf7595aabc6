//! Computes the limits on a near-cache lease from the node's view, its own lease and the coverage of followed groups.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::Trackers;
use crate::control_state::ControlState;
use crate::state::LocalId;
use crate::state::change_tracker::ChangeTracker;
use crate::state::lease::SharedLease;
use gcache_core::changes::KeyScope;
use gcache_core::near_cache::{MAX_TERM_MS, Validity};
use gcache_core::topology::view::View;
use gcache_types::ids::{Epoch, GroupId, Millis, Partition};

/// How long per-group limits are cached. Computing them can scan all partitions, and stale limits are only stricter.
const REUSE_MS: u64 = 25;

/// The source of [`Validity`] for all streams of a node.
pub(crate) struct ValiditySource {
    trackers: Trackers,
    me: LocalId,
    views: watch::Receiver<Arc<View>>,
    node_lease: SharedLease,
    changes: ChangeTracker,
    last: Mutex<GroupLimits>,
}

#[derive(Default)]
struct GroupLimits {
    epoch: Epoch,
    reusable_until: Millis,
    groups: Vec<(GroupId, Millis)>,
}

impl ValiditySource {
    pub(crate) fn new(
        trackers: Trackers,
        control_state: &ControlState,
        changes: ChangeTracker,
    ) -> Self {
        Self {
            trackers,
            me: control_state.me.clone(),
            views: control_state.view.clone(),
            node_lease: control_state.node_lease.clone(),
            changes,
            last: Mutex::default(),
        }
    }

    /// Returns the current limits. Call this before locking the stream.
    pub(crate) fn current(&self) -> Validity {
        let view = Arc::clone(&self.views.borrow());
        let max_age_ms = self.trackers.0.max_age_ms;
        Validity {
            epoch: view.epoch(),
            lease: self.node_lease.state(),
            max_term_ms: if max_age_ms == 0 {
                MAX_TERM_MS
            } else {
                max_age_ms
            },
            groups: self.group_limits(&view),
        }
    }

    fn group_limits(&self, view: &View) -> Vec<(GroupId, Millis)> {
        let now = self.trackers.0.clock.now();
        let mut last = self.last.lock();
        if last.epoch != view.epoch() || now >= last.reusable_until {
            let lent = view
                .cache_groups()
                .filter(|group| self.trackers.is_enabled_for(view, group.id));
            let groups = lent.filter_map(|group| Some((group.id, self.limit(view, group.id)?)));
            *last = GroupLimits {
                epoch: view.epoch(),
                reusable_until: now.plus(REUSE_MS),
                groups: groups.collect(),
            };
        }
        last.groups.clone()
    }

    /// The time until which all local keys of a followed group are within `max_staleness`. `None` for other groups.
    fn limit(&self, view: &View, group: GroupId) -> Option<Millis> {
        let scope = KeyScope::of(view, group, Partition(0))?;
        let me = self.me.get();
        let partitions = view.routes().map(|route| route.partition);
        let owned = partitions.filter(|partition| view.is_owner(me, *partition));
        let until = self.changes.coverage().all_current_until(&scope, owned);
        Some(until.unwrap_or(Millis(0)))
    }
}
