//! Callbacks through which the transport passes incoming envelopes and delivery reports to the driver.

use std::sync::Arc;

use super::wire::Refusal;
use crate::envelope::Envelope;
use gcache_types::ids::NodeId;

/// A delivery report for the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// One or more messages to this node were lost.
    Unreachable(NodeId),
    /// The outcome of a snapshot: exactly one for each that was sent.
    SnapshotSent {
        /// The recipient.
        to: NodeId,
        /// Whether the recipient confirmed delivery. If false, the snapshot may still have arrived.
        is_delivered: bool,
    },
    /// The recipient rejects this node's messages. Repeated as long as messages are sent to it.
    Refused {
        /// The recipient.
        by: NodeId,
        /// The reason.
        refusal: Refusal,
    },
}

/// Receives reports, on any thread including the sending one. Must not block or call the transport.
pub type Reporter = Arc<dyn Fn(Report) + Send + Sync>;

/// The Raft inbox is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full;

/// Receives incoming envelopes in stream order. Must not block; an envelope that does not fit is dropped.
pub type Inbox = Arc<dyn Fn(Envelope) -> Result<(), Full> + Send + Sync>;
