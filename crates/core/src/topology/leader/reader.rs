//! Assigns the change reader and its spare. Pure.

use crate::topology::commands::{Command, FollowCommand};
use crate::topology::model::changes::Assignee;
use crate::topology::model::identity::Finding;
use crate::topology::model::member::{MemberRecord, MemberStatus};
use crate::topology::state::State;
use gcache_types::ids::NodeId;

/// Returns the command that assigns or clears the reader and the spare, if either must change.
///
/// A healthy reader is never replaced. A leaving reader resigns once the spare has copied its slot. The `drained` member
/// gets neither role.
pub(super) fn assign(state: &State, leader: NodeId, drained: Option<NodeId>) -> Option<Command> {
    let changes = state.changes();
    let (reader, spare) = if changes.groups.is_empty() {
        (None, None)
    } else {
        choose(state, leader, drained)
    };
    let command = FollowCommand::SetReader {
        expected_term: changes.term,
        reader,
        spare,
    };
    ((reader, spare) != (changes.reader, changes.spare)).then(|| command.into())
}

/// Returns the reader and the spare.
fn choose(
    state: &State,
    leader: NodeId,
    drained: Option<NodeId>,
) -> (Option<Assignee>, Option<Assignee>) {
    let running = |assignee: Option<Assignee>| {
        let assignee = assignee?;
        state.member(assignee.node).filter(|member| {
            member.incarnation == assignee.incarnation
                && matches!(member.status, MemberStatus::Up | MemberStatus::Leaving)
        })
    };
    let candidates = || {
        state
            .members()
            .filter(|member| member.status == MemberStatus::Up && Some(member.id) != drained)
    };
    // Avoid non-preferred voters, because Spot capacity is lost more often. Also avoid the Raft leader, whose failure
    // would add an election to the reader's failover.
    let cost = |member: &MemberRecord| (member.votes_last, member.id == leader);
    // Such a member can neither stream nor copy a slot.
    let is_on_other_database = |member: &MemberRecord| {
        let finding = state.identity().finding(member.id, member.incarnation);
        state.identity().adopted.is_some() && matches!(finding, Some(Finding::Other(..)))
    };
    let cheapest = || candidates().min_by_key(|it| (is_on_other_database(it), cost(it)));
    let spare = running(state.changes().spare).filter(|it| Some(it.id) != drained);
    // A slow reader is better than none, so it stays until a spare can take over.
    let has_successor = spare.is_some_and(|it| !is_on_other_database(it));
    let reader =
        running(state.changes().reader).filter(|it| Some(it.id) != drained || !has_successor);
    let reader = reader.or(spare);
    let Some(reader) = reader.or_else(cheapest) else {
        return (None, None);
    };
    let others = candidates().filter(|member| member.id != reader.id);
    let spare = others.min_by_key(|member| {
        // Prefer another zone, unless the reader is leaving and cannot wait for a new spare to copy its slot.
        let shares_zone = member.zone == reader.zone && reader.status == MemberStatus::Up;
        let is_new = spare.is_none_or(|spare| spare.id != member.id);
        (
            is_on_other_database(member),
            shares_zone,
            is_new,
            cost(member),
        )
    });
    (Some(assignee(reader)), spare.map(assignee))
}

