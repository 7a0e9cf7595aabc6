//! Validates inbound messages before they reach raft-rs.
//!
//! raft-rs panics on some messages, and acts on others that gcache never sends. A message is accepted only if it is for
//! this node and cluster, its sender is neither removed nor a stale incarnation, and its type is valid between nodes.

use prost_for_raft::Message as _;
use raft::eraftpb::{EntryType, Message, MessageType};

use super::envelope::Envelope;
use super::snapshot;
use gcache_core::topology::state::State;
use gcache_types::ids::{ClusterId, Incarnation, NodeId};

/// Maximum size of a message, including snapshots.
pub const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// The reason for rejecting a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum MessageRefusal {
    /// The message belongs to another cluster.
    #[error("the message belongs to another cluster")]
    Cluster,
    /// The message is for another node, typically because an address was reassigned.
    #[error("the message is for another node")]
    Addressee,
    /// The sender was removed from the cluster.
    #[error("the sender was removed from the cluster")]
    Tombstoned,
    /// The sender, or a copy of its directory, has since started with a newer incarnation.
    #[error("the message is from an earlier incarnation of the sender")]
    Incarnation,
    /// The message exceeds [`MAX_MESSAGE_BYTES`].
    #[error("the message is too large")]
    Size,
    /// The message cannot be decoded, is inconsistent, or does not match its envelope.
    #[error("the message is malformed")]
    Malformed,
    /// The message type is not valid between nodes.
    #[error("the message type is not valid between nodes")]
    Kind,
}

impl MessageRefusal {
    /// All reasons, with their metric labels.
    pub const ALL: [(Self, &'static str); 7] = [
        (Self::Cluster, "cluster"),
        (Self::Addressee, "addressee"),
        (Self::Tombstoned, "tombstoned"),
        (Self::Incarnation, "incarnation"),
        (Self::Size, "size"),
        (Self::Malformed, "malformed"),
        (Self::Kind, "kind"),
    ];
}

/// The local state against which a message is validated.
pub(super) struct FilterContext<'a> {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) state: &'a State,
    /// The highest incarnation received from the sender, if any.
    pub(super) last_incarnation: Option<Incarnation>,
}

/// Decodes and validates the message in `envelope`.
pub(super) fn validate(
    envelope: &Envelope,
    context: &FilterContext<'_>,
) -> Result<Message, MessageRefusal> {
    if envelope.cluster != context.cluster {
        return Err(MessageRefusal::Cluster);
    }
    if envelope.to != context.node || envelope.from == context.node {
        return Err(MessageRefusal::Addressee);
    }
    if context.state.is_tombstone(envelope.from) {
        return Err(MessageRefusal::Tombstoned);
    }
    let committed = context
        .state
        .member(envelope.from)
        .map(|member| member.incarnation);
    if context
        .last_incarnation
        .max(committed)
        .is_some_and(|newest| envelope.incarnation < newest)
    {
        return Err(MessageRefusal::Incarnation);
    }
    if envelope.message.len() > MAX_MESSAGE_BYTES {
        return Err(MessageRefusal::Size);
    }
    let message = Message::decode(&envelope.message[..]).map_err(|_| MessageRefusal::Malformed)?;
    if message.from != envelope.from.0 || message.to != envelope.to.0 || message.term == 0 {
        return Err(MessageRefusal::Malformed);
    }
    check_kind(&message)?;
    Ok(message)
}

fn check_kind(message: &Message) -> Result<(), MessageRefusal> {
    // raft-rs panics on an unknown message type.
    let kind = MessageType::from_i32(message.msg_type).ok_or(MessageRefusal::Kind)?;
    match kind {
        MessageType::MsgAppend => check_entries(message),
        MessageType::MsgSnapshot => {
            let snapshot = message.get_snapshot();
            if snapshot.get_metadata().term > message.term {
                return Err(MessageRefusal::Malformed);
            }
            let state = snapshot::read(snapshot.get_metadata(), snapshot.get_data());
            state.map(|_| ()).map_err(|_| MessageRefusal::Malformed)
        }
        // gcache followers never request a snapshot.
        MessageType::MsgAppendResponse if message.request_snapshot != 0 => {
            Err(MessageRefusal::Malformed)
        }
        MessageType::MsgAppendResponse
        | MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgHeartbeat
        | MessageType::MsgHeartbeatResponse
        | MessageType::MsgTimeoutNow
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse => Ok(()),
        // Local messages, and requests that only the leader accepts directly. A forwarded proposal, read or transfer
        // would not be tracked by index, and could arrive twice.
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgTransferLeader
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp => Err(MessageRefusal::Kind),
    }
}

/// Checks that the entries directly follow `message.index` without gaps, and have valid terms and types.
fn check_entries(message: &Message) -> Result<(), MessageRefusal> {
    let mut previous = (message.index, message.log_term);
    for entry in message.get_entries() {
        let follows = previous.0.checked_add(1) == Some(entry.index);
        let is_known = EntryType::from_i32(entry.entry_type).is_some();
        if !is_known || !follows || entry.term < previous.1 || entry.term > message.term {
            return Err(MessageRefusal::Malformed);
        }
        previous = (entry.index, entry.term);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
