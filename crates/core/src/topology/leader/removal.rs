//! Plans the steps that permanently remove a member. Pure and deterministic.
//!
//! Each step is derived from the current state, so a retry resumes an interrupted removal, even on a different leader.

use super::inputs::{AutopilotInputs, change};
use super::voters::candidate;
use crate::topology::commands::Command;
use crate::topology::model::member::{MemberRecord, MemberStatus};
use crate::topology::model::quorum::{QuorumChange, QuorumRole};
use crate::topology::state::State;
use gcache_types::ids::NodeId;

/// A member counts as alive for this many ticks after its last contact: 3 s.
const ALIVE_TICKS: u64 = 30;

/// Replaces [`ALIVE_TICKS`] for a member that is marked down but may be recovering: 1 s.
const DOWN_ALIVE_TICKS: u64 = 10;

/// Allows for the delay with which the leader learns the time of a contact.
const CONTACT_MARGIN_TICKS: u64 = 3;

/// The minimum number of voters after a removal without a replacement. Two voters are less available than one.
const MIN_VOTERS: usize = 3;

/// One step of a removal.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    /// The member has already been removed.
    AlreadyRemoved,
    /// The removal is not currently possible. The message gives the cause and the remedy.
    Refuse(String),
    /// The removal is blocked by a condition that resolves without operator action.
    Wait(String),
    /// A command to commit, with its description.
    Propose(Command, String),
    /// A configuration change to commit, with its description.
    ChangeQuorum(QuorumChange, String),
    /// The last command to commit.
    Remove(Command),
}

/// Returns the next step to remove member `id`. `inputs.led_ticks` is the time for which the leader has been observing
/// the member.
pub(super) fn next(inputs: &AutopilotInputs<'_>, id: NodeId) -> Step {
    let state = inputs.state;
    let Some(record) = state.member(id) else {
        return if state.is_tombstone(id) {
            Step::AlreadyRemoved
        } else {
            Step::Refuse(format!("member {id} does not exist"))
        };
    };
    if state.is_paused() {
        return Step::Refuse(
            "members cannot be removed while the ring is paused: run gcache ring resume first"
                .into(),
        );
    }
    if let Some(step) = check_removable(inputs, record) {
        return step;
    }
    let voter_change = if state.quorum().is_voter(id) {
        match remove_voter(inputs, record) {
            step @ Step::ChangeQuorum(..) => Some(step),
            step => return step,
        }
    } else {
        None
    };
    if let Some(step) = reassign_partitions(state, record) {
        return step;
    }
    if let Some(step) = voter_change {
        return step;
    }
    let name = &record.name;
    if state.quorum().contains(id) {
        let change = change([(id, QuorumRole::Removed)]);
        return Step::ChangeQuorum(change, format!("{name} no longer receives the Raft log"));
    }
    Step::Remove(Command::RemoveMember(id))
}

/// Blocks the removal if the member is the leader or may be alive.
fn check_removable(inputs: &AutopilotInputs<'_>, record: &MemberRecord) -> Option<Step> {
    let (id, name) = (record.id, &record.name);
    if id == inputs.me {
        return Some(Step::Refuse(format!(
            "{name} is the leader: run gcache cluster transfer OTHER first"
        )));
    }
    let peer = inputs.progress.iter().find(|peer| peer.node == id);
    let ticks_since_contact = peer.and_then(|peer| peer.silent_ticks);
    // A replaced member's process may run indefinitely, so it is removed even if alive, to fence it off.
    let alive_ticks = match record.status {
        MemberStatus::Down => DOWN_ALIVE_TICKS,
        MemberStatus::Up | MemberStatus::Joining | MemberStatus::Leaving => ALIVE_TICKS,
    };
    let undecided = || Step::Wait(format!("it is not known yet whether {name} is alive"));
    let has_recent_contact = ticks_since_contact.is_some_and(|ticks| ticks <= alive_ticks);
    if has_recent_contact && record.replaced_by.is_none() {
        // Only a contact after the request proves that the node has not just exited.
        if ticks_since_contact.is_some_and(|ticks| ticks + CONTACT_MARGIN_TICKS >= inputs.led_ticks)
        {
            return Some(undecided());
        }
        return Some(Step::Refuse(format!(
            "{name} is alive: stop it first; it is marked down {} ms after its last contact",
            inputs.state.timing().down_ms
        )));
    }
    match record.status {
        MemberStatus::Down => None,
        MemberStatus::Joining
            if ticks_since_contact.is_none() && inputs.led_ticks <= ALIVE_TICKS =>
        {
            Some(undecided())
        }
        MemberStatus::Joining => None,
        MemberStatus::Up | MemberStatus::Leaving => Some(Step::Wait(format!(
            "{name} is unresponsive but still {}: it can be removed once it is marked down",
            record.status
        ))),
    }
}