fn assignee(member: &MemberRecord) -> Assignee {
    Assignee {
        node: member.id,
        incarnation: member.incarnation,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::topology::commands::{AdoptIdentity, Command, IdentityCommand, ReportIdentity};
    use crate::topology::commands::{COMMAND_VERSION, Joiner, Resume};
    use crate::topology::connections::{self, Connections};
    use crate::topology::fixtures::{cluster, following, joiner, set_groups, status};
    use crate::topology::model::changes::{READER_CONNECTIONS, connections_to_follow};
    use crate::topology::model::identity::{Continuity, DatabaseIdentity};
    use gcache_types::ids::Incarnation;

    const LEADER: NodeId = NodeId(1);

    /// Applies the leader's assignment, and asserts that it is stable. Returns the reader's and spare's IDs, 0 for none.
    fn roles(state: &mut State) -> [u64; 2] {
        if let Some(command) = assign(state, LEADER, None) {
            state.apply(&command).unwrap();
        }
        assert_eq!(assign(state, LEADER, None), None);
        [state.changes().reader, state.changes().spare]
            .map(|role| role.map_or(0, |role| role.node.0))
    }

    fn set_status(state: &mut State, id: u64, new_status: MemberStatus) {
        state.apply(&status(id, new_status)).unwrap();
    }

    #[test]
    fn only_a_cluster_with_followed_groups_has_a_reader() {
        assert_eq!(assign(&cluster(3), LEADER, None), None);
        assert_eq!(roles(&mut following(1)), [1, 0]);
        let mut state = following(3);
        assert_eq!(roles(&mut state), [2, 3]);
        assert_eq!(
            assign(&state, NodeId(2), None),
            None,
            "an election changes no role"
        );
        let remove = Command::SetGroups(set_groups(1, &[], &["a", "b"]));
        state.apply(&remove).unwrap();
        assert_eq!(roles(&mut state), [0, 0]);
    }

    #[test]
    fn the_spare_succeeds_a_reader_that_is_down_or_restarted() {
        let restart = Command::Resume(Resume {
            id: NodeId(2),
            node: Joiner {
                incarnation: Incarnation(2),
                version: COMMAND_VERSION,
                ..joiner(2)
            },
        });
        for (failure, spare) in [(status(2, MemberStatus::Down), 4), (restart, 2)] {
            let mut state = following(4);
            assert_eq!(roles(&mut state), [2, 3]);
            state.apply(&failure).unwrap();
            assert_eq!(roles(&mut state), [3, spare]);
            assert_eq!(state.changes().term, 2);
        }
    }

    #[test]
    fn a_member_on_another_database_is_the_last_choice() {
        let mut state = following(3);
        assert_eq!(roles(&mut state), [2, 3]);
        let adopt = IdentityCommand::Adopt(AdoptIdentity {
            reporter: LEADER,
            round: 0,
            identity: DatabaseIdentity::example(1),
            resets_groups: false,
            at_unix_ms: 0,
        });
        let finding = Finding::Other(DatabaseIdentity::example(2), Continuity::Unknown);
        let report = IdentityCommand::Report(ReportIdentity {
            reporter: NodeId(3),
            incarnation: state.member(NodeId(3)).unwrap().incarnation,
            round: 1,
            finding: Some(finding),
            resets_groups: false,
        });
        for command in [adopt, report] {
            state.apply(&Command::Identity(command)).unwrap();
        }
        assert_eq!(roles(&mut state), [2, 1]);
    }

    #[test]
    fn a_leaving_reader_stays_and_a_leaving_spare_is_replaced() {
        let mut state = following(4);
        assert_eq!(roles(&mut state), [2, 3]);
        set_status(&mut state, 2, MemberStatus::Leaving);
        assert_eq!(roles(&mut state), [2, 3]);
        set_status(&mut state, 3, MemberStatus::Leaving);
        assert_eq!(roles(&mut state), [2, 4]);
        assert_eq!(state.changes().term, 1);
    }

    #[test]
    fn the_spare_is_in_another_zone_when_possible() {
        // Members 2 and 5 share a zone.
        let mut state = following(5);
        for id in [1, 3, 4] {
            set_status(&mut state, id, MemberStatus::Down);
        }
        assert_eq!(roles(&mut state), [2, 5]);
        set_status(&mut state, 4, MemberStatus::Up);
        assert_eq!(roles(&mut state), [2, 4]);
        set_status(&mut state, 3, MemberStatus::Up);
        assert_eq!(roles(&mut state), [2, 4]);
    }

    /// Applies plans until the shares converge. Every member complies with its share and requests eight load connections.
    fn shares(state: &mut State) -> Vec<u32> {
        for _ in 0..9 {
            let report = Connections {
                keeps_to: state.epoch(),
                wanted: 8,
            };
            let reports: BTreeMap<_, _> =
                state.members().map(|member| (member.id, report)).collect();
            let Some(command) = connections::plan(state, &reports) else {
                let shares: Vec<_> = state.members().map(|member| member.share.most).collect();
                assert!(shares.iter().sum::<u32>() <= state.connections());
                return shares;
            };
            state.apply(&command).unwrap();
        }
        panic!("the shares do not settle");
    }

    #[test]
    fn both_roles_get_their_connections_within_the_budget() {
        let mut state = following(3);
        assert_eq!(shares(&mut state), [8, 8, 8]);
        assert_eq!(roles(&mut state), [2, 3]);
        assert_eq!(shares(&mut state), [8, 11, 10]);
        state.apply(&Command::SetConnections(8)).unwrap();
        assert_eq!(shares(&mut state), [1, 4, 3]);
        let (node, term) = (NodeId(2), 1);
        let resign = FollowCommand::Resign { node, term };
        state.apply(&resign.into()).unwrap();
        assert_eq!(roles(&mut state), [3, 2]);
        assert_eq!(shares(&mut state), [1, 3, 4]);
        // The reader's reservation takes priority over the spare's.
        state.apply(&Command::SetConnections(6)).unwrap();
        assert_eq!(shares(&mut state), [1, 1, 4]);
    }

    #[test]
    fn the_lowest_accepted_budget_has_room_for_the_successor_of_a_dead_reader() {
        for members in 2..=6 {
            let mut state = following(members);
            let min_budget = connections_to_follow(state.members().len());
            state.apply(&Command::SetConnections(min_budget)).unwrap();
            let [reader, _] = roles(&mut state);
            shares(&mut state);
            state.apply(&status(reader, MemberStatus::Down)).unwrap();
            let [successor, _] = roles(&mut state);
            assert_ne!(successor, reader);
            shares(&mut state);
            let share = state.member(NodeId(successor)).unwrap().share.most;
            assert!(share > READER_CONNECTIONS, "{share} of {members} members");
        }
    }

    #[test]
    fn a_drained_reader_stays_until_a_spare_can_take_over() {
        let mut state = following(2);
        assert_eq!(roles(&mut state), [2, 1]);
        let reader = |state: &State| choose(state, LEADER, Some(NodeId(2))).0.unwrap().node;
        assert_eq!(reader(&state), NodeId(1));
        set_status(&mut state, 1, MemberStatus::Down);
        assert_eq!(reader(&state), NodeId(2));
    }
}
