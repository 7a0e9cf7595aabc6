//! Derives the settings of each part of a node from the configuration.

use super::near_cache;
use super::request::{loader, read, service};
use gcache_core::cache::Limits;
use gcache_rpc::pipeline::outbox::BatchLimits;
use gcache_rpc::pipeline::transport_limit;
use gcache_rpc::pipeline::unsent::Unsent;
use gcache_runtime::config::RuntimeConfig;
use gcache_runtime::machine::cache_bytes;

pub(super) fn max_message(config: &RuntimeConfig) -> usize {
    usize::try_from(config.pipeline.max_message.0).unwrap_or(usize::MAX)
}

/// Creates the budget for unsent responses.
pub(super) fn unsent(config: &RuntimeConfig) -> Unsent {
    Unsent::new(usize::try_from(config.node.max_unsent.0).unwrap_or(usize::MAX))
}

pub(super) fn cache_limits(config: &RuntimeConfig) -> Limits {
    Limits {
        memory_bytes: cache_bytes(config.node.memory),
        max_waiters_per_key: config.node.max_waiters_per_key,
        max_waiters_per_group: config.node.max_waiters_per_group,
        max_waiters: config.node.max_waiters,
    }
}

pub(super) fn near_cache_settings(config: &RuntimeConfig) -> near_cache::Settings {
    near_cache::Settings {
        max_age: config.hot.max_age,
        tracking_bytes: config.near_cache.tracking_memory.0,
    }
}

pub(super) fn loader_settings(config: &RuntimeConfig) -> loader::Settings {
    loader::Settings {
        timeout: config.origin.timeout,
        max_batch: config.origin.max_batch,
        max_concurrent_loads: config.origin.max_concurrent_loads,
        max_concurrent_refreshes: config.origin.max_concurrent_refreshes,
        miss_queue: config.node.miss_queue,
        miss_queue_timeout: config.node.miss_queue_timeout,
        refresh_queue: config.node.refresh_queue,
        transport_bytes: transport_limit(config) as u64,
    }
}

pub(super) fn read_settings(config: &RuntimeConfig) -> read::Settings {
    read::Settings {
        epoch_wait: config.node.epoch_wait,
        max_deadline: config.node.max_deadline,
        max_value_bytes: transport_limit(config),
        barrier_wait: config.changes.wait,
    }
}

pub(super) fn service_settings(config: &RuntimeConfig) -> service::Settings {
    let max = max_message(config);
    service::Settings {
        batch: BatchLimits {
            items: config.pipeline.max_batch,
            bytes: max / 32,
        },
        max_in_flight: gcache_rpc::pipeline::permit_limits(&config.pipeline),
    }
}