/// Removes a voter if enough others remain, and otherwise replaces it with a learner.
fn remove_voter(inputs: &AutopilotInputs<'_>, record: &MemberRecord) -> Step {
    let (id, name) = (record.id, &record.name);
    let quorum = inputs.state.quorum();
    if quorum.is_joint() {
        return Step::Wait("another voter change is in progress".into());
    }
    let remaining: Vec<_> = quorum.voters.iter().copied().filter(|v| *v != id).collect();
    if remaining.len() >= MIN_VOTERS {
        let change = change([(id, QuorumRole::Removed)]);
        return Step::ChangeQuorum(change, format!("{name} is no longer a voter"));
    }
    if let Some(successor) = candidate(inputs, &remaining) {
        let successor_name = inputs
            .state
            .member(successor)
            .map(|successor| successor.name.to_string());
        let change = change([(successor, QuorumRole::Voter), (id, QuorumRole::Removed)]);
        let description = format!(
            "{} replaced {name} as a voter",
            successor_name.unwrap_or_default()
        );
        return Step::ChangeQuorum(change, description);
    }
    let has_pending_candidate = inputs.state.members().any(|member| {
        let is_voter = quorum.is_voter(member.id);
        let peer = inputs.progress.iter().find(|peer| peer.node == member.id);
        let ticks_since_contact = peer.and_then(|peer| peer.silent_ticks);
        !is_voter && ticks_since_contact.is_some_and(|ticks| ticks <= ALIVE_TICKS)
    });
    if has_pending_candidate {
        return Step::Wait(format!(
            "the member that will replace {name} as a voter has not caught up yet"
        ));
    }
    Step::Refuse(format!(
        "{name} is a voter, and at least {MIN_VOTERS} voters are required: start a replacement node, wait a few \
         seconds for it to become a voter, then try again"
    ))
}

