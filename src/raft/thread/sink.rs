//! The destination of the Raft thread's outbound messages.

use crate::raft::envelope::{Envelope, Lane, Sender};
use crate::raft::filter::MessageRefusal;

/// The outbound message sink. Its methods must not block.
pub trait MessageSink: Send {
    /// Sends a message, or reports the failure to the [`Inbox`](super::Inbox).
    fn send(&mut self, lane: Lane, envelope: Envelope);

    /// Notifies a sender that its messages are rejected.
    fn refuse(&mut self, sender: Sender, refusal: MessageRefusal);
}
