//! The metrics of invalidation from the WAL.

use super::{GROUP, Part, any, counter, gauge, latency, one_of};

pub(super) const PART: Part = Part {
    title: "Followed groups",
    about: "Nodes export these metrics once a group has `follow`. The reader is the node that decodes the WAL.",
    metrics: &[
        gauge(
            "gcache_changes_reader_info",
            &[one_of("assignment", &["reader", "spare"])],
            "1 while the node is the reader or its spare, otherwise 0",
        ),
        gauge(
            "gcache_changes_stream_up",
            &[],
            "1 while the node is the reader and streams from its replication slot, otherwise 0",
        ),
        gauge(
            "gcache_changes_lag_seconds",
            &[GROUP],
            "Staleness of a followed group's most delayed partition, as far as the node knows. It is normally below 1.5 s, and \
             grows while the reader is absent or behind",
        ),
        gauge(
            "gcache_changes_max_staleness_seconds",
            &[GROUP],
            "The `max_staleness` of a followed group. The group is behind while its lag exceeds this",
        ),
        gauge(
            "gcache_changes_retained_bytes",
            &[],
            "WAL that PostgreSQL retains for the reader's replication slot",
        ),
        gauge(
            "gcache_changes_max_retained_bytes",
            &[],
            "The reader's limit on retained WAL: `changes.max_retained`, or the server's `max_wal_size`. 0 on other nodes",
        ),
        gauge(
            "gcache_changes_pending_bytes",
            &[],
            "Memory that the reader holds for changes that are not yet invalidated, limited by `changes.max_pending`",
        ),
        gauge(
            "gcache_changes_spare_ready",
            &[],
            "1 while the node is the reader and its spare has a copy of the replication slot, otherwise 0",
        ),
        gauge(
            "gcache_changes_unwritable_tables",
            &[],
            "Tables of gcache's publication on which PostgreSQL rejects UPDATE and DELETE. Only the reader counts them",
        ),
        counter(
            "gcache_changes_keys_total",
            &[GROUP],
            "Keys that the node invalidated because their rows changed, whether or not they were cached",
        ),
        counter(
            "gcache_changes_ignored_updates_total",
            &[],
            "Row updates that the reader ignored for at least one statement, because they changed none of its columns",
        ),
        counter(
            "gcache_changes_revalidations_total",
            &[GROUP, one_of("result", &["hit", "load"])],
            "Attempts to revalidate a statement's invalidated result. `hit`: the result was kept; `load`: it had to be \
             loaded again",
        ),
        counter(
            "gcache_changes_refreshed_keys_total",
            &[GROUP],
            "Hot keys that the node began to reload after a change, in groups with `on_change` set to `refresh`",
        ),
        counter(
            "gcache_changes_resets_total",
            &[GROUP, any("reason", "cause, as in `gcache changes status`")],
            "Resets of a followed group by the reader",
        ),
        latency(
            "gcache_changes_invalidation_seconds",
            &[],
            "Time from decoding a commit until the owners have acknowledged all of its keys; under steady writes, \
             decoding can begin up to 40 ms after the commit",
        ),
        counter(
            "gcache_changes_checks_total",
            &[
                GROUP,
                one_of("result", &["match", "changed", "mismatch", "error"]),
            ],
            "Cached entries compared with the primary. `changed`: the row differed, and the entry was invalidated \
             in time; `mismatch`: the entry was wrong, and has been deleted",
        ),
        counter(
            "gcache_changes_reads_total",
            &[
                GROUP,
                one_of("outcome", &["behind", "covered", "waited", "primary"]),
            ],
            "Reads of a followed group that were not plain reads of a current key. `behind`: served with that mark; \
             `covered`: the node had already passed the token; `waited`: served after waiting for the reader; \
             `primary`: loaded from the primary instead",
        ),
    ],
};