/// Reassigns the partitions of which the member is owner or standby. Also marks it down, which excludes it from later
/// plans.
fn reassign_partitions(state: &State, record: &MemberRecord) -> Option<Step> {
    let (id, name) = (record.id, &record.name);
    let involves_member = |assignment: &crate::topology::Assignment| {
        [assignment.owner, assignment.standby].contains(&Some(id))
            || assignment.move_to.is_some_and(|moving| moving.to == id)
    };
    let partition_count = state
        .table()
        .iter()
        .filter(|(_, assignment)| involves_member(assignment))
        .count();
    if let Some(command) = state.plan_fail_over(id) {
        let description = match partition_count {
            0 => format!("{name} is down"),
            partition_count => {
                format!("{name} is down, its {partition_count} partitions were reassigned")
            }
        };
        return Some(Step::Propose(command, description));
    }
    let is_any_member_up = state
        .members()
        .any(|member| member.status == MemberStatus::Up);
    match (partition_count, is_any_member_up) {
        (0, _) => None,
        (_, true) => Some(Step::Wait(format!(
            "{partition_count} partitions of {name} are being moved between other members"
        ))),
        (_, false) => Some(Step::Refuse(format!(
            "no member is up to take over the {partition_count} partitions of {name}: start a node first"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::fixtures::{named, status};
    use crate::topology::leader::inputs::TermObservations;
    use crate::topology::model::quorum::Progress;
    use crate::topology::model::quorum::Quorum;
    use gcache_types::ids::ClusterId;

    /// Members 1 to `members`, all up. The first `voters` of them are voters and the others learners.
    fn state(members: u64, voters: u64) -> State {
        let mut state = State::founded(ClusterId(1), named("n1"));
        for n in 2..=members {
            state
                .apply(&Command::Join(named(&format!("n{n}"))))
                .unwrap();
            state.apply(&status(n, MemberStatus::Up)).unwrap();
        }
        state.set_quorum(Quorum {
            voters: (1..=voters).map(NodeId).collect(),
            learners: (voters + 1..=members).map(NodeId).collect(),
            ..Quorum::default()
        });
        if let Some(plan) = state.plan_assign() {
            state.apply(&plan).unwrap();
        }
        state
    }

    fn down(state: &mut State, id: u64) {
        let command = state.plan_fail_over(NodeId(id)).unwrap();
        state.apply(&command).unwrap();
    }

    /// The next step for member `id` when all members except `unresponsive` are responsive.
    fn step(state: &State, unresponsive: &[u64], id: u64) -> Step {
        let peer = |id: NodeId| Progress {
            node: id,
            matched: 100,
            is_replicating: true,
            silent_ticks: Some(if unresponsive.contains(&id.0) { 500 } else { 1 }),
        };
        let progress: Vec<_> = state.members().map(|member| peer(member.id)).collect();
        let inputs = AutopilotInputs {
            me: NodeId(1),
            state,
            last_index: 100,
            progress: &progress,
            led_ticks: 10,
            noted: TermObservations::default(),
        };
        next(&inputs, NodeId(id))
    }

    /// Applies steps until none is left. Returns their descriptions and the final step.
    fn steps(state: &mut State, id: u64) -> (Vec<String>, Step) {
        let mut descriptions = Vec::new();
        loop {
            assert!(descriptions.len() < 9, "{descriptions:?}");
            match step(state, &[id], id) {
                Step::Propose(command, description) => {
                    state.apply(&command).unwrap();
                    descriptions.push(description);
                }
                Step::Remove(command) => {
                    state.apply(&command).unwrap();
                }
                Step::ChangeQuorum(change, description) => {
                    state.may_change_quorum(&change).unwrap();
                    let mut quorum = state.quorum().clone();
                    quorum.voters = quorum.voters_after(&change);
                    for (id, _) in change.changes {
                        quorum.learners.remove(&id);
                    }
                    state.set_quorum(quorum);
                    descriptions.push(description);
                }
                final_step => return (descriptions, final_step),
            }
        }
    }

    fn assert_refused(step: Step, description: &str) {
        let Step::Refuse(reason) = step else {
            panic!("{step:?}");
        };
        assert!(reason.contains(description), "{reason}");
    }

    #[test]
    fn a_learner_that_is_down_is_removed() {
        let mut four_members = state(4, 3);
        down(&mut four_members, 4);
        let (descriptions, final_step) = steps(&mut four_members, 4);
        assert_eq!(descriptions, ["n4 no longer receives the Raft log"]);
        assert_eq!(final_step, Step::AlreadyRemoved);
        assert!(four_members.is_tombstone(NodeId(4)));
        // A second request has the same outcome.
        assert_eq!(step(&four_members, &[], 4), Step::AlreadyRemoved);
    }

    #[test]
    fn a_learner_replaces_a_removed_voter() {
        let mut four_members = state(4, 3);
        down(&mut four_members, 2);
        let (descriptions, final_step) = steps(&mut four_members, 2);
        assert_eq!(descriptions, ["n4 replaced n2 as a voter"]);
        assert_eq!(final_step, Step::AlreadyRemoved);
        assert_eq!(four_members.quorum().voters.len(), 3);
    }

    #[test]
    fn a_required_voter_is_not_removed() {
        let mut three_members = state(3, 3);
        down(&mut three_members, 2);
        assert_refused(step(&three_members, &[2], 2), "start a replacement node");
        // An unresponsive learner is not a candidate.
        let mut four_members = state(4, 3);
        down(&mut four_members, 2);
        assert_refused(
            step(&four_members, &[2, 4], 2),
            "at least 3 voters are required",
        );
        // The removal waits for a member that is catching up.
        let mut with_joiner = state(3, 3);
        down(&mut with_joiner, 2);
        with_joiner.apply(&Command::Join(named("n4"))).unwrap();
        assert!(matches!(step(&with_joiner, &[2], 2), Step::Wait(_)));
        // With four or five voters, no replacement is needed.
        let mut four_voters = state(4, 4);
        down(&mut four_voters, 2);
        assert_eq!(steps(&mut four_voters, 2).0, ["n2 is no longer a voter"]);
    }

    #[test]
    fn no_member_is_removed_while_the_ring_is_paused() {
        let mut four_members = state(4, 3);
        down(&mut four_members, 4);
        four_members.apply(&Command::SetPaused(true)).unwrap();
        assert_refused(step(&four_members, &[4], 4), "run gcache ring resume first");
        four_members.apply(&Command::SetPaused(false)).unwrap();
        assert_eq!(steps(&mut four_members, 4).1, Step::AlreadyRemoved);
    }

    #[test]
    fn the_leader_or_a_live_member_is_not_removed() {
        let mut four_members = state(4, 3);
        assert_refused(step(&four_members, &[], 1), "gcache cluster transfer");
        assert_refused(step(&four_members, &[], 4), "is alive: stop it first");
        assert!(matches!(step(&four_members, &[4], 4), Step::Wait(_)));
        down(&mut four_members, 4);
        assert_refused(step(&four_members, &[], 4), "is alive: stop it first");
        assert_refused(step(&four_members, &[], 9), "member 9 does not exist");
        // A replaced member is removed even if it is alive.
        four_members.apply(&Command::Join(named("n4"))).unwrap();
        assert!(matches!(
            step(&four_members, &[], 4),
            Step::ChangeQuorum(..)
        ));
    }

    #[test]
    fn a_silent_joining_member_is_removed_once_its_silence_is_certain() {
        let mut four_members = state(3, 3);
        four_members.apply(&Command::Join(named("n4"))).unwrap();
        let step_without_contact = |led_ticks| {
            let inputs = AutopilotInputs {
                me: NodeId(1),
                state: &four_members,
                last_index: 100,
                progress: &[],
                led_ticks,
                noted: TermObservations::default(),
            };
            next(&inputs, NodeId(4))
        };
        assert!(matches!(step_without_contact(ALIVE_TICKS), Step::Wait(_)));
        let Step::Propose(Command::FailOver(_), description) =
            step_without_contact(ALIVE_TICKS + 1)
        else {
            panic!("expected a failover first");
        };
        assert_eq!(description, "n4 is down");
        assert_eq!(steps(&mut four_members, 4).1, Step::AlreadyRemoved);
    }

    #[test]
    fn the_members_partitions_are_reassigned_first() {
        let mut four_members = state(4, 3);
        // Marked down without a failover, as an older admin tool might do.
        four_members.apply(&status(4, MemberStatus::Down)).unwrap();
        let (descriptions, final_step) = steps(&mut four_members, 4);
        assert!(
            descriptions[0].starts_with("n4 is down, its "),
            "{descriptions:?}"
        );
        assert_eq!(final_step, Step::AlreadyRemoved);
        assert_eq!(four_members.table().owned_by(NodeId(4)), 0);
        let mut none_up = state(4, 3);
        for n in [1, 2, 3] {
            none_up.apply(&status(n, MemberStatus::Leaving)).unwrap();
        }
        none_up.apply(&status(4, MemberStatus::Down)).unwrap();
        assert_refused(step(&none_up, &[4], 4), "no member is up");
    }
}
