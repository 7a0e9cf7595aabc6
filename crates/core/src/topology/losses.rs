//! The fault tolerance summary shown by `gcache cluster status`. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::model::member::{MemberRecord, MemberStatus};
use super::state::State;
use gcache_types::ids::NodeId;

/// The failures that a cluster can tolerate without losing its quorum or the only copy of cached data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Losses {
    /// The number of arbitrary voter failures tolerated. `None` if the quorum is already lost.
    pub voters: Option<usize>,
    /// Summary lines: the voter failure tolerance, followed by any warnings.
    pub lines: Vec<String>,
}

/// Computes the fault tolerance of `state`, counting unreachable members as failed.
pub fn losses(state: &State, is_reachable: impl Fn(NodeId) -> bool) -> Losses {
    let is_up = |id: NodeId| {
        let status = state.member(id).map(|member| member.status);
        matches!(status, Some(MemberStatus::Up | MemberStatus::Leaving)) && is_reachable(id)
    };
    let quorum = state.quorum();
    // A joint configuration needs a majority of both voter sets.
    let voter_sets = [&quorum.voters, &quorum.outgoing];
    let voter_sets = voter_sets
        .into_iter()
        .filter(|voter_set| !voter_set.is_empty());
    let tolerated_failures = |voter_set: &BTreeSet<NodeId>| {
        let up = voter_set.iter().filter(|id| is_up(**id)).count();
        up.checked_sub(voter_set.len() / 2 + 1)
    };
    let voters = voter_sets.clone().map(tolerated_failures).min().flatten();
    let mut lines = vec![match voters {
        None => "quorum lost: no changes can be committed".to_owned(),
        Some(0) => "tolerates no voter failures".to_owned(),
        Some(1) => "tolerates one voter failure".to_owned(),
        Some(failures) => format!("tolerates {} voter failures", number(failures)),
    }];
    if quorum.is_joint() {
        lines.push("a voter change is in progress".to_owned());
    }
    let up: Vec<&MemberRecord> = state.members().filter(|member| is_up(member.id)).collect();
    let count = quorum.voters.len();
    if count < 3 && up.len() > count {
        lines.push(format!(
            "{} members are up, but the cluster has only {} voter{}",
            number(up.len()),
            number(count),
            if count == 1 { "" } else { "s" }
        ));
    }
    let votes_last = |id: &&NodeId| state.member(**id).is_some_and(|member| member.votes_last);
    let non_preferred = quorum.voters.iter().filter(votes_last).count();
    if non_preferred > 0 {
        let (non_preferred, total) = (number(non_preferred), number(count));
        lines.push(format!(
            "{non_preferred} of {total} voters will be replaced once preferred nodes can vote (raft.may_vote)"
        ));
    }
    // Zone warnings are redundant if no voter failure is tolerated.
    if voters > Some(0) {
        lines.extend(zones(state, &quorum.voters, is_up));
    }
    lines.extend(copies(state));
    Losses { voters, lines }
}

/// Returns a warning for each zone whose failure would lose the quorum.
fn zones(state: &State, voters: &BTreeSet<NodeId>, is_up: impl Fn(NodeId) -> bool) -> Vec<String> {
    let up = voters.iter().filter(|id| is_up(**id));
    let up: Vec<_> = up.filter_map(|id| state.member(*id)).collect();
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    for member in &up {
        *zones.entry(member.zone.as_str()).or_default() += 1;
    }
    let majority = voters.len() / 2 + 1;
    let is_fatal = |in_zone: usize| up.len() - in_zone < majority;
    let fatal = zones.iter().filter(|(_, in_zone)| is_fatal(**in_zone));
    let line = |(zone, in_zone): (&&str, &usize)| {
        if *in_zone == up.len() {
            format!("all voters are in zone {zone}")
        } else {
            let (zone_voters, total) = (number(*in_zone), number(voters.len()));
            format!("{zone_voters} of {total} voters are in zone {zone}")
        }
    };
    fatal.map(line).collect()
}

