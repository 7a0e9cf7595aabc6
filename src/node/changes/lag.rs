//! Invalidation lag of each followed group on this node, for metrics, readiness and the status command.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use metrics::Gauge;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::changes::KeyScope;
use crate::clock::Clock;
use crate::ids::{GroupId, Millis, Partition};
use crate::metrics::Registry;
use crate::node::change_tracker::ChangeTracker;
use crate::topology::model::group::CacheGroup;
use crate::topology::view::View;

/// The interval between updates of the gauges.
const UPDATE_INTERVAL: Duration = Duration::from_millis(200);

/// Measures the invalidation lag of followed groups. Cheap to clone.
#[derive(Clone)]
pub(super) struct Lag {
    pub(super) views: watch::Receiver<Arc<View>>,
    pub(super) tracker: ChangeTracker,
    pub(super) clock: Clock,
}

/// One followed group, over all partitions.
pub(super) struct GroupLag {
    pub(super) id: GroupId,
    pub(super) name: Arc<str>,
    pub(super) max_staleness: Duration,
    /// `None` if a partition has had no barrier since the group was last started.
    pub(super) lag_ms: Option<u64>,
    pub(super) is_current: bool,
}

/// The gauges of one group. They are set to 0 when it is no longer followed, since a series cannot be removed.
struct Gauges {
    lag: Gauge,
    max_staleness: Gauge,
    /// The time up to which the group was last known to be invalidated, or at which it was first seen.
    covered_at: Millis,
}

impl Drop for Gauges {
    fn drop(&mut self) {
        self.lag.set(0.0);
        self.max_staleness.set(0.0);
    }
}

impl Lag {
    /// The followed groups of the current view.
    pub(super) fn groups(&self) -> Vec<GroupLag> {
        let view = Arc::clone(&self.views.borrow());
        let (coverage, now) = (self.tracker.coverage(), self.clock.now());
        let lag = |group: &Arc<CacheGroup>| {
            let following = view.following(group.id)?;
            let scope = KeyScope::new(view.epoch(), group.id, following, Partition(0));
            Some(GroupLag {
                id: group.id,
                name: Arc::clone(&group.name),
                max_staleness: following.follow.max_staleness,
                lag_ms: coverage.age(&scope, now),
                is_current: coverage.is_group_current(&scope, now),
            })
        };
        view.cache_groups().filter_map(lag).collect()
    }

    /// Updates the gauges until cancelled. Sets no timer while no group is followed.
    pub(super) async fn export(&self, registry: &Registry) -> Infallible {
        let mut views = self.views.clone();
        let mut exported: HashMap<Arc<str>, Gauges> = HashMap::new();
        loop {
            views.mark_unchanged();
            let (groups, now) = (self.groups(), self.clock.now());
            exported.retain(|name, _| groups.iter().any(|group| group.name == *name));
            for group in groups {
                let labels = [("group", &*group.name)];
                let register = || Gauges {
                    lag: registry.gauge("gcache_changes_lag_seconds", &labels),
                    max_staleness: registry.gauge("gcache_changes_max_staleness_seconds", &labels),
                    covered_at: now,
                };
                let gauges = exported.entry(Arc::clone(&group.name));
                let gauges = gauges.or_insert_with(register);
                if let Some(lag_ms) = group.lag_ms {
                    gauges.covered_at = Millis(now.0.saturating_sub(lag_ms));
                }
                let lag = Duration::from_millis(now.since(gauges.covered_at));
                gauges.lag.set(lag);
                gauges.max_staleness.set(group.max_staleness);
            }
            if !exported.is_empty() {
                sleep(UPDATE_INTERVAL).await;
            } else if views.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}
