//! The metrics of `gcache proxy`.

use super::{Part, counter, gauge, latency, one_of};

pub(super) const PART: Part = Part {
    title: "Proxy",
    about: "Each proxy exports these on its own admin port, which `/targets` does not list. Those of the pool need `--pool`, \
        and the last three a group. Without a group, every statement is `direct`.",
    metrics: &[
        gauge("gcache_proxy_connections", &[], "Open client sessions"),
        counter(
            "gcache_proxy_statements_total",
            &[one_of(
                "outcome",
                &[
                    "hit",
                    "verified-hit",
                    "miss",
                    "invalidated",
                    "unmatched",
                    "declined",
                    "arguments",
                    "function",
                    "transaction",
                    "session",
                    "direct",
                    "unavailable",
                    "write",
                    "token",
                ],
            )],
            "Statements by their outcome, as in `gcache group report`. `direct`: faster than a hit; `write`: not a \
             read of a table; `token`: the proxy's own round trips to the database",
        ),
        counter(
            "gcache_proxy_prepared_reads_total",
            &[],
            "Reads that the proxy has sent as prepared statements",
        ),
        counter(
            "gcache_proxy_store_hits_total",
            &[],
            "Reads that the proxy has answered from its own store. They also count as the outcome `hit`",
        ),
        gauge(
            "gcache_proxy_store_bytes",
            &[],
            "Memory of the replies in the proxy's store, up to `--store-size`",
        ),
        gauge(
            "gcache_proxy_pool_connections",
            &[one_of("state", &["active", "idle"])],
            "Server connections of the pool. `active` includes those that are opening, resetting or closing",
        ),
        gauge(
            "gcache_proxy_pool_waiting_clients",
            &[],
            "Clients that wait for a server connection",
        ),
        counter(
            "gcache_proxy_pool_clients_total",
            &[one_of("outcome", &["new", "reused", "timeout"])],
            "Clients by the server connection that they have got. `timeout`: none within `--pool-timeout`",
        ),
        latency(
            "gcache_proxy_lookup_seconds",
            &[],
            "Time that a read waits for gcache, including a load",
        ),
        gauge(
            "gcache_proxy_cache_available_info",
            &[],
            "1 if gcache responds and serves the group, and 0 while all reads go to the database",
        ),
        counter(
            "gcache_proxy_compared_reads_total",
            &[one_of(
                "result",
                &["equal", "reordered", "raced", "mismatch"],
            )],
            "Results that `--verify` has compared with the database's. `raced`: a concurrent commit explains the \
             difference",
        ),
    ],
};
