//! The proxy's metrics.

use std::sync::Arc;

use metrics::{Counter, Gauge};

use super::State;
use crate::protocol::rows::Verdict;
use gcache_runtime::metrics::{Histogram, Registry};
use gcache_sql::usage::Outcome;

pub(super) struct Metrics {
    pub(super) cache_up: Gauge,
    pub(super) lookup_time: Histogram,
    /// By [`Verdict`].
    pub(super) comparisons: [Counter; 4],
}

impl Metrics {
    /// Without a group, none of these is exported.
    pub(super) fn new(registry: &Registry, has_group: bool) -> Self {
        let registry = if has_group {
            registry
        } else {
            &Registry::new()
        };
        let comparisons =
            |result| registry.counter("gcache_proxy_compared_reads_total", &[("result", result)]);
        Self {
            cache_up: registry.gauge("gcache_proxy_cache_available_info", &[]),
            lookup_time: registry.histogram("gcache_proxy_lookup_seconds", &[]),
            comparisons: Verdict::NAMES.map(comparisons),
        }
    }
}

/// Exports at each scrape what the connections count without a metric.
pub(super) fn export(state: &Arc<State>, registry: &Registry) {
    let counter = |name| registry.counter("gcache_proxy_statements_total", &[("outcome", name)]);
    let statements = Outcome::ALL.map(|(outcome, name)| (outcome, counter(name)));
    let prepared = registry.counter("gcache_proxy_prepared_reads_total", &[]);
    let store = state.shared.store.as_ref().map(|_| {
        let hits = registry.counter("gcache_proxy_store_hits_total", &[]);
        (hits, registry.gauge("gcache_proxy_store_bytes", &[]))
    });
    let (connections, state) = (
        registry.gauge("gcache_proxy_connections", &[]),
        Arc::downgrade(state),
    );
    registry.on_scrape(move || {
        let Some(state) = state.upgrade() else {
            return false;
        };
        connections.set(state.sessions.count() as f64);
        prepared.absolute(state.locals.iter().map(|it| it.lock().prepared).sum());
        if let Some(((hits, bytes), store)) = store.as_ref().zip(state.shared.store.as_ref()) {
            hits.absolute(state.locals.iter().map(|it| it.lock().stored).sum());
            bytes.set(store.bytes() as f64);
        }
        for (outcome, counter) in &statements {
            let totals = state
                .locals
                .iter()
                .map(|it| it.lock().totals[*outcome as usize]);
            counter.absolute(totals.sum());
        }
        true
    });
}
