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
mod tests;
