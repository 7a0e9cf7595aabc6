//! Message envelopes: an encoded Raft message with its sender and recipient.

use bytes::Bytes;

use gcache_types::ids::{ClusterId, Incarnation, NodeId};

/// A Raft message between two nodes, as carried by the transport.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The sender.
    pub from: NodeId,
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// The recipient.
    pub to: NodeId,
    /// An applied index and the sender's state hash at that index. A different hash at the recipient indicates
    /// divergence.
    pub checkpoint: Option<(u64, u64)>,
    /// An encoded `raft.eraftpb.Message`.
    pub message: Bytes,
}

/// The sender identity claimed by an envelope. Used to address rejections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The sender's node ID.
    pub node: NodeId,
    /// The sender's incarnation.
    pub incarnation: Incarnation,
}

impl From<&Envelope> for Sender {
    fn from(envelope: &Envelope) -> Self {
        Self {
            cluster: envelope.cluster,
            node: envelope.from,
            incarnation: envelope.incarnation,
        }
    }
}

/// A transport queue. Lanes are independent, which avoids head-of-line blocking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Heartbeats, votes and their responses, which are small and latency-sensitive.
    Heartbeat,
    /// Appends and their responses.
    Append,
    /// A snapshot. Its outcome must be reported.
    Snapshot,
}