/// Returns warnings for partitions without a standby or without copies.
fn copies(state: &State) -> Vec<String> {
    let mut lines = Vec::new();
    let assignments = || state.table().iter().map(|(_, assignment)| assignment);
    let no_standby = assignments().filter(|assignment| assignment.standby.is_none());
    let no_standby = no_standby.count();
    if no_standby > 0 {
        lines.push(format!("{no_standby} partitions have no standby"));
    } else if state.has_copies() {
        let without_copies = assignments().filter(|assignment| !assignment.copies.are_kept);
        match without_copies.count() {
            0 => {}
            without_copies => lines.push(format!(
                "{without_copies} partitions have only one copy of their values"
            )),
        }
    }
    lines
}

/// Formats a number, spelling out 0 to 5 as words.
fn number(number: usize) -> String {
    const WORDS: [&str; 6] = ["no", "one", "two", "three", "four", "five"];
    let word = WORDS.get(number).map(ToString::to_string);
    word.unwrap_or_else(|| number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::commands::{Command, Joiner, SetStatus};
    use crate::topology::fixtures::named;
    use crate::topology::model::member::Zone;
    use crate::topology::model::quorum::Quorum;
    use gcache_types::ids::{ClusterId, Incarnation};

    /// One member per entry in `zones`, of which the first `voters` vote. Zone "spot" has non-preferred voters.
    fn members(zones: &[&str], voters: u64) -> State {
        let joiner = |number: usize| Joiner {
            zone: Zone::new(zones[number - 1]),
            votes_last: zones[number - 1] == "spot",
            ..named(&format!("node-{number}"))
        };
        let mut state = State::founded(ClusterId(1), joiner(1));
        for number in 2..=zones.len() {
            state.apply(&Command::Join(joiner(number))).unwrap();
            let up = SetStatus {
                id: NodeId(number as u64),
                status: MemberStatus::Up,
                incarnation: Incarnation(1),
            };
            state.apply(&Command::SetStatus(up)).unwrap();
        }
        // A single member already owns all partitions.
        if let Some(plan) = state.plan_assign() {
            state.apply(&plan).unwrap();
        }
        state.quorum = Quorum {
            voters: (1..=voters).map(NodeId).collect(),
            ..Quorum::default()
        };
        state
    }

    #[test]
    fn possible_losses_are_described() {
        let (tolerates_one, tolerates_none) =
            ("tolerates one voter failure", "tolerates no voter failures");
        let quorum_lost = "quorum lost: no changes can be committed";
        let no_standby = "4096 partitions have no standby";
        let none: &[u64] = &[];
        for (zones, voters, unreachable, tolerated_failures, lines) in [
            (
                &["a"][..],
                1,
                none,
                Some(0),
                &[tolerates_none, no_standby][..],
            ),
            (
                &["a", "b"],
                1,
                &[],
                Some(0),
                &[
                    tolerates_none,
                    "two members are up, but the cluster has only one voter",
                ],
            ),
            (&["a", "b", "c"], 3, &[], Some(1), &[tolerates_one]),
            (
                &["a", "b", "b"],
                3,
                &[],
                Some(1),
                &[tolerates_one, "two of three voters are in zone b"],
            ),
            (
                &["a", "a", "a"],
                3,
                &[],
                Some(1),
                &[tolerates_one, "all voters are in zone a"],
            ),
            (
                &["a", "b", "c", "a", "b"],
                5,
                &[],
                Some(2),
                &["tolerates two voter failures"],
            ),
            (
                &["a", "b", "spot"],
                3,
                &[],
                Some(1),
                &[
                    tolerates_one,
                    "one of three voters will be replaced once preferred nodes can vote (raft.may_vote)",
                ],
            ),
            (&["a", "b", "c"], 3, &[3], Some(0), &[tolerates_none]),
            (&["a", "b", "c"], 3, &[2, 3], None, &[quorum_lost]),
        ] {
            let state = members(zones, voters);
            let actual = losses(&state, |id| !unreachable.contains(&id.0));
            let lines = lines.iter().map(ToString::to_string).collect();
            let voters = tolerated_failures;
            assert_eq!(
                actual,
                Losses { voters, lines },
                "{zones:?} {unreachable:?}"
            );
        }
    }
}
