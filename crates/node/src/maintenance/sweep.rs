//! Drops expired entries and publishes the cache's metrics, once per sweep interval.

use std::sync::Arc;
use std::time::Duration;

use ::metrics::Gauge;
use tokio::sync::watch;

use crate::control_state::ControlState;
use crate::diagnostics::demand::DemandMetrics;
use crate::diagnostics::metrics::{self, ReadMetrics};
use crate::request::loader::Loader;
use crate::state::LocalId;
use crate::state::lease::SharedLease;
use gcache_core::cache::{Cache, SweepCursor};
use gcache_core::topology::view::View;
use gcache_runtime::clock::Clock;
use gcache_runtime::config::{CacheMemory, RuntimeConfig};
use gcache_runtime::machine::changed_cache_bytes;
use gcache_runtime::metrics::Registry;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::Millis;

/// Entries removed before yielding to other tasks: about half a millisecond of work.
const ENTRIES_PER_YIELD: usize = 1_000;

/// Shards scanned before yielding to other tasks.
const SHARDS_PER_YIELD: usize = 16;

/// Drops expired entries, and publishes metrics of the cache and of the lease.
pub(crate) struct Sweeper {
    cache: Cache,
    clock: Clock,
    view: watch::Receiver<Arc<View>>,
    memory: CacheMemory,
    metrics: metrics::CacheMetrics,
    demand: DemandMetrics,
    ring: metrics::RingMetrics,
    group_metrics: (ReadMetrics, Loader),
    me: LocalId,
    node_lease: SharedLease,
    isolated: Gauge,
    lease_left: Gauge,
}

impl Sweeper {
    /// Creates a sweeper. It also registers each group's series in the given read and loader metrics.
    pub(crate) fn new(
        control_state: &ControlState,
        cache: &Cache,
        clock: Clock,
        config: &RuntimeConfig,
        (registry, group_metrics): (&Registry, (ReadMetrics, Loader)),
    ) -> Self {
        Self {
            cache: cache.clone(),
            clock,
            view: control_state.view.clone(),
            memory: config.node.memory,
            metrics: metrics::CacheMetrics::register(registry),
            demand: DemandMetrics::register(registry),
            ring: metrics::RingMetrics::register(registry),
            group_metrics,
            me: control_state.me.clone(),
            node_lease: control_state.node_lease.clone(),
            isolated: metrics::isolated(registry),
            lease_left: metrics::lease_left(registry),
        }
    }

    /// Sweeps once per `period`, until shutdown.
    pub(crate) async fn run(mut self, period: Duration, shutdown: Shutdown) {
        let mut ticks = tokio::time::interval(period);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = shutdown.begun() => return,
            }
            // Remove all expired entries, even if a million expired together.
            let now = self.clock.now();
            self.cache.sweep_sample(now);
            self.sweep(now).await;
            self.resize().await;
            let remaining_ms = self.node_lease.state().until.since(self.clock.now());
            self.isolated.set(f64::from(u8::from(remaining_ms == 0)));
            self.lease_left.set(remaining_ms as f64 / 1_000.0);
            let view = Arc::clone(&self.view.borrow());
            for group in view.cache_groups() {
                self.group_metrics.0.register_group(group);
                self.group_metrics.1.register_group(group);
            }
            self.ring.publish(&view, self.me.get());
            self.metrics.publish(&self.cache, &view);
            self.demand.publish(&self.cache, self.clock.now(), &view);
        }
    }

    /// Removes all entries that have expired by `now`.
    async fn sweep(&self, now: Millis) {
        let (mut round, mut dropped, mut steps) = (SweepCursor::default(), 0, 0);
        while !round.is_over() {
            dropped += self.cache.sweep_some(&mut round, now);
            steps += 1;
            if dropped >= ENTRIES_PER_YIELD || steps >= SHARDS_PER_YIELD {
                (dropped, steps) = (0, 0);
                tokio::task::yield_now().await;
            }
        }
    }

    /// Resizes the cache if its budget derives from the process memory limit and that limit has changed.
    async fn resize(&self) {
        let Some(bytes) = changed_cache_bytes(self.memory) else {
            return;
        };
        let before = self.cache.memory();
        if bytes != before {
            tracing::info!(
                before,
                bytes,
                "process memory limit changed, resizing the cache"
            );
            self.cache.resize(bytes);
        }
        while self.cache.shrink() {
            tokio::task::yield_now().await;
        }
    }
}
