//! The metrics of a node's cache, and of the topology that a process goes by.

use super::{GROUP, Kind, Label, Part, counter, gauge, metric, these};

/// The label of what another amount of memory would do.
const SIZE: Label = these("size", &["0.5", "1.5", "2", "4"]);

pub(super) const PART: Part = Part {
    title: "Cache and topology",
    about: "",
    metrics: &[
        gauge(
            "gcache_cache_memory_bytes",
            &[],
            "charged to entries, overhead included",
        ),
        gauge(
            "gcache_cache_budget_bytes",
            &[],
            "the bound of `gcache_cache_memory_bytes`",
        ),
        gauge(
            "gcache_cache_entries",
            &[],
            "entries, void ones that were not reclaimed yet included",
        ),
        gauge(
            "gcache_cache_group_memory_bytes",
            &[GROUP],
            "a group's share of the memory",
        ),
        gauge("gcache_cache_group_entries", &[GROUP], "a group's entries"),
        gauge(
            "gcache_cache_group_copied_bytes",
            &[GROUP],
            "memory of entries that came as copies of what other nodes own, for groups with `copies = 2`",
        ),
        gauge(
            "gcache_cache_group_copied_entries",
            &[GROUP],
            "entries that came as copies",
        ),
        gauge(
            "gcache_cache_group_waiters",
            &[GROUP],
            "callers that wait for a group's loads, which `node.max_waiters_per_group` bounds",
        ),
        gauge(
            "gcache_cache_flights",
            &[],
            "loads that callers wait for or that refresh an entry",
        ),
        gauge("gcache_cache_waiters", &[], "callers that wait for loads"),
        counter(
            "gcache_cache_stored_entries_total",
            &[],
            "entries stored, over an older one or not",
        ),
        counter(
            "gcache_cache_unstored_fills_total",
            &[],
            "loaded, served and not kept: above `max_value_bytes`, no room could be made, or larger than a shard's part \
             of the memory and worth less than what would go",
        ),
        counter(
            "gcache_cache_removed_entries_total",
            &[these(
                "cause",
                &["evicted", "expired", "displaced", "voided", "deleted"],
            )],
            "entries that went: to make room, past every window, for a newer answer, with a reset or a lost partition, \
             or by a delete",
        ),
        counter(
            "gcache_cache_evicted_entries_total",
            &[],
            "deprecated: evicted entries; use `gcache_cache_removed_entries_total` with cause `evicted`",
        ),
        counter(
            "gcache_cache_expired_entries_total",
            &[],
            "deprecated: expired entries; use `gcache_cache_removed_entries_total` with cause `expired`",
        ),
        counter(
            "gcache_cache_compacted_bytes_total",
            &[],
            "bytes of entries that were moved closer together, after the sizes of values had changed",
        ),
        metric(
            Kind::Ages,
            "gcache_cache_evicted_age_seconds",
            &[],
            "how long entries had been kept that went to make room",
        ),
        gauge(
            "gcache_cache_estimated_hit_ratio",
            &[GROUP, SIZE],
            "the share of a group's look-ups that would wait for no load if the node had so many times its memory, over the \
             last minutes",
        ),
        gauge(
            "gcache_cache_estimated_load_ratio",
            &[GROUP, SIZE],
            "keys that the origin would be asked for then, for each look-up",
        ),
        gauge(
            "gcache_topology_epoch",
            &[],
            "the number of the topology by which the process goes",
        ),
    ],
};
