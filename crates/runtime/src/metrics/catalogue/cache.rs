//! The metrics of a node's cache, and of a process's topology view.

use super::{GROUP, Kind, Label, Part, counter, gauge, metric, one_of};

/// The hypothetical memory budget of an estimate, as a multiple of the actual one.
const SIZE: Label = one_of("size", &["0.5", "1.5", "2", "4"]);

pub(super) const PART: Part = Part {
    title: "Cache and topology",
    about: "",
    metrics: &[
        gauge(
            "gcache_cache_memory_bytes",
            &[],
            "Memory used by cache entries, including per-entry overhead",
        ),
        gauge(
            "gcache_cache_budget_bytes",
            &[],
            "Memory budget for cache entries, set by `node.memory`",
        ),
        gauge(
            "gcache_cache_entries",
            &[],
            "Entries in the cache, including invalidated ones that have not yet been reclaimed",
        ),
        gauge(
            "gcache_cache_group_memory_bytes",
            &[GROUP],
            "Memory used by the group's cache entries",
        ),
        gauge(
            "gcache_cache_group_entries",
            &[GROUP],
            "Cache entries of the group",
        ),
        gauge(
            "gcache_cache_group_copied_bytes",
            &[GROUP],
            "Memory used by the group's entries that were replicated from other nodes (`copies = 2`)",
        ),
        gauge(
            "gcache_cache_group_copied_entries",
            &[GROUP],
            "Entries of the group that were replicated from other nodes (`copies = 2`)",
        ),
        gauge(
            "gcache_cache_group_waiters",
            &[GROUP],
            "Requests waiting for the group's loads, limited by `node.max_waiters_per_group`",
        ),
        gauge(
            "gcache_cache_flights",
            &[],
            "Key loads in progress, for misses and background refreshes",
        ),
        gauge(
            "gcache_cache_waiters",
            &[],
            "Requests waiting for loads, across all groups",
        ),
        counter(
            "gcache_cache_stored_entries_total",
            &[],
            "Entries inserted into the cache, including replacements",
        ),
        counter(
            "gcache_cache_unstored_fills_total",
            &[],
            "Values loaded and served but not cached, because they exceeded `max_value_bytes`, eviction could not \
             free enough memory, or they exceeded a shard's share of memory and scored below the entries they would \
             evict",
        ),
        counter(
            "gcache_cache_removed_entries_total",
            &[one_of(
                "cause",
                &["evicted", "expired", "displaced", "voided", "deleted"],
            )],
            "Entries removed from the cache: `evicted` to free memory, `expired` after the TTL and stale windows, \
             replaced by a newer result (`displaced`), invalidated by a group reset, loss of the partition or a \
             change that a statement depends on (`voided`), or `deleted` on request",
        ),
        counter(
            "gcache_cache_group_removed_entries_total",
            &[
                GROUP,
                one_of(
                    "cause",
                    &["evicted", "expired", "displaced", "voided", "deleted"],
                ),
            ],
            "Entries of the group that were removed from the cache, with the causes of \
             `gcache_cache_removed_entries_total`",
        ),
        counter(
            "gcache_cache_compacted_bytes_total",
            &[],
            "Bytes of cache entries relocated by memory defragmentation after value sizes changed",
        ),
        metric(
            Kind::Ages,
            "gcache_cache_evicted_age_seconds",
            &[],
            "Age of cache entries at eviction",
        ),
        gauge(
            "gcache_cache_estimated_hit_ratio",
            &[GROUP, SIZE],
            "Estimated hit ratio of the group over the last few minutes if the node's memory budget were multiplied \
             by `size`. A hit is a lookup that waits for no load. Lookups of a statement's versions do not count",
        ),
        gauge(
            "gcache_cache_estimated_load_ratio",
            &[GROUP, SIZE],
            "Estimated keys loaded from the origin per lookup of the group if the node's memory budget were \
             multiplied by `size`",
        ),
        gauge(
            "gcache_topology_epoch",
            &[],
            "Epoch (version) of the topology that the process is using",
        ),
    ],
};
