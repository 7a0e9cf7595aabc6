//! The metrics of loads from the origin, and of discovery.

use super::{
    GROUP, Kind, LOAD_KIND, Label, Part, any, batch, counter, gauge, latency, metric, one_of,
};

/// A server of the origin.
const SERVER: Label = any("server", "host and port");

pub(super) const PART: Part = Part {
    title: "Origin and discovery",
    about: "A load fetches a batch of keys of one group, normally with one SQL statement.",
    metrics: &[
        counter(
            "gcache_origin_loaded_keys_total",
            &[
                GROUP,
                one_of(
                    "outcome",
                    &[
                        "found",
                        "absent",
                        "unavailable",
                        "timeout",
                        "bad-statement",
                        "bad-value",
                        "too-large",
                        "bad-key",
                        "overloaded",
                        "internal",
                    ],
                ),
            ],
            "Keys requested from the origin, by outcome. `absent`: no such row; `bad-statement`: the origin rejected \
             the group's statement; `bad-value`: unusable result; `bad-key`: invalid key for the group; `overloaded`: \
             shed by the node; `internal`: abandoned because of a shutdown or bug",
        ),
        counter(
            "gcache_origin_oversize_keys_total",
            &[GROUP],
            "Loaded values that exceed the group's `max_value_bytes` and are served uncached",
        ),
        latency(
            "gcache_origin_load_seconds",
            &[LOAD_KIND, one_of("outcome", &["ok", "failed"])],
            "Duration of batched origin loads",
        ),
        metric(
            Kind::Coarse,
            "gcache_origin_group_load_seconds",
            &[GROUP],
            "Duration of batched origin loads per group, in coarse buckets",
        ),
        batch(
            "gcache_origin_load_batch_keys",
            &[],
            "Keys per batched origin load",
        ),
        latency(
            "gcache_origin_queue_seconds",
            &[LOAD_KIND],
            "Time that keys spent queued for one of their group's load slots",
        ),
        gauge(
            "gcache_origin_queued_keys",
            &[],
            "Misses queued for a load slot, limited by `node.miss_queue`",
        ),
        counter(
            "gcache_origin_refused_keys_total",
            &[
                GROUP,
                one_of(
                    "limit",
                    &[
                        "miss_queue",
                        "refresh_queue",
                        "miss_queue_timeout",
                        "deadline",
                    ],
                ),
            ],
            "Misses and refreshes dropped before reaching the origin, because the queue was full (`miss_queue`, \
             `refresh_queue`), they queued too long (`miss_queue_timeout`), or no request was still waiting \
             (`deadline`)",
        ),
        counter(
            "gcache_origin_failed_calls_total",
            &[
                GROUP,
                one_of(
                    "reason",
                    &["timeout", "connection", "statement", "row", "other"],
                ),
            ],
            "Batched origin loads with at least one failure, by cause",
        ),
        counter(
            "gcache_origin_received_bytes_total",
            &[],
            "Bytes of values loaded from the origin",
        ),
        gauge(
            "gcache_origin_unusable_groups",
            &[],
            "Groups that could not be loaded from the origin at the last check",
        ),
        counter(
            "gcache_origin_statements_total",
            &[],
            "Statements sent to PostgreSQL to load keys",
        ),
        counter(
            "gcache_origin_probes_total",
            &[],
            "Periodic statements that load no key: probes of the WAL position, the replication slot, replicas and \
             schemas",
        ),
        latency(
            "gcache_origin_statement_seconds",
            &[],
            "Duration of PostgreSQL load statements, including execution and reading the rows",
        ),
        latency(
            "gcache_origin_connection_wait_seconds",
            &[],
            "Time that statements waited for a database connection, including login",
        ),
        gauge(
            "gcache_origin_open_connections",
            &[SERVER],
            "Connections to the PostgreSQL server, including idle, opening and closing ones",
        ),
        gauge(
            "gcache_origin_busy_connections",
            &[SERVER],
            "Connections to the PostgreSQL server that are running a load or being opened for one",
        ),
        gauge(
            "gcache_origin_max_connections",
            &[SERVER],
            "Effective connection limit for the PostgreSQL server: the lowest of the node's share of \
             `origin.connections`, `origin.max_connections` and what the server allows",
        ),
        counter(
            "gcache_origin_opened_connections_total",
            &[SERVER, one_of("outcome", &["ok", "failed"])],
            "Connection attempts to the PostgreSQL server, by outcome",
        ),
        counter(
            "gcache_origin_slow_statements_total",
            &[GROUP],
            "Load statements that took longer than `origin.slow_statement`",
        ),
        counter(
            "gcache_origin_asked_keys_total",
            &[one_of(
                "server",
                &["primary", "replica", "fenced", "fallback", "unfenced"],
            )],
            "Keys read from the `primary` or a read `replica`. `fenced` and `fallback` also went to the primary, \
             because no replica had replayed the WAL past the key's invalidation, or because a replica could not \
             serve the read. `unfenced` keys were read from a replica because the primary was unreachable \
             (`on_primary_down`)",
        ),
        gauge(
            "gcache_origin_readable_replicas",
            &[SERVER],
            "1 if the read replica is used for loads, otherwise 0. The node logs the reason",
        ),
        gauge(
            "gcache_origin_replica_lag_seconds",
            &[SERVER],
            "Replication lag: how long the read replica has been behind the primary's flushed WAL",
        ),
        gauge(
            "gcache_origin_identifier_change_time_seconds",
            &[],
            "Unix time at which the database's system identifier last changed, as after a major upgrade; 0 if it \
             never has",
        ),
        gauge(
            "gcache_origin_fenced_keys",
            &[],
            "Invalidated keys that may be read only from servers that have replayed the WAL past the invalidation",
        ),
        gauge(
            "gcache_origin_fence_wait_seconds",
            &[],
            "Time that invalidation fences have been waiting for the primary to report its WAL position (LSN)",
        ),
        gauge(
            "gcache_discovery_known_peers",
            &[],
            "Node addresses known to discovery, including this process's own",
        ),
        gauge(
            "gcache_discovery_known_clusters",
            &[],
            "Distinct cluster IDs among this process and its seeds. More than 1 means a split cluster",
        ),
        counter(
            "gcache_discovery_requests_total",
            &[one_of("outcome", &["answered", "failed"])],
            "Seed name resolutions through DNS and AWS Cloud Map, by outcome",
        ),
        counter(
            "gcache_discovery_cloud_map_calls_total",
            &[
                one_of("operation", &["revision", "instances"]),
                one_of(
                    "outcome",
                    &[
                        "answered",
                        "throttled",
                        "denied",
                        "missing",
                        "unreachable",
                        "failed",
                    ],
                ),
            ],
            "AWS Cloud Map API calls to `DiscoverInstancesRevision` (`revision`) and `DiscoverInstances` \
             (`instances`), by outcome",
        ),
    ],
};
