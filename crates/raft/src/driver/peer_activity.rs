//! Per-peer activity: the time of the last message, and the votes and acknowledgments received.

use raft::eraftpb::{EntryType, Message, MessageType};
use raft::{GetEntriesContext, Storage as _};

use super::Driver;
use super::heartbeats::SentHeartbeat;
use crate::disk::Disk;
use crate::log::OpenError;
use gcache_core::membership::rollback::{AckedState, ImpliedState, LocalLog};
use gcache_types::ids::{Incarnation, NodeId};

/// The observed activity of one peer.
#[derive(Clone, Copy, Default)]
pub(super) struct PeerActivity {
    /// The tick at which the last message arrived.
    pub(super) tick: u64,
    pub(super) promised: AckedState,
    pub(super) heartbeat: SentHeartbeat,
}

impl PeerActivity {
    /// Records a message from the peer.
    pub(super) fn record(&mut self, tick: u64, incarnation: Incarnation, message: &Message) {
        self.tick = tick;
        let promise = match message.get_msg_type() {
            // Pre-votes are not persisted, and carry a term that the sender may never enter.
            MessageType::MsgRequestPreVote | MessageType::MsgRequestPreVoteResponse => {
                return self.promised.note(incarnation, 0, ImpliedState::Nothing);
            }
            MessageType::MsgAppendResponse if !message.reject => {
                ImpliedState::Acknowledges(message.index)
            }
            MessageType::MsgRequestVoteResponse if !message.reject => ImpliedState::Votes,
            // A candidate votes for itself.
            MessageType::MsgRequestVote => ImpliedState::Votes,
            _ => ImpliedState::Nothing,
        };
        self.promised.note(incarnation, message.term, promise);
    }
}

impl<D: Disk> Driver<D> {
    /// Returns the votes and acknowledgments received from each peer since this node started.
    #[must_use]
    pub fn heard_promises(&self) -> Vec<(NodeId, AckedState)> {
        let activity = self.activity.iter();
        activity
            .map(|(node, activity)| (*node, activity.promised))
            .collect()
    }

    /// Summarizes the local Raft log. Call it before the first turn.
    ///
    /// # Errors
    /// The log is inconsistent.
    pub fn own_log(&self) -> Result<LocalLog, OpenError> {
        let log = self.raw.store();
        let hard = log.hard_state();
        let (first, last) = (self.applied + 1, log.end().index);
        let entries = if first > last {
            Vec::new()
        } else {
            log.entries(first, last + 1, None, GetEntriesContext::empty(false))
                .map_err(|error| OpenError::Corrupt(error.to_string()))?
        };
        let is_conf_change =
            |entry: &raft::eraftpb::Entry| entry.get_entry_type() != EntryType::EntryNormal;
        let is_alone = self.state.quorum().is_alone(self.ident.node);
        Ok(LocalLog {
            cluster: self.ident.cluster,
            node: self.ident.node,
            incarnation: self.ident.incarnation,
            term: hard.term,
            has_voted: hard.vote != 0,
            last,
            is_alone: is_alone && !entries.iter().any(is_conf_change),
        })
    }
}
