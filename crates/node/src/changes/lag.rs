//! Invalidation lag of each followed group on this node, for metrics, readiness and the status command.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use metrics::Gauge;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::state::change_tracker::ChangeTracker;
use gcache_core::changes::KeyScope;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::View;
use gcache_runtime::clock::Clock;
use gcache_runtime::metrics::Registry;
use gcache_types::ids::{GroupId, Millis, Partition};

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
        self.groups_of(&view)
    }

    fn groups_of(&self, view: &View) -> Vec<GroupLag> {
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

    /// Updates the gauges at each scrape, until cancelled.
    pub(super) async fn export(&self, registry: &Registry) -> Infallible {
        let exporter = Arc::new(Mutex::new(Exporter {
            lag: self.clone(),
            registry: registry.clone(),
            view: Arc::clone(&self.views.borrow()),
            gauges: HashMap::new(),
        }));
        let scraped = Arc::downgrade(&exporter);
        registry.on_scrape(move || scraped.upgrade().map(|it| it.lock().update()).is_some());
        let mut views = self.views.clone();
        views.mark_changed();
        while views.changed().await.is_ok() {
            exporter.lock().update();
        }
        std::future::pending().await
    }
}

struct Exporter {
    lag: Lag,
    registry: Registry,
    /// The view of the last update.
    view: Arc<View>,
    gauges: HashMap<Arc<str>, Gauges>,
}

impl Exporter {
    fn update(&mut self) {
        let latest = Arc::clone(&self.lag.views.borrow());
        // Only the previous view tells how far a group was covered before its restart.
        if !Arc::ptr_eq(&latest, &self.view) {
            self.set_gauges();
            self.view = latest;
        }
        self.set_gauges();
    }

    fn set_gauges(&mut self) {
        let (groups, now) = (self.lag.groups_of(&self.view), self.lag.clock.now());
        let registry = &self.registry;
        self.gauges
            .retain(|name, _| groups.iter().any(|group| group.name == *name));
        for group in groups {
            let labels = [("group", &*group.name)];
            let register = || Gauges {
                lag: registry.gauge("gcache_changes_lag_seconds", &labels),
                max_staleness: registry.gauge("gcache_changes_max_staleness_seconds", &labels),
                covered_at: now,
            };
            let gauges = self.gauges.entry(Arc::clone(&group.name));
            let gauges = gauges.or_insert_with(register);
            if let Some(lag_ms) = group.lag_ms {
                gauges.covered_at = Millis(now.0.saturating_sub(lag_ms));
            }
            let lag = Duration::from_millis(now.since(gauges.covered_at));
            gauges.lag.set(lag);
            gauges.max_staleness.set(group.max_staleness);
        }
    }
}
