//! Announces a member's new incarnation and addresses to the leader, retrying until its own state has them. Pure.
//!
//! The announcement includes `votes_last`, which clusters store only from version 3. A member that has opened older
//! stored state reports it once that is finalized.
//!
//! When a member is rejected, has no leader, or sees a later incarnation of itself, it queries the seeds to check
//! whether it was removed or its cluster was recovered. Without a leader it also fetches the seeds' addresses: if all
//! nodes have moved at once, the addresses in the state are invalid and cannot be updated until the nodes reconnect.

use super::seed_status::KnownLeader;
use crate::topology::commands::{Command, Joiner, Resume, SetVoting};
use crate::topology::model::member::MemberRecord;
use crate::topology::state::State;
use gcache_types::ids::NodeId;

/// How often a member without a leader checks whether its cluster was recovered, in milliseconds. An operator may
/// recover the cluster while this node waits for a lost quorum.
pub(crate) const FATE_EVERY_MS: u64 = 10_000;

/// The next step of an announcement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnnounceStep {
    /// Fetch the seeds' Raft addresses and use them.
    LookForPeers,
    /// Query the seeds to check whether the member's Raft log is [obsolete](super::obsolete_log::ObsoleteReason). If
    /// so, the membership ends.
    AskFate,
    /// Commit [`Announcer::command`] as the leader. Call [`Announcer::refused`] if it is rejected.
    CommitHere,
    /// Submit [`Announcer::command`] to the leader through the seeds and members. Call [`Announcer::refused`] if one
    /// rejects it and none commits it.
    AskOthers,
    /// Back off for a short random time, or until the leader changes.
    Pause,
    /// Wait for this many milliseconds.
    Wait(u64),
}

/// The state machine of an announcement. The caller completes each step before requesting the next.
#[derive(Clone, Debug)]
pub struct Announcer {
    node: NodeId,
    joiner: Joiner,
    last: LastStep,
}

/// The most recent step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastStep {
    Paused,
    DiscoveredPeers,
    QueriedSeeds,
    Announced,
    Rejected,
    /// The announcement is done, and the member waited.
    Waited,
    /// The announcement is done, and the member queried the seeds after a wait.
    Rechecked,
}

impl Announcer {
    /// Starts announcing member `node`, described by `joiner`.
    #[must_use]
    pub fn new(node: NodeId, joiner: Joiner) -> Self {
        let last = LastStep::Paused;
        Self { node, joiner, last }
    }

    /// The command to commit: the new incarnation or, once that is applied, the voting preference.
    #[must_use]
    pub fn command(&self, state: &State) -> Command {
        if self.has_incarnation(state) {
            Command::SetVoting(SetVoting {
                id: self.node,
                incarnation: self.joiner.incarnation,
                votes_last: self.joiner.votes_last,
            })
        } else {
            Command::Resume(Resume {
                id: self.node,
                node: self.joiner.clone(),
            })
        }
    }

    /// Returns the next step, given the applied state and the known leader.
    pub fn next(&mut self, state: &State, leader: KnownLeader) -> AnnounceStep {
        let (next, last) = match self.last {
            LastStep::Paused if leader == KnownLeader::Nobody => {
                (AnnounceStep::LookForPeers, LastStep::DiscoveredPeers)
            }
            LastStep::DiscoveredPeers => (AnnounceStep::AskFate, LastStep::QueriedSeeds),
            LastStep::Paused | LastStep::QueriedSeeds if self.is_done(state) => {
                (AnnounceStep::Wait(FATE_EVERY_MS), LastStep::Waited)
            }
            LastStep::Paused | LastStep::QueriedSeeds if leader == KnownLeader::Itself => {
                (AnnounceStep::CommitHere, LastStep::Announced)
            }
            LastStep::Paused | LastStep::QueriedSeeds => {
                (AnnounceStep::AskOthers, LastStep::Announced)
            }
            LastStep::Announced => (AnnounceStep::Pause, LastStep::Paused),
            LastStep::Rejected => (AnnounceStep::AskFate, LastStep::Announced),
            LastStep::Waited
                if leader == KnownLeader::Nobody || self.has_later_incarnation(state) =>
            {
                (AnnounceStep::AskFate, LastStep::Rechecked)
            }
            LastStep::Waited | LastStep::Rechecked if !self.is_voting_preference_current(state) => {
                (AnnounceStep::Pause, LastStep::Paused)
            }
            LastStep::Waited | LastStep::Rechecked => {
                (AnnounceStep::Wait(FATE_EVERY_MS), LastStep::Waited)
            }
        };
        self.last = last;
        next
    }

    /// Records that the command was rejected.
    pub fn refused(&mut self) {
        self.last = LastStep::Rejected;
    }

    /// Whether the state contains the complete announcement.
    fn is_done(&self, state: &State) -> bool {
        self.has_incarnation(state) && self.is_voting_preference_current(state)
    }

    /// Whether the state has this incarnation's `votes_last`, or cannot store it yet.
    fn is_voting_preference_current(&self, state: &State) -> bool {
        let record = state.member(self.node);
        let is_outdated = |record: &MemberRecord| {
            record.incarnation == self.joiner.incarnation
                && record.votes_last != self.joiner.votes_last
        };
        state.version() < 3 || !record.is_some_and(is_outdated)
    }

