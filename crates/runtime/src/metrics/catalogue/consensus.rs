//! The metrics of Raft.

use super::{Label, Part, any, counter, gauge, latency, one_of};

const LANE: Label = one_of("lane", &["heartbeat", "append", "snapshot"]);

pub(super) const PART: Part = Part {
    title: "Raft",
    about: "A lane is a separate stream to a peer for one message type, so that other messages cannot delay heartbeats.",
    metrics: &[
        gauge("gcache_raft_current_term", &[], "Current Raft term"),
        gauge(
            "gcache_raft_leader_info",
            &[],
            "1 if this node is the Raft leader, otherwise 0",
        ),
        counter(
            "gcache_raft_elections_total",
            &[],
            "Times that this node became Raft leader, by election or leadership transfer",
        ),
        gauge("gcache_raft_voters", &[], "Raft voters known to this node"),
        gauge(
            "gcache_raft_learners",
            &[],
            "Raft learners (non-voting members) known to this node",
        ),
        gauge(
            "gcache_raft_active_voters",
            &[],
            "Raft voters that contacted the leader within the last second, including the leader. 0 on other nodes",
        ),
        gauge(
            "gcache_raft_largest_zone_voters",
            &[],
            "Raft voters in the zone that has the most. If they are half of all voters or more, losing that zone loses quorum",
        ),
        gauge(
            "gcache_raft_member_zones",
            &[],
            "Zones with at least one member that is up",
        ),
        gauge(
            "gcache_raft_peer_lag_entries",
            &[any("peer", "member name")],
            "Committed Raft log entries that the peer is missing, as seen by the leader. 0 on other nodes",
        ),
        gauge(
            "gcache_raft_commit_index",
            &[],
            "Index of the last Raft log entry known to be committed",
        ),
        gauge(
            "gcache_raft_applied_index",
            &[],
            "Index of the last applied Raft log entry",
        ),
        gauge("gcache_raft_log_entries", &[], "Entries in the Raft log"),
        gauge(
            "gcache_raft_disk_bytes",
            &[one_of("kind", &["log", "tables", "other"])],
            "Disk space used by the node's data directory: RocksDB write-ahead logs (`log`), RocksDB `tables` and \
             `other` files",
        ),
        latency(
            "gcache_raft_turn_seconds",
            &[],
            "Duration of one iteration of the Raft event loop, including disk writes",
        ),
        latency(
            "gcache_raft_sync_seconds",
            &[],
            "Duration of synced (fsync) writes to the Raft log, the lower bound of commit latency",
        ),
        latency(
            "gcache_raft_commit_seconds",
            &[],
            "Raft commit latency, from a proposal until the leader applies it",
        ),
        counter(
            "gcache_raft_write_batches_total",
            &[],
            "Batches written to the Raft log",
        ),
        counter(
            "gcache_raft_synced_batches_total",
            &[],
            "Batches written to the Raft log and synced to disk (fsync)",
        ),
        counter(
            "gcache_raft_requests_total",
            &[one_of("outcome", &["done", "refused", "unknown"])],
            "Raft requests on this node that succeeded (`done`), were rejected (`refused`), or may or may not have \
             been committed (`unknown`)",
        ),
        counter(
            "gcache_raft_refused_messages_total",
            &[any("reason", "rejection reason, from a fixed set")],
            "Raft messages from peers that this node rejected, by reason",
        ),
        counter(
            "gcache_raft_diverged_peers_total",
            &[],
            "Times that a peer had a different state at the same Raft log index. Any value above 0 indicates a bug",
        ),
        gauge(
            "gcache_raft_connected_peers",
            &[LANE],
            "Peers with an open Raft stream, by lane (message type)",
        ),
        counter(
            "gcache_raft_connects_total",
            &[LANE],
            "Raft streams opened to peers, by lane (message type)",
        ),
        counter(
            "gcache_raft_sent_messages_total",
            &[LANE],
            "Raft messages sent to peers. Snapshots are counted when the peer acknowledges them",
        ),
        counter(
            "gcache_raft_sent_bytes_total",
            &[LANE],
            "Bytes of Raft messages sent to peers",
        ),
        counter(
            "gcache_raft_received_messages_total",
            &[LANE],
            "Raft messages received from peers",
        ),
        counter(
            "gcache_raft_received_bytes_total",
            &[LANE],
            "Bytes of Raft messages received from peers",
        ),
        counter(
            "gcache_raft_dropped_messages_total",
            &[
                LANE,
                one_of(
                    "reason",
                    &[
                        "queue-full",
                        "unreachable",
                        "no-address",
                        "too-large",
                        "inbox-full",
                        "malformed",
                        "interrupted",
                    ],
                ),
            ],
            "Raft messages known to be lost, which Raft retransmits. `queue-full` refers to the send queue, \
             `inbox-full` to the receiver's queue, and `interrupted` to an incomplete snapshot",
        ),
        counter(
            "gcache_raft_refusals_total",
            &[
                one_of("side", &["told", "heard"]),
                any("reason", "rejection reason, from a fixed set"),
            ],
            "Rejections of Raft messages that this node sent to peers (`told`) or received from them (`heard`)",
        ),
    ],
};
