//! The metrics of frontends, and of their pipelines to nodes.

use super::{
    GROUP, Kind, Label, PROTOCOL, Part, ZONE, any, batch, counter, gauge, latency, metric, one_of,
};

const PEER: Label = any("peer", "node name");

pub(super) const PART: Part = Part {
    title: "Frontend",
    about: "Series of the Redis protocol have the label `protocol=\"resp\"` and exist only if `resp.port` is set. HTTP series \
            have no such label, so select them with `protocol=\"\"`. A pipeline is the long-lived gRPC stream on which a frontend sends calls to a node. `peer` is the name of that node.",
    metrics: &[
        gauge(
            "gcache_frontend_connections",
            &[PROTOCOL],
            "Open client connections",
        ),
        counter(
            "gcache_frontend_requests_total",
            &[
                one_of("class", &["1xx", "2xx", "3xx", "4xx", "5xx"]),
                PROTOCOL,
            ],
            "Client requests, by response status class. A RESP command has the class of the equivalent HTTP response",
        ),
        latency(
            "gcache_frontend_request_seconds",
            &[
                one_of(
                    "op",
                    &[
                        "get",
                        "get_many",
                        "delete",
                        "expire",
                        "delete_many",
                        "other",
                    ],
                ),
                one_of(
                    "outcome",
                    &["hit", "stale", "miss", "ok", "failed", "refused"],
                ),
                PROTOCOL,
            ],
            "Request latency, from request headers or command to response. Outcomes `hit`, `stale` and `miss` apply to \
             `get` and include missing keys; `ok` is any other success, `failed` is 5xx, and `refused` is an invalid \
             request (4xx) or an only-if-cached miss. A multi-key request has the outcome of its worst key. \
             Operation `other` covers health checks, similar endpoints and RESP commands without keys",
        ),
        metric(
            Kind::Coarse,
            "gcache_frontend_group_request_seconds",
            &[GROUP, PROTOCOL],
            "Latency of single-key reads per group, in coarse buckets",
        ),
        counter(
            "gcache_frontend_degraded_answers_total",
            &[
                one_of(
                    "detail",
                    &[
                        "isolated",
                        "last-resort",
                        "standby",
                        "peek",
                        "stale-if-error",
                        "replica",
                        "behind",
                    ],
                ),
                PROTOCOL,
            ],
            "Keys read with a degraded result, by `Cache-Status` detail: served by a node without a lease \
             (`isolated`), by the standby, by another node because owner and standby were unreachable \
             or uncached because a `no-cache` read could not invalidate (`last-resort`), \
             from the previous owner during a partition move (`peek`), stale because the load \
             failed or was shed (`stale-if-error`), by a read replica because the primary was unreachable \
             (`replica`), or while a followed group exceeded `max_staleness` (`behind`)",
        ),
        counter(
            "gcache_frontend_statement_reads_total",
            &[
                GROUP,
                one_of(
                    "result",
                    &["hit", "load", "uncached", "unmatched", "failed"],
                ),
            ],
            "Reads of statement groups. An `uncached` result could not be cached, and `unmatched` SQL is neither \
             listed nor learned. Node metrics count the lookups of versions too",
        ),
        counter(
            "gcache_frontend_statement_uncached_reads_total",
            &[
                GROUP,
                one_of(
                    "reason",
                    &[
                        "starting",
                        "arguments",
                        "bypass",
                        "unverified",
                        "declined",
                        "too-large",
                        "overloaded",
                        "timeout",
                    ],
                ),
            ],
            "The `uncached` reads of statement groups. `starting`: the statement is new or being reset; `arguments`: \
             one is invalid or a relative date; `bypass`: requested by the client; `unverified`: no result could be \
             proved current, as while the change stream lags; `declined`: a load would cost more than it saves",
        ),
        counter(
            "gcache_frontend_statement_near_hits_total",
            &[GROUP],
            "Hits of statement groups in the frontend's near cache. Both `gcache_frontend_statement_reads_total` and \
             `gcache_frontend_hot_answers_total` include them",
        ),
        counter(
            "gcache_frontend_hot_answers_total",
            &[],
            "Lookups served from the frontend's near cache. Node metrics do not count them",
        ),
        counter(
            "gcache_frontend_hot_fills_total",
            &[],
            "Entries stored in the frontend's near cache. A rate close to that of its hits means that entries are \
             evicted or invalidated before they are reused",
        ),
        gauge(
            "gcache_frontend_hot_bytes",
            &[],
            "Memory used by the frontend's near cache, limited by `hot.memory`",
        ),
        gauge(
            "gcache_frontend_waiting_keys",
            &[],
            "Lookups in progress on the frontend, limited by `frontend.max_waiting`",
        ),
        gauge(
            "gcache_frontend_unread_bytes",
            &[],
            "Bytes reserved for multi-key responses in progress, and for large HTTP responses and all RESP replies that \
             clients have not yet read, limited by `frontend.max_unread`",
        ),
        counter(
            "gcache_frontend_token_requests_total",
            &[any("token", "token name")],
            "Requests authorized by a bearer token, by token name",
        ),
        gauge(
            "gcache_frontend_token_connections",
            &[any("token", "token name")],
            "Open client connections by token name: the token of a Redis connection's login, or the first one that \
             an HTTP connection has sent",
        ),
        counter(
            "gcache_frontend_token_refused_connections_total",
            &[any("token", "token name")],
            "Connections closed because their token had reached its `max_connections`",
        ),
        counter(
            "gcache_frontend_token_misses_total",
            &[any("token", "token name")],
            "Keys that a read had to load from the origin, by token name. HTTP reads count only if they need a token",
        ),
        counter(
            "gcache_frontend_refused_token_requests_total",
            &[one_of(
                "reason",
                &["missing", "scheme", "unknown", "scope", "group", "user"],
            )],
            "Requests rejected by token authentication: no token (`missing`), a scheme other than Bearer (`scheme`), \
             an `unknown` token, or a token without the required `scope` or `group`. `user` is a client without a \
             token that is not the local user of the frontend or root",
        ),
        counter(
            "gcache_frontend_sent_bytes_total",
            &[PROTOCOL],
            "Bytes of HTTP response bodies and RESP replies",
        ),
        counter(
            "gcache_frontend_failovers_total",
            &[one_of("to", &["standby", "last-resort"])],
            "Calls failed over because the owner was unreachable or had an outdated topology: to the `standby`, or to \
             another reachable node (`last-resort`)",
        ),
        counter(
            "gcache_frontend_held_calls_total",
            &[],
            "Key reads and invalidations that failed while most nodes were silent, and were held and retried until their \
             deadline at most",
        ),
        counter(
            "gcache_frontend_retries_total",
            &[one_of("outcome", &["made", "refused"])],
            "Call retries, excluding failover to the standby: sent (`made`) or denied by the retry budget (`refused`)",
        ),
        counter(
            "gcache_frontend_refused_calls_total",
            &[
                GROUP,
                one_of(
                    "limit",
                    &[
                        "max_waiting",
                        "max_waiting_per_group",
                        "max_in_flight",
                        "max_in_flight_per_group",
                        "max_unread",
                    ],
                ),
            ],
            "Lookups rejected by frontend or pipeline load shedding, by the setting whose limit was reached",
        ),
        counter(
            "gcache_frontend_refreshes_total",
            &[],
            "Calls repeated because the contacted node did not own the key",
        ),
        gauge(
            "gcache_pipeline_reachable_peers",
            &[PEER],
            "1 if the peer node responds to pings, otherwise 0",
        ),
        counter(
            "gcache_pipeline_connects_total",
            &[PEER],
            "Pipeline streams opened to the peer node",
        ),
        gauge(
            "gcache_pipeline_in_flight_calls",
            &[PEER],
            "Calls awaiting a response from the peer node",
        ),
        batch(
            "gcache_pipeline_sent_batch_calls",
            &[PEER],
            "Calls per message sent to the peer node",
        ),
        latency(
            "gcache_pipeline_call_seconds",
            &[PEER],
            "Round-trip latency of calls to the peer node, including origin loads. One call in 16 is sampled",
        ),
        latency(
            "gcache_pipeline_ping_seconds",
            &[PEER],
            "Time from sending a ping to the next message received from the peer node",
        ),
        counter(
            "gcache_pipeline_failed_calls_total",
            &[PEER, one_of("reason", &["closed", "silent"])],
            "Calls that got no response because the stream ended (`closed`) or pings timed out (`silent`)",
        ),
        counter(
            "gcache_pipeline_sent_bytes_total",
            &[ZONE],
            "Approximate bytes of calls sent to nodes, by whether the node is in the frontend's zone",
        ),
        counter(
            "gcache_pipeline_received_bytes_total",
            &[ZONE],
            "Approximate bytes of responses received from nodes, by whether the node is in the frontend's zone. \
             Cross-zone traffic is billed",
        ),
    ],
};