    /// Whether the state has this incarnation. A new member is absent from its own state until its first snapshot, and
    /// its address may have changed since it joined.
    fn has_incarnation(&self, state: &State) -> bool {
        let record = state.member(self.node);
        record.is_some_and(|record| record.incarnation >= self.joiner.incarnation)
    }

    /// Whether the state has a later incarnation. This process then has an outdated copy of the Raft log, and peers
    /// reject its messages.
    fn has_later_incarnation(&self, state: &State) -> bool {
        let record = state.member(self.node);
        record.is_some_and(|record| record.incarnation > self.joiner.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::fixtures::{cluster, named};
    use gcache_types::ids::{ClusterId, Incarnation};

    const WAIT: AnnounceStep = AnnounceStep::Wait(FATE_EVERY_MS);

    /// The description of member 3 with this incarnation.
    fn joiner(incarnation: Incarnation) -> Joiner {
        Joiner {
            incarnation,
            ..named("node-3")
        }
    }

    #[test]
    fn a_start_is_announced_until_the_state_has_it() {
        use AnnounceStep::{AskFate, AskOthers, CommitHere, LookForPeers, Pause};
        use KnownLeader::{Another, Itself, Nobody};
        let (populated, empty) = (cluster(3), State::unknown(ClusterId(1)));
        // The state has member 3's first incarnation, but not its second.
        let (old, new) = (Incarnation(1), Incarnation(2));
        for (incarnation, steps) in [
            (
                old,
                vec![(&populated, Another, WAIT), (&populated, Another, WAIT)],
            ),
            (
                new,
                vec![
                    (&populated, Itself, CommitHere),
                    (&populated, Itself, Pause),
                ],
            ),
            (
                new,
                vec![
                    (&populated, Another, AskOthers),
                    (&populated, Another, Pause),
                    (&populated, Another, AskOthers),
                ],
            ),
            // The state has a later incarnation, so the member queries the seeds even with a leader.
            (
                Incarnation(0),
                vec![
                    (&populated, Another, WAIT),
                    (&populated, Another, AskFate),
                    (&populated, Another, WAIT),
                ],
            ),
            // The state is still empty.
            (old, vec![(&empty, Another, AskOthers)]),
            // Without a leader, the member first queries the seeds, then submits through peers, which may reach a
            // leader.
            (
                new,
                vec![
                    (&populated, Nobody, LookForPeers),
                    (&populated, Nobody, AskFate),
                    (&populated, Nobody, AskOthers),
                    (&populated, Nobody, Pause),
                    (&populated, Nobody, LookForPeers),
                    (&populated, Another, AskFate),
                    (&populated, Itself, CommitHere),
                ],
            ),
            // The member queries the seeds even if its incarnation is committed: immediately, and then every 10 s.
            (
                old,
                vec![
                    (&populated, Nobody, LookForPeers),
                    (&populated, Nobody, AskFate),
                    (&populated, Nobody, WAIT),
                    (&populated, Nobody, AskFate),
                    (&populated, Nobody, WAIT),
                    (&populated, Another, WAIT),
                    (&populated, Nobody, AskFate),
                ],
            ),
        ] {
            let mut announcer = Announcer::new(NodeId(3), joiner(incarnation));
            for (n, (state, leader, next)) in steps.iter().enumerate() {
                let step = announcer.next(state, *leader);
                assert_eq!(step, *next, "step {n} of {steps:?}");
            }
        }
    }

    #[test]
    fn a_refused_member_queries_its_membership_and_then_retries() {
        let populated = cluster(3);
        let mut announcer = Announcer::new(NodeId(3), joiner(Incarnation(2)));
        for _ in 0..2 {
            let next = announcer.next(&populated, KnownLeader::Another);
            assert_eq!(next, AnnounceStep::AskOthers);
            announcer.refused();
            for next in [AnnounceStep::AskFate, AnnounceStep::Pause] {
                assert_eq!(announcer.next(&populated, KnownLeader::Another), next);
            }
        }
    }

    #[test]
    fn a_member_announces_votes_last_once_the_cluster_version_supports_it() {
        let non_preferred_voter = Joiner {
            votes_last: true,
            ..joiner(Incarnation(1))
        };
        let mut announcer = Announcer::new(NodeId(3), non_preferred_voter);
        let mut state = State::founded(ClusterId(1), named("node-1"));
        for name in ["node-2", "node-3"] {
            state.apply(&Command::Join(named(name))).unwrap();
        }
        state.set_version(2);
        for _ in 0..2 {
            assert_eq!(announcer.next(&state, KnownLeader::Another), WAIT);
        }
        state.set_version(3);
        assert_eq!(
            announcer.next(&state, KnownLeader::Another),
            AnnounceStep::Pause
        );
        assert_eq!(
            announcer.next(&state, KnownLeader::Another),
            AnnounceStep::AskOthers
        );
        let command = announcer.command(&state);
        assert!(matches!(command, Command::SetVoting(_)), "{command:?}");
        state.apply(&command).unwrap();
        assert_eq!(
            announcer.next(&state, KnownLeader::Another),
            AnnounceStep::Pause
        );
        assert_eq!(announcer.next(&state, KnownLeader::Another), WAIT);
    }
}
