//! Omits the heartbeats that a peer does not need. Raft tolerates any lost message, so this affects only liveness.
//!
//! raft-rs sends every peer a heartbeat on each tick and for each read. Each lease renewal is a read, so the leader's
//! messages would grow with the square of the cluster size, and would be most of an idle cluster's work.

use raft::eraftpb::Message;

use super::Driver;
use crate::disk::Disk;
use gcache_types::ids::NodeId;

/// The last heartbeat that was sent to a peer.
#[derive(Clone, Copy, Default)]
pub(super) struct SentHeartbeat {
    tick: u64,
    term: u64,
    commit: u64,
}

impl<D: Disk> Driver<D> {
    /// Whether to send `heartbeat`, in which case it is recorded.
    pub(super) fn admit_heartbeat(&mut self, heartbeat: &Message) -> bool {
        let peer = NodeId(heartbeat.to);
        // Only voters count toward the quorum of a read.
        let voters = self.raw.raft.prs().conf().voters();
        let confirms_read = !heartbeat.context.is_empty() && voters.contains(peer.0);
        let is_up_to_date = heartbeat.commit == self.last_index();
        let Some(activity) = self.activity.get_mut(&peer) else {
            return true;
        };
        let last = activity.heartbeat;
        let is_redundant = !confirms_read
            && is_up_to_date
            && (last.term, last.commit) == (heartbeat.term, heartbeat.commit)
            && activity.tick >= last.tick
            && self.ticks - last.tick < self.settings.quiet_ticks;
        if !is_redundant {
            activity.heartbeat = SentHeartbeat {
                tick: self.ticks,
                term: heartbeat.term,
                commit: heartbeat.commit,
            };
        }
        !is_redundant
    }
}
