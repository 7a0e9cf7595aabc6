//! The metrics of nodes: calls, moves, copies, leases, gRPC.

use super::{
    GROUP, GRPC_METHODS, Kind, LOAD_KIND, Label, Part, ZONE, batch, counter, gauge, latency,
    metric, one_of,
};

const DIRECTION: Label = one_of("direction", &["sent", "kept", "passed"]);

const METHOD: Label = one_of("method", GRPC_METHODS);

pub(super) const PART: Part = Part {
    title: "Node",
    about: "A call is a request for one key, from a frontend or a gRPC client.",
    metrics: &[
        counter(
            "gcache_node_calls_total",
            &[
                GROUP,
                one_of(
                    "outcome",
                    &[
                        "hit",
                        "negative-hit",
                        "error-hit",
                        "stale",
                        "stale-if-error",
                        "miss",
                        "collapsed",
                        "deleted",
                        "expired",
                        "not-owner",
                        "refused",
                    ],
                ),
            ],
            "Single-key calls handled by the node, each counted once. `miss` started a load and `collapsed` joined \
             one; `negative-hit` is a cached missing key and `error-hit` a cached load failure; `deleted` and \
             `expired` are invalidation requests; `refused` reached a limit or had an invalid key",
        ),
        counter(
            "gcache_node_refused_calls_total",
            &[
                GROUP,
                one_of(
                    "limit",
                    &[
                        "max_waiters",
                        "max_waiters_per_key",
                        "max_waiters_per_group",
                        "max_in_flight",
                        "max_in_flight_per_group",
                        "max_connections",
                        "max_unsent",
                    ],
                ),
            ],
            "Calls rejected by node load shedding, by the setting whose limit was reached. `max_unsent` means that \
             the frontend stopped reading responses. `max_connections` counts refused connections, with an empty `group`",
        ),
        latency(
            "gcache_node_batch_seconds",
            &[],
            "Time to process the calls of one pipeline message, excluding origin loads",
        ),
        super::metric(
            super::Kind::Seconds,
            "gcache_node_application_seconds_total",
            &[GROUP, one_of("kind", &["spent", "tokens"])],
            "Time that a statement group's clients report: `spent` on statements and loads, and on their own `tokens`. \
             It is not the database's CPU time. One node receives a group's reports",
        ),
        gauge(
            "gcache_node_unmatched_rise_ratio",
            &[GROUP],
            "By how much the share of a statement group's reads that match no statement has risen: that of about the \
             last five minutes, less that of all reads that this node knows of",
        ),
        gauge(
            "gcache_node_unsent_bytes",
            &[],
            "Bytes of responses that frontends have not yet read, limited by `node.max_unsent`",
        ),
        batch(
            "gcache_node_sent_batch_calls",
            &[],
            "Responses per message sent to a frontend",
        ),
        latency(
            "gcache_node_flight_seconds",
            &[LOAD_KIND],
            "Time from the start of a key's load to its result, including queueing, connection wait and statement \
             execution",
        ),
        batch(
            "gcache_node_flight_waiters",
            &[],
            "Requests waiting for a key when its load finished (singleflight fan-in)",
        ),
        latency(
            "gcache_node_waiter_seconds",
            &[],
            "Wait time of requests that joined a load already in progress",
        ),
        gauge(
            "gcache_node_owned_partitions",
            &[],
            "Partitions that the node owns, out of 4096",
        ),
        gauge(
            "gcache_node_standby_partitions",
            &[],
            "Partitions for which the node is the standby",
        ),
        gauge(
            "gcache_node_moving_partitions",
            &[one_of("direction", &["in", "out"])],
            "Partitions currently moving to (`in`) or from (`out`) the node",
        ),
        gauge(
            "gcache_node_weight_bytes",
            &[],
            "Rebalancing weight of the node, in bytes of memory. It determines the node's share of partitions",
        ),
        counter(
            "gcache_node_lease_renewals_total",
            &[one_of("outcome", &["granted", "refused", "unanswered"])],
            "Ownership lease renewal requests, by outcome",
        ),
        gauge(
            "gcache_node_lease_left_seconds",
            &[],
            "Time remaining on the node's ownership lease. At 0, the node may not act as an owner",
        ),
        gauge(
            "gcache_node_isolated_info",
            &[],
            "1 if the node is isolated (holds no ownership lease), otherwise 0",
        ),
        gauge(
            "gcache_node_obstacle_info",
            &[one_of(
                "reason",
                &[
                    "not_founded",
                    "silent_seeds",
                    "no_leader",
                    "no_route",
                    "too_old",
                    "other_name",
                    "other_cluster",
                    "name_taken",
                    "full",
                    "removed",
                    "stale_copy",
                    "directory",
                    "other_settings",
                    "refused",
                ],
            )],
            "1 for the reason that prevents the node from joining a cluster, otherwise 0. `not_founded`: no cluster \
             is bootstrapped; `silent_seeds`: no seed responds; `no_route`: members cannot reach the node's Raft \
             port; `too_old`: outdated executable; `other_name`, `other_cluster`, `other_settings`: mismatched \
             cluster name, cluster ID or shared setting; `full`: member or database connection limit reached; \
             `stale_copy`: the data directory is an outdated copy; `directory`: the data directory is unusable; \
             `refused`: any other rejection",
        ),
        counter(
            "gcache_node_collected_directories_total",
            &[],
            "Data directories of removed members that this node deleted as leader",
        ),
        gauge(
            "gcache_node_task_protection_info",
            &[],
            "1 while the node requests ECS task protection against deployments and scale-in, otherwise 0",
        ),
        counter(
            "gcache_node_task_protection_requests_total",
            &[one_of("outcome", &["done", "failed"])],
            "Requests to enable or disable ECS task protection",
        ),
        gauge(
            "gcache_node_ring_paused_info",
            &[],
            "1 if the node's topology shows that an operator has paused rebalancing, otherwise 0",
        ),
        gauge(
            "gcache_node_hot_calls_ratio",
            &[one_of("top", &["1", "10", "100"])],
            "Fraction of the node's lookups over the last few minutes that went to its `top` 1, 10 or 100 keys. \
             `gcache hotkeys` lists the keys",
        ),
        counter(
            "gcache_node_recalled_keys_total",
            &[one_of("outcome", &["returned", "over"])],
            "Near-cache leases revoked by an invalidation or a topology change: acknowledged by the frontend \
             (`returned`), or timed out because it did not respond (`over`)",
        ),
        gauge(
            "gcache_node_lease_streams",
            &[],
            "Frontend pipelines that have a near-cache lease stream to this node",
        ),
        gauge(
            "gcache_node_tracked_keys",
            &[],
            "Keys that the node tracks for the near caches of frontends, counted once per lease stream and limited by \
             `near_cache.tracking_memory`",
        ),
        counter(
            "gcache_node_near_cache_resets_total",
            &[],
            "Times that the node recalled all near-cache entries of one lease stream, because of a topology change or \
             too many unconfirmed recalls",
        ),
        counter(
            "gcache_node_moves_total",
            &[one_of("outcome", &["over", "broken"])],
            "Outgoing partition transfers that completed (`over`) or failed (`broken`). One transfer can carry many \
             partitions",
        ),
        counter(
            "gcache_node_transfer_entries_total",
            &[DIRECTION],
            "Entries transferred in partition moves: `sent`, received and stored (`kept`), or received and discarded \
             as invalidated, outdated or expired (`passed`)",
        ),
        counter(
            "gcache_node_transfer_sent_bytes_total",
            &[ZONE],
            "Bytes of keys and values sent in partition moves, by whether the receiver is in the node's zone",
        ),
        counter(
            "gcache_node_copied_entries_total",
            &[DIRECTION],
            "Entries replicated to standbys: `sent`, received and stored (`kept`), or received and discarded \
             (`passed`)",
        ),
        counter(
            "gcache_node_copied_bytes_total",
            &[ZONE],
            "Bytes of keys and values replicated to standbys, by whether the standby is in the node's zone",
        ),
        counter(
            "gcache_node_unheard_copies_events_total",
            &[],
            "Times that a standby failed to acknowledge replication, which invalidates its copies",
        ),
        counter(
            "gcache_node_peeked_keys_total",
            &[one_of("outcome", &["found", "missing", "late"])],
            "Misses looked up on the previous owner during a partition move: `found`, `missing`, or no response in \
             time (`late`)",
        ),
        counter(
            "gcache_grpc_requests_total",
            &[METHOD, one_of("result", &["ok", "error"])],
            "Requests to the gRPC port, by method and result. A stream counts as one request",
        ),
        metric(
            Kind::Coarse,
            "gcache_grpc_request_seconds",
            &[METHOD],
            "Time from receiving a gRPC request to the start of its response",
        ),
        gauge(
            "gcache_grpc_open_streams",
            &[METHOD],
            "Unfinished response streams on the gRPC port",
        ),
        gauge(
            "gcache_grpc_connections",
            &[],
            "Open connections on the gRPC port. `node.max_connections` limits those that carry lookups",
        ),
    ],
};
