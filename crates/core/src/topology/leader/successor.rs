//! Selects the target of the leadership transfer at shutdown. Pure.

use super::inputs::MAX_LAG;
use super::interface::RaftStatus;
use crate::topology::model::quorum::Progress;
use crate::topology::state::State;
use gcache_types::ids::NodeId;

/// The maximum ticks since the last contact with an eligible voter.
const RESPONSIVE_TICKS: u64 = 5;

/// Selects the responsive voter to which leader `me` should transfer leadership. The criteria, in order, are: status
/// up, low replication lag, owns partitions, preferred voter, and highest matched index.
///
/// Returns `None` if this node is not the leader or no other voter is responsive. This is safe, because the other
/// voters then hold an election.
#[must_use]
pub fn heir(me: NodeId, state: &State, status: &RaftStatus) -> Option<NodeId> {
    status.leads?;
    let candidates = status.progress.iter().filter(|peer| {
        let has_recent_contact = peer
            .silent_ticks
            .is_some_and(|ticks| ticks <= RESPONSIVE_TICKS);
        peer.node != me && has_recent_contact && state.quorum().voters.contains(&peer.node)
    });
    let votes_last = |id| state.member(id).is_some_and(|record| record.votes_last);
    // The transfer blocks the cluster until the target has the entire Raft log.
    let has_low_lag = |peer: &Progress| peer.matched + MAX_LAG >= status.commit;
    let order = |peer: &&Progress| {
        let (is_up, votes_last) = (state.is_up(peer.node), votes_last(peer.node));
        // A member without partitions may have been drained, because it is starved of CPU.
        let has_partitions = state.table().owned_by(peer.node) > 0;
        (
            is_up,
            has_low_lag(peer),
            has_partitions,
            !votes_last,
            peer.matched,
        )
    };
    let best = candidates.max_by_key(order);
    best.map(|peer| peer.node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::fixtures::cluster;
    use crate::topology::model::quorum::Quorum;

    #[test]
    fn the_responsive_voter_with_the_longest_log_is_the_successor() {
        let mut state = cluster(4);
        state.set_quorum(Quorum {
            voters: [1, 2, 3].map(NodeId).into(),
            learners: [NodeId(4)].into(),
            ..Quorum::default()
        });
        // (matched index, ticks since last contact) of members 2, 3 and 4, and the expected target.
        let table = [
            ([(9, Some(1)), (8, Some(1)), (9, Some(1))], Some(2)),
            ([(8, Some(1)), (9, Some(5)), (9, Some(1))], Some(3)),
            ([(8, Some(1)), (9, Some(6)), (9, Some(1))], Some(2)),
            ([(8, None), (9, Some(60)), (9, Some(1))], None),
        ];
        for (peers, expected) in table {
            let progress = (2..).zip(peers);
            let mut status = RaftStatus {
                leads: Some(7),
                progress: progress
                    .map(|(id, (matched, silent_ticks))| Progress {
                        node: NodeId(id),
                        matched,
                        is_replicating: true,
                        silent_ticks,
                    })
                    .collect(),
                ..RaftStatus::default()
            };
            let actual = heir(NodeId(1), &state, &status);
            assert_eq!(actual, expected.map(NodeId), "{peers:?}");
            status.leads = None;
            assert_eq!(heir(NodeId(1), &state, &status), None);
        }
    }
}
