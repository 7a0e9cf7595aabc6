//! Size limits, queue capacities and timeouts of the Raft transport.

use std::time::Duration;

use super::queue::QueueLimits;
use crate::envelope::Lane;

/// Maximum size of a heartbeat or vote message.
pub(super) const MAX_HEARTBEAT_BYTES: usize = 64 << 10;
/// Maximum size of an append: a full batch of entries, or a single large one.
pub(super) const MAX_APPEND_BYTES: usize = 4 << 20;
/// Maximum size of a snapshot. The state is typically tens of KiB.
pub(super) const MAX_SNAPSHOT_BYTES: usize = 16 << 20;
/// Size of one snapshot chunk.
pub(super) const SNAPSHOT_CHUNK_BYTES: usize = 64 << 10;
/// The largest message on the wire: an append in its envelope.
pub(super) const MAX_WIRE_BYTES: usize = MAX_APPEND_BYTES + 1024;
/// Maximum size of a response.
pub(super) const MAX_NACK_BYTES: usize = 1024;

/// Per-peer capacity of the heartbeat queue: a few seconds of messages.
pub(super) const HEARTBEAT_QUEUE: QueueLimits = QueueLimits {
    messages: 64,
    bytes: 256 << 10,
};
/// Per-peer capacity of the append queue, which matches Raft's in-flight limit.
pub(super) const APPEND_QUEUE: QueueLimits = QueueLimits {
    messages: 256,
    bytes: 8 << 20,
};

/// Timeout for connecting and opening a stream.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// Initial reconnect backoff.
pub(super) const RECONNECT_MIN: Duration = Duration::from_millis(50);
/// Maximum reconnect backoff. An election takes one to two seconds, and needs a connection first.
pub(super) const RECONNECT_MAX: Duration = Duration::from_secs(1);
/// Timeout for a snapshot transfer, including the connection and the acknowledgment.
pub(super) const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(30);
/// Minimum interval between reports of one kind about one peer. Equal to the shortest heartbeat interval.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the maximum message size of `lane`.
#[must_use]
pub(crate) fn max_bytes(lane: Lane) -> usize {
    match lane {
        Lane::Heartbeat => MAX_HEARTBEAT_BYTES,
        Lane::Append => MAX_APPEND_BYTES,
        Lane::Snapshot => MAX_SNAPSHOT_BYTES,
    }
}
