//! Detects a rolled-back Raft log by comparing it with the votes and acknowledgements that peers have received. Pure.
//!
//! Raft assumes that a log never rolls back. Restoring an old copy of a data directory violates that: the member loses
//! its votes and acknowledgements, and could contradict them. Only peers can detect this, so a member queries the seeds
//! before using its log.
//!
//! There are no false positives, because each incarnation, term, vote and acknowledged entry is persisted before it is
//! sent. A rollback goes undetected if no reachable peer has seen the lost state.

use super::obsolete_log::{ObsoleteReason, Staleness};
use crate::topology::state::State;
use gcache_types::ids::{ClusterId, Incarnation, NodeId};

/// A member's durable state, as implied by the messages that one node has received since its own startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AckedState {
    /// The member's highest incarnation.
    pub incarnation: Incarnation,
    /// The latest term in which the member has sent anything.
    pub term: u64,
    /// The last entry that it has acknowledged in that term; 0 if none.
    pub index: u64,
    /// Whether it has voted in that term.
    pub has_voted: bool,
}

/// The durable state that a message implies, in addition to its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImpliedState {
    /// The message implies no further durable state.
    Nothing,
    /// All entries up to this index are on the sender's disk.
    Acknowledges(u64),
    /// The sender has voted in the message's term.
    Votes,
}

impl AckedState {
    /// Records a message that the member sent with `incarnation` in `term`.
    pub fn note(&mut self, incarnation: Incarnation, term: u64, promise: ImpliedState) {
        self.incarnation = self.incarnation.max(incarnation);
        if term < self.term {
            return;
        }
        if term > self.term {
            (self.term, self.index, self.has_voted) = (term, 0, false);
        }
        match promise {
            ImpliedState::Nothing => {}
            ImpliedState::Acknowledges(index) => self.index = self.index.max(index),
            ImpliedState::Votes => self.has_voted = true,
        }
    }
}

/// A summary of a member's Raft log at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalLog {
    /// Its cluster.
    pub cluster: ClusterId,
    /// The member.
    pub node: NodeId,
    /// The incarnation that is starting.
    pub incarnation: Incarnation,
    /// Its term.
    pub term: u64,
    /// Whether it holds a vote in that term.
    pub has_voted: bool,
    /// The index of its last entry.
    pub last: u64,
    /// Whether the member is the only voter, with no configuration change pending in the log.
    pub is_alone: bool,
}

/// A seed's report on itself and on the requesting member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Witness {
    /// The cluster that it is a member of.
    pub cluster: ClusterId,
    /// Its node ID.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Its term.
    pub term: u64,
    /// Its commit index.
    pub commit: u64,
    /// The requesting member's state, as observed by the seed.
    pub promised: AckedState,
}

/// Checks the seeds' reports and states for evidence that `local_log` is an outdated copy.
pub fn stale<'a>(
    local_log: &LocalLog,
    reports: &[Witness],
    states: impl IntoIterator<Item = &'a State>,
) -> Option<ObsoleteReason> {
    let LocalLog { cluster, node, .. } = *local_log;
    let mut states = states
        .into_iter()
        .filter(|state| state.cluster() == cluster);
    let committed = states.find_map(|state| {
        let known_incarnation = state.member(node)?.incarnation;
        (known_incarnation >= local_log.incarnation).then_some(Staleness::Agreed(known_incarnation))
    });
    let mut reports = reports.iter().filter(|report| report.cluster == cluster);
    let evidence =
        committed.or_else(|| reports.find_map(|report| find_rollback(local_log, report)));
    evidence.map(|evidence| ObsoleteReason::Stale {
        node,
        why: evidence,
    })
}

