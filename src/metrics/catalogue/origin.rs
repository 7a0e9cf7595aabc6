//! The metrics of loads from the origin, and of discovery.

use super::{
    GROUP, Kind, LOAD_KIND, Label, Part, any, batch, counter, gauge, latency, metric, these,
};

/// A server of the origin.
const SERVER: Label = any("server", "host and port");

pub(super) const PART: Part = Part {
    title: "Origin and discovery",
    about: "A load asks for the keys of one group that wait together, by one statement where all is well.",
    metrics: &[
        counter(
            "gcache_origin_loaded_keys_total",
            &[
                GROUP,
                these(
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
            "keys asked of the origin",
        ),
        counter(
            "gcache_origin_oversize_keys_total",
            &[GROUP],
            "loaded values that exceed the group's `max_value_bytes` and are served uncached",
        ),
        latency(
            "gcache_origin_load_seconds",
            &[LOAD_KIND, these("outcome", &["ok", "failed"])],
            "one load",
        ),
        metric(
            Kind::Coarse,
            "gcache_origin_group_load_seconds",
            &[GROUP],
            "one load of the group, in coarse buckets",
        ),
        batch("gcache_origin_load_batch_keys", &[], "keys in one load"),
        latency(
            "gcache_origin_queue_seconds",
            &[LOAD_KIND],
            "how long a key waited for a place among the loads of its group",
        ),
        gauge(
            "gcache_origin_queued_keys",
            &[],
            "misses that wait for such a place, which `node.miss_queue` bounds",
        ),
        counter(
            "gcache_origin_refused_keys_total",
            &[
                GROUP,
                these(
                    "limit",
                    &[
                        "miss_queue",
                        "refresh_queue",
                        "miss_queue_timeout",
                        "deadline",
                    ],
                ),
            ],
            "misses and refreshes that were not asked: the queue was full, they queued too long, or nobody waited any more",
        ),
        counter(
            "gcache_origin_failed_calls_total",
            &[
                GROUP,
                these(
                    "reason",
                    &["timeout", "connection", "statement", "row", "other"],
                ),
            ],
            "loads in which something failed, by what did",
        ),
        counter(
            "gcache_origin_received_bytes_total",
            &[],
            "bytes of the values that were loaded",
        ),
        gauge(
            "gcache_origin_unusable_groups",
            &[],
            "groups that the origin cannot load, as of the last check",
        ),
        counter(
            "gcache_origin_statements_total",
            &[],
            "statements sent to PostgreSQL to load keys",
        ),
        latency(
            "gcache_origin_statement_seconds",
            &[],
            "one of these statements, execution and rows",
        ),
        latency(
            "gcache_origin_connection_wait_seconds",
            &[],
            "how long a statement waited for its connection, logging in included",
        ),
        gauge(
            "gcache_origin_open_connections",
            &[SERVER],
            "connections to PostgreSQL, those included that are idle, being opened or being closed",
        ),
        gauge(
            "gcache_origin_busy_connections",
            &[SERVER],
            "connections on which a load runs or that are being opened for one",
        ),
        gauge(
            "gcache_origin_max_connections",
            &[SERVER],
            "the bound of these: the node's share, `origin.max_connections`, or what the server allows",
        ),
        counter(
            "gcache_origin_opened_connections_total",
            &[SERVER, these("outcome", &["ok", "failed"])],
            "log-ins at PostgreSQL",
        ),
        counter(
            "gcache_origin_slow_statements_total",
            &[GROUP],
            "statements that took longer than `origin.slow_statement`",
        ),
        counter(
            "gcache_origin_asked_keys_total",
            &[these(
                "server",
                &["primary", "replica", "fenced", "fallback"],
            )],
            "keys by the server that was asked: the primary also for what a replica may not answer yet (`fenced`), or could not (`fallback`)",
        ),
        gauge(
            "gcache_origin_readable_replicas",
            &[SERVER],
            "1 if the replica is read, 0 if not: the log says why",
        ),
        gauge(
            "gcache_origin_replica_lag_seconds",
            &[SERVER],
            "for how long the replica has missed something of the primary's log",
        ),
        gauge(
            "gcache_origin_fenced_keys",
            &[],
            "keys that were deleted and are read only where that was replayed",
        ),
        gauge(
            "gcache_origin_fence_wait_seconds",
            &[],
            "for how long the primary has not said how far its log goes, which fences wait for",
        ),
        gauge(
            "gcache_discovery_known_peers",
            &[],
            "addresses at which nodes may be found, this process's own included",
        ),
        counter(
            "gcache_discovery_requests_total",
            &[these("outcome", &["answered", "failed"])],
            "questions for the names among the seeds, of DNS and of Cloud Map",
        ),
        counter(
            "gcache_discovery_cloud_map_calls_total",
            &[
                these("operation", &["revision", "instances"]),
                these(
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
            "calls of AWS Cloud Map's API",
        ),
    ],
};
