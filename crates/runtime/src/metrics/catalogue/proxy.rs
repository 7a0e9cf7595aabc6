//! The metrics of `gcache proxy`.

use super::{Part, counter, gauge, latency, one_of};

pub(super) const PART: Part = Part {
    title: "Proxy",
    about: "Each proxy exports these on its own admin port, which `/targets` does not list. Without a group, it exports \
        only the first two, and every statement is `direct`.",
    metrics: &[
        gauge("gcache_proxy_connections", &[], "Open client connections"),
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
