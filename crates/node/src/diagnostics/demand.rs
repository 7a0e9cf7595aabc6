//! Reports the cache's workload estimates (hot keys and hit ratios by cache size) to operators and as metrics.

use metrics::Gauge;

use super::explain::Explainer;
use gcache_core::cache::{Cache, Estimate, HOTTEST, SIZES, SizeRatios};
use gcache_core::topology::view::View;
use gcache_rpc::proto::{DemandReply, DemandRequest, GroupDemand, HotKey, SizeEstimate};
use gcache_runtime::metrics::{ByGroup, Registry};
use gcache_types::ids::{GroupId, Millis};

/// Maximum keys per response.
const MAX_KEYS: usize = 1_000;

impl Explainer {
    /// Returns the workload estimates. Briefly blocks sampled lookups.
    pub(crate) fn demand(&self, request: &DemandRequest) -> DemandReply {
        let (now, view) = (self.clock.now(), self.view.borrow().clone());
        let group_filter = request.group.map(GroupId);
        let groups = self.cache.estimates(now).into_iter();
        let groups =
            groups.filter(|(id, _)| group_filter.is_none_or(|group_filter| group_filter == *id));
        let max = usize::try_from(request.max_keys).unwrap_or(MAX_KEYS);
        let keys = self
            .cache
            .hottest(now, group_filter, max.min(MAX_KEYS))
            .into_iter();
        DemandReply {
            groups: groups.map(|(id, estimate)| group(id, &estimate)).collect(),
            keys: keys
                .filter_map(|hot| {
                    let group = view.cache_group(hot.group)?;
                    Some(HotKey {
                        group: hot.group.0,
                        key: group.displayed_key(&hot.key).into_owned().into(),
                        calls_per_second: hot.calls_per_second,
                    })
                })
                .collect(),
        }
    }
}

fn group(id: GroupId, estimate: &Estimate) -> GroupDemand {
    let size = |(times_memory, ratios): (f64, &SizeRatios)| SizeEstimate {
        times_memory,
        hit_ratio: ratios.hit_ratio,
        load_ratio: ratios.load_ratio,
    };
    let others = SIZES.into_iter().zip(&estimate.sizes);
    GroupDemand {
        group: id.0,
        calls_per_second: estimate.calls_per_second,
        sizes: std::iter::once((1.0, &estimate.present))
            .chain(others)
            .map(size)
            .collect(),
    }
}

/// Workload estimates as metrics, without the keys.
pub(crate) struct DemandMetrics {
    registry: Registry,
    hot: [Gauge; HOTTEST.len()],
    groups: ByGroup<[SizeGauges; SIZES.len()]>,
}

/// The gauges for one group at one cache size.
struct SizeGauges {
    hits: Gauge,
    loads: Gauge,
}

impl DemandMetrics {
    pub(crate) fn register(registry: &Registry) -> Self {
        let hot = |top: usize| {
            let labels = [("top", &*top.to_string())];
            registry.gauge("gcache_node_hot_calls_ratio", &labels)
        };
        Self {
            registry: registry.clone(),
            hot: HOTTEST.map(hot),
            groups: ByGroup::default(),
        }
    }

    /// Publishes the current estimates for each group in `view`.
    pub(crate) fn publish(&self, cache: &Cache, now: Millis, view: &View) {
        for (gauge, share) in self.hot.iter().zip(cache.hot_shares(now)) {
            gauge.set(share);
        }
        let estimates = cache.estimates(now);
        for group in view.cache_groups() {
            let estimate = estimates.get(&group.id).cloned().unwrap_or_default();
            self.groups.with_group(
                group,
                |name| SIZES.map(|times| self.size(name, times)),
                |sizes| {
                    for (gauges, ratios) in sizes.iter().zip(estimate.sizes) {
                        gauges.hits.set(ratios.hit_ratio);
                        gauges.loads.set(ratios.load_ratio);
                    }
                },
            );
        }
    }

    fn size(&self, group: &str, times: f64) -> SizeGauges {
        let labels = [("group", group), ("size", &*times.to_string())];
        SizeGauges {
            hits: self
                .registry
                .gauge("gcache_cache_estimated_hit_ratio", &labels),
            loads: self
                .registry
                .gauge("gcache_cache_estimated_load_ratio", &labels),
        }
    }
}