/// Checks `local_log` against the report of one member of the same cluster.
fn find_rollback(local_log: &LocalLog, report: &Witness) -> Option<Staleness> {
    let known_incarnation = report.incarnation;
    if report.node == local_log.node {
        return (known_incarnation >= local_log.incarnation)
            .then_some(Staleness::Runs(known_incarnation));
    }
    let AckedState {
        incarnation,
        term,
        index,
        has_voted,
    } = report.promised;
    if incarnation >= local_log.incarnation {
        return Some(Staleness::Started(incarnation));
    }
    // A leader never retracts entries within its term, so acknowledged entries must still be present.
    let is_rolled_back = (term, index) > (local_log.term, local_log.last)
        || (term == local_log.term && has_voted && !local_log.has_voted);
    if is_rolled_back {
        return Some(Staleness::Forgotten { term, index });
    }
    let (term, commit) = (report.term, report.commit);
    // No term begins and nothing is committed without the only voter.
    let is_peer_ahead = local_log.is_alone && (term > local_log.term || commit > local_log.last);
    is_peer_ahead.then_some(Staleness::Outvoted { term, commit })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::commands::{Command, Joiner, Resume};
    use crate::topology::fixtures::{cluster, named};

    const NODE: NodeId = NodeId(3);

    fn local_log(state: &State) -> LocalLog {
        LocalLog {
            cluster: state.cluster(),
            node: NODE,
            incarnation: Incarnation(4),
            term: 7,
            has_voted: false,
            last: 50,
            is_alone: false,
        }
    }

    fn peer(state: &State) -> Witness {
        Witness {
            cluster: state.cluster(),
            node: NodeId(1),
            incarnation: Incarnation(9),
            term: 8,
            commit: 60,
            promised: AckedState {
                incarnation: Incarnation(3),
                term: 7,
                index: 50,
                has_voted: false,
            },
        }
    }

    #[test]
    fn a_log_that_lacks_acknowledged_state_is_stale() {
        let state = cluster(3);
        let (local_log, peer) = (local_log(&state), peer(&state));
        let promised = |change: fn(&mut AckedState)| {
            let mut peer = peer.clone();
            change(&mut peer.promised);
            peer
        };
        let is_stale =
            |local_log: &LocalLog, report: Witness| stale(local_log, &[report], []).is_some();
        // Peers may be far ahead of an intact log.
        assert!(!is_stale(&local_log, peer.clone()));
        assert!(!is_stale(
            &local_log,
            promised(|state| (state.term, state.index) = (6, 99))
        ));
        for change in [
            (|state| state.incarnation = Incarnation(4)) as fn(&mut AckedState),
            |state| state.term = 8,
            |state| state.index = 51,
            |state| state.has_voted = true,
        ] {
            let report = promised(change);
            assert!(is_stale(&local_log, report.clone()), "{report:?}");
            let mut other_cluster = report;
            other_cluster.cluster = ClusterId(1);
            assert!(!is_stale(&local_log, other_cluster));
        }
        let voted = LocalLog {
            has_voted: true,
            ..local_log.clone()
        };
        assert!(!is_stale(&voted, promised(|state| state.has_voted = true)));
    }

    #[test]
    fn a_sole_voters_log_is_stale_if_a_peer_is_ahead() {
        let state = cluster(3);
        let local_log = LocalLog {
            is_alone: true,
            ..local_log(&state)
        };
        let in_sync = Witness {
            term: 7,
            commit: 50,
            ..peer(&state)
        };
        assert_eq!(stale(&local_log, std::slice::from_ref(&in_sync), []), None);
        let (mut higher_term, mut higher_commit) = (in_sync.clone(), in_sync);
        higher_term.term = 8;
        higher_commit.commit = 51;
        for report in [higher_term, higher_commit] {
            let evidence = Staleness::Outvoted {
                term: report.term,
                commit: report.commit,
            };
            let node = NODE;
            assert_eq!(
                stale(&local_log, &[report], []),
                Some(ObsoleteReason::Stale {
                    node,
                    why: evidence
                })
            );
        }
    }

    #[test]
    fn a_log_is_stale_if_its_incarnation_was_already_used() {
        let mut state = cluster(3);
        let resume = |n| {
            let node = Joiner {
                incarnation: Incarnation(n),
                ..named("node-3")
            };
            Command::Resume(Resume { id: NODE, node })
        };
        let local_log = local_log(&state);
        state.apply(&resume(3)).unwrap();
        assert_eq!(stale(&local_log, &[], [&state]), None);
        state.apply(&resume(4)).unwrap();
        assert!(stale(&local_log, &[], [&state]).is_some());
        // The previous, exiting process is no evidence of a rollback, but a process with the same incarnation is.
        let mut same_member = peer(&state);
        (same_member.node, same_member.incarnation) = (NODE, Incarnation(3));
        assert_eq!(stale(&local_log, &[same_member.clone()], []), None);
        same_member.incarnation = Incarnation(4);
        assert!(stale(&local_log, &[same_member], []).is_some());
    }

    #[test]
    fn a_later_term_resets_the_acknowledged_state() {
        let mut promised = AckedState::default();
        let incarnation = Incarnation(2);
        for (term, promise, expected) in [
            (4, ImpliedState::Acknowledges(9), (4, 9, false)),
            (4, ImpliedState::Acknowledges(8), (4, 9, false)),
            (3, ImpliedState::Votes, (4, 9, false)),
            (5, ImpliedState::Nothing, (5, 0, false)),
            (5, ImpliedState::Votes, (5, 0, true)),
            (5, ImpliedState::Acknowledges(3), (5, 3, true)),
        ] {
            promised.note(incarnation, term, promise);
            let actual = (promised.term, promised.index, promised.has_voted);
            assert_eq!(actual, expected);
        }
        assert_eq!(promised.incarnation, incarnation);
    }
}
