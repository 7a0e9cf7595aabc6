//! Handles another node's request to join, restart or leave. Pure.
//!
//! The leader commits the request unless it is already applied or invalid.

use super::Reason;
use crate::topology::commands::refusal::Refusal;
use crate::topology::commands::{Command, DatabaseCommand};
use crate::topology::model::member::MemberStatus;
use crate::topology::state::State;
use gcache_types::ids::{ClusterId, NodeId};

/// The decision on a node's command about itself.
#[derive(Clone, Debug, PartialEq)]
pub enum Admission {
    /// The command is already applied. The node retries until its own state shows it.
    Known,
    /// The command is invalid. It is rejected without a proposal, so that retries do not grow the Raft log.
    Refused(Refusal),
    /// Propose the command in this form. On a follower, Raft rejects the proposal.
    Propose(Command),
}

/// Decides how to handle `command`. Only the leader rejects it, because a follower's state may be outdated.
#[must_use]
pub fn admit(state: &State, command: &Command, is_leader: bool) -> Admission {
    if is_applied(state, command) {
        return Admission::Known;
    }
    let command = command.clone().for_version(state.version());
    match is_leader.then(|| state.clone().apply(&command)) {
        Some(Err(refusal)) => Admission::Refused(refusal),
        Some(Ok(_)) | None => Admission::Propose(command),
    }
}

fn is_applied(state: &State, command: &Command) -> bool {
    match command {
        Command::Resume(resume) => {
            let record = state.member(resume.id);
            record.is_some_and(|member| member.incarnation >= resume.node.incarnation)
        }
        Command::SetVoting(set) => {
            let record = state.member(set.id);
            record.is_some_and(|member| member.votes_last == set.votes_last)
        }
        Command::Database(DatabaseCommand::Observe(observation)) => {
            !observation.is_new(state.databases())
        }
        Command::Database(DatabaseCommand::Follow(command)) => {
            command.header().is_some_and(|header| {
                state
                    .changes()
                    .has_applied(header.term, header.group, header.sequence)
            })
        }
        _ => false,
    }
}

/// Returns the sender of a resume, leave, voting preference, timeline report or change reader command. Returns ID 0 for
/// a join, and `None` for any other command.
#[must_use]
pub fn member_of(command: &Command) -> Option<NodeId> {
    match command {
        Command::Join(_) => Some(NodeId(0)),
        Command::Resume(resume) => Some(resume.id),
        Command::SetStatus(set) if set.status == MemberStatus::Leaving => Some(set.id),
        Command::SetVoting(set) => Some(set.id),
        Command::Database(DatabaseCommand::Observe(observation)) => Some(observation.reporter),
        Command::Database(DatabaseCommand::Follow(command)) => command.proposer(),
        _ => None,
    }
}

/// Checks that a request's target cluster, if specified, is this node's cluster.
///
/// # Errors
/// The target differs from `own_cluster`.
pub fn is_meant(own_cluster: ClusterId, target: Option<ClusterId>) -> Result<(), Reason> {
    match target {
        Some(target) if target != own_cluster => {
            Err(format!("this node belongs to cluster {own_cluster}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::commands::{Joiner, Resume, SetVoting};
    use crate::topology::fixtures::{cluster, named, status};
    use gcache_types::ids::Incarnation;

    fn resume(incarnation: u64) -> Command {
        let node = Joiner {
            incarnation: Incarnation(incarnation),
            ..named("node-2")
        };
        Command::Resume(Resume {
            id: NodeId(2),
            node,
        })
    }

    fn votes_last(id: u64) -> Command {
        Command::SetVoting(SetVoting {
            id: NodeId(id),
            incarnation: Incarnation(1),
            votes_last: true,
        })
    }

    #[test]
    fn a_leader_proposes_only_commands_that_its_state_would_accept() {
        let state = cluster(2);
        let (join, name_taken) = (Command::Join(named("c")), Command::Join(named("node-1")));
        let leave = status(2, MemberStatus::Leaving);
        let too_old = Command::Join(Joiner {
            version: 0,
            ..named("c")
        });
        for (command, is_leader, expected) in [
            (&join, true, "propose"),
            (&leave, true, "propose"),
            (&resume(2), true, "propose"),
            (&resume(1), true, "known"),
            (&resume(1), false, "known"),
            // The cluster is at version 2, which lacks this command.
            (&votes_last(2), true, "refused"),
            (&name_taken, true, "refused"),
            (&too_old, true, "refused"),
            // A follower's state may be outdated.
            (&name_taken, false, "propose"),
        ] {
            let admission = match admit(&state, command, is_leader) {
                Admission::Known => "known",
                Admission::Refused(_) => "refused",
                Admission::Propose(_) => "propose",
            };
            assert_eq!(admission, expected, "{command:?} {is_leader}");
        }
    }

    #[test]
    fn a_node_may_send_requests_only_for_itself_and_its_cluster() {
        for (command, member) in [
            (Command::Join(named("c")), Some(0)),
            (resume(2), Some(2)),
            (status(2, MemberStatus::Leaving), Some(2)),
            (votes_last(2), Some(2)),
            (status(2, MemberStatus::Up), None),
            (Command::RemoveMember(NodeId(2)), None),
        ] {
            assert_eq!(member_of(&command), member.map(NodeId), "{command:?}");
        }
        let (own_cluster, other) = (ClusterId(1), ClusterId(2));
        assert_eq!(is_meant(own_cluster, None), Ok(()));
        assert_eq!(is_meant(own_cluster, Some(own_cluster)), Ok(()));
        assert!(is_meant(own_cluster, Some(other)).is_err());
    }
}
