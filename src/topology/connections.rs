//! Shares the connections out that a cluster may have to each server of its origin. Pure.
//!
//! At no moment do all members together have more than the operator allows, whoever joins, stops or hangs. The state
//! has two numbers for each member ([`Share`]): how many it may open, and how many it may still have by an earlier
//! share. The sum of the latter is never raised above the budget. So a share shrinks first; the member closes what it has
//! beyond it and reports the epoch that it keeps to ([`Connections`]); only then another share grows. A member that is
//! silent keeps what it has until it is removed. A newcomer gets its first share with the entry by which it joins.
//!
//! A process that starts again on an old state could have a larger share than it has given back. So it has no more than
//! one connection until it holds a lease: by then it has applied all that it ever reported.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::ids::{Epoch, NodeId};
use crate::topology::commands::{Command, NewShare, ShareConnections};
use crate::topology::model::connections::{SPARE, Share};
use crate::topology::model::member::{MemberRecord, MemberStatus};
use crate::topology::state::State;

/// What a member reports of its connections to the servers of its origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Connections {
    /// It has no more to any server than its share of this epoch allows, and opens no more; 0 before it has had a lease.
    pub keeps_to: Epoch,
    /// How many it would use: 0 if its origin needs none.
    pub wanted: u32,
}

/// How many connections to each server `member` may have by a state that it has applied; none: as many as its own
/// settings say, because the cluster does not share them yet. `has_had_lease`: since its process started.
#[must_use]
pub fn allowed(state: &State, member: NodeId, has_had_lease: bool) -> Option<u32> {
    let Some(record) = state.member(member) else {
        return Some(0);
    };
    if !state.shares_connections() {
        return None;
    }
    Some(match has_had_lease {
        true => record.share.most,
        false => record.share.most.min(1),
    })
}

/// A member while the shares are planned.
struct Part {
    id: NodeId,
    before: Share,
    most: u32,
    held: u32,
    /// How many it would use, if its share may change now.
    wanted: Option<u32>,
    /// How many more it needs as the change reader or its spare.
    reserved: u32,
}

impl Part {
    /// What is known of a member. `reported`: what this start of it has reported.
    fn of(record: &MemberRecord, reported: Option<&Connections>, reserved: u32) -> Self {
        let share = record.share;
        let has_complied = reported.is_some_and(|reported| reported.keeps_to >= share.since);
        let is_here = match record.status {
            MemberStatus::Joining | MemberStatus::Up => true,
            // One that was silent before it had any may come back.
            MemberStatus::Down => share.most == 0 && record.replaced_by.is_none(),
            MemberStatus::Leaving => false,
        };
        let wanted = reported.map(|reported| reported.wanted);
        Self {
            id: record.id,
            before: share,
            most: share.most,
            held: if has_complied { share.most } else { share.held },
            wanted: wanted.filter(|wanted| is_here && *wanted > 0),
            reserved,
        }
    }

    fn missing(&self, target: u32) -> u32 {
        target.saturating_sub(self.most)
    }
}

/// The next change of the shares, if there is one to make. `reports` has what the present starts of members have
/// reported.
#[must_use]
pub fn plan(state: &State, reports: &BTreeMap<NodeId, Connections>) -> Option<Command> {
    if !state.shares_connections() {
        return None;
    }
    let budget = state.connections();
    let mut parts: Vec<Part> = state
        .members()
        .map(|record| {
            let reserved = state.changes().reserved_connections(record.id);
            Part::of(record, reports.get(&record.id), reserved)
        })
        .collect();
    let fixed = parts.iter().filter(|part| part.wanted.is_none());
    let fixed: u32 = fixed.map(|part| part.held).sum();
    let targets = fair(&parts, budget.saturating_sub(fixed));
    let held: u32 = parts.iter().map(|part| part.held).sum();
    let free = budget.saturating_sub(held);
    let missing: u32 = parts
        .iter()
        .zip(&targets)
        .map(|(part, target)| part.missing(*target))
        .sum();
    if missing + SPARE > free {
        // Nobody gives up what nobody needs.
        for (part, target) in parts.iter_mut().zip(&targets) {
            if part.wanted.is_some() && part.most > *target {
                part.most = *target;
            }
        }
    }
    grow(&mut parts, &targets, free);
    command(state, &parts)
}

/// Gives `free` connections to those that are furthest from nothing last.
fn grow(parts: &mut [Part], targets: &[u32], mut free: u32) {
    let mut needy: Vec<usize> = (0..parts.len()).collect();
    needy.sort_by_key(|at| parts[*at].most);
    // One for each before any has more.
    for at_most in [1, u32::MAX] {
        for at in &needy {
            let (part, target) = (&mut parts[*at], targets[*at].min(at_most));
            // What it may still have is its own already.
            let more = part.missing(target).min(free + part.held - part.most);
            part.most += more;
            free -= part.most.saturating_sub(part.held);
            part.held = part.held.max(part.most);
        }
    }
}

/// The fair share of each member whose share may change; of the others what they have. First one for each, those before
/// the others that have some; then what the change reader and its spare need; then as much more for each as it wants and as
/// is left.
fn fair(parts: &[Part], room: u32) -> Vec<u32> {
    let mut targets: Vec<u32> = parts.iter().map(|part| part.most).collect();
    let mut takers: Vec<(u32, usize)> = parts
        .iter()
        .enumerate()
        .filter_map(|(at, part)| Some((part.wanted?, at)))
        .collect();
    takers.sort_by_key(|(_, at)| (parts[*at].most == 0, *at));
    let ones = u32::try_from(takers.len()).unwrap_or(u32::MAX).min(room);
    for (number, (_, at)) in takers.iter().enumerate() {
        let has_one = (number as u64) < u64::from(ones) || parts[*at].most > 0;
        targets[*at] = u32::from(has_one);
    }
    let mut left = room - ones;
    // The reader needs more than the spare, and comes first.
    takers.sort_by_key(|(_, at)| Reverse(parts[*at].reserved));
    for (_, at) in &takers {
        let reserved = parts[*at].reserved.min(left);
        targets[*at] += reserved;
        left -= reserved;
    }
    left = left.saturating_sub(SPARE);
    takers.sort_unstable();
    for (number, (wanted, at)) in takers.iter().enumerate() {
        let others = u32::try_from(takers.len() - number).unwrap_or(u32::MAX);
        let more = (left / others).min(wanted - 1);
        let more = if targets[*at] > 0 { more } else { 0 };
        targets[*at] += more;
        left -= more;
    }
    targets
}

/// The command that makes the shares so; none if they are.
fn command(state: &State, parts: &[Part]) -> Option<Command> {
    let is_changed = |part: &&Part| (part.before.most, part.before.held) != (part.most, part.held);
    let changed = parts.iter().filter(is_changed);
    let shares: Vec<NewShare> = changed
        .map(|part| NewShare {
            id: part.id,
            most: part.most,
            held: part.held,
        })
        .collect();
    let expected = state.epoch();
    let is_change = !shares.is_empty();
    is_change.then_some(Command::ShareConnections(ShareConnections {
        expected,
        shares,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ClusterId, Incarnation};
    use crate::topology::commands::{Agreed, SetStatus};
    use crate::topology::fixtures::named;
    use crate::topology::state::Founding;

    /// Members that use all that they may.
    struct Cluster {
        state: State,
        reports: BTreeMap<NodeId, Connections>,
        wanted: u32,
    }

    impl Cluster {
        fn of(members: u64, budget: u32, wanted: u32) -> Self {
            let mut cluster = Self {
                state: State::found(Founding {
                    cluster: ClusterId(1),
                    supersedes: Vec::new(),
                    settings: Agreed::ours(),
                    first: named("n1"),
                }),
                reports: BTreeMap::new(),
                wanted,
            };
            cluster.apply(&Command::SetConnections(budget));
            for id in 2..=members {
                cluster.join(id);
            }
            cluster
        }

        fn apply(&mut self, command: &Command) {
            self.state.apply(command).expect("it may be done");
        }

        fn join(&mut self, id: u64) {
            self.apply(&Command::Join(named(&format!("n{id}"))));
        }

        /// All but `silent` keep to their shares and say so.
        fn comply(&mut self, silent: &[u64]) {
            let epoch = self.state.epoch();
            for member in self.state.members() {
                if !silent.contains(&member.id.0) {
                    let wanted = self.wanted;
                    let report = Connections {
                        keeps_to: epoch,
                        wanted,
                    };
                    self.reports.insert(member.id, report);
                }
            }
        }

        /// Takes one step after the other, each when all but `silent` keep to the last. Returns the shares.
        fn settle(&mut self, silent: &[u64]) -> Vec<u32> {
            for _ in 0..9 {
                self.comply(silent);
                let Some(command) = plan(&self.state, &self.reports) else {
                    return self.shares();
                };
                let before = self.held();
                self.apply(&command);
                assert!(self.held() <= before.max(self.state.connections()));
            }
            panic!("it goes round in circles: {:?}", self.shares());
        }

        fn shares(&self) -> Vec<u32> {
            let shares = self.state.members().map(|member| member.share.most);
            shares.collect()
        }

        fn held(&self) -> u32 {
            self.state.members().map(|member| member.share.held).sum()
        }
    }

    #[test]
    fn each_has_what_it_wants_or_as_much_as_the_others() {
        for (members, budget, wanted, expected) in [
            (1, 80, 8, vec![8]),
            (3, 80, 8, vec![8, 8, 8]),
            (3, 80, 50, vec![26, 26, 26]),
            (3, 5, 50, vec![1, 1, 1]),
            (4, 60, 16, vec![14, 14, 15, 15]),
            (12, 60, 8, vec![4, 4, 5, 5, 5, 5, 5, 5, 5, 5, 5, 5]),
        ] {
            let mut cluster = Cluster::of(members, budget, wanted);
            assert_eq!(cluster.settle(&[]), expected, "{members} {budget} {wanted}");
        }
    }

    #[test]
    fn nobody_grows_before_the_others_have_shrunk() {
        let mut cluster = Cluster::of(2, 20, 30);
        assert_eq!(cluster.settle(&[]), [9, 9]);
        cluster.join(3);
        // One is left of the two that were kept for it.
        assert_eq!(cluster.shares(), [9, 9, 1]);
        assert_eq!(
            cluster.settle(&[1]),
            [6, 6, 5],
            "what 1 holds is no other's"
        );
        assert_eq!(cluster.held(), 20);
        assert_eq!(cluster.settle(&[]), [6, 6, 6]);
    }

    #[test]
    fn what_a_silent_member_has_is_free_only_when_it_is_removed() {
        let mut cluster = Cluster::of(3, 32, 30);
        assert_eq!(cluster.settle(&[]), [10, 10, 10]);
        let down = Command::SetStatus(SetStatus {
            id: NodeId(3),
            status: MemberStatus::Down,
            incarnation: Incarnation(1),
        });
        cluster.apply(&down);
        assert_eq!(cluster.settle(&[3]), [10, 10, 10]);
        cluster.apply(&Command::RemoveMember(NodeId(3)));
        assert_eq!(cluster.settle(&[]), [15, 15]);
    }

    #[test]
    fn a_smaller_budget_takes_from_all_and_members_for_whom_there_is_none_wait() {
        let mut cluster = Cluster::of(4, 50, 30);
        assert_eq!(cluster.settle(&[]), [12, 12, 12, 12]);
        cluster.apply(&Command::SetConnections(6));
        assert_eq!(cluster.settle(&[]), [1, 1, 1, 1]);
        for id in 5..=7 {
            cluster.join(id);
        }
        assert_eq!(cluster.settle(&[]), [1, 1, 1, 1, 1, 1, 0]);
        // It is silent for a while meanwhile, and back.
        cluster.apply(&Command::SetStatus(SetStatus {
            id: NodeId(7),
            status: MemberStatus::Down,
            incarnation: Incarnation(1),
        }));
        cluster.apply(&Command::SetConnections(9));
        assert_eq!(cluster.settle(&[]), [1; 7]);
    }

    #[test]
    fn a_process_has_one_connection_until_it_holds_a_lease() {
        let mut cluster = Cluster::of(2, 80, 30);
        let allowed = |cluster: &Cluster, id, has_had_lease| {
            allowed(&cluster.state, NodeId(id), has_had_lease)
        };
        assert_eq!(allowed(&cluster, 1, false), Some(1));
        assert_eq!(allowed(&cluster, 1, true), Some(8));
        assert_eq!(allowed(&cluster, 3, true), Some(0), "it is no member yet");
        cluster.state.set_version(4);
        assert_eq!(allowed(&cluster, 1, true), None);
        assert_eq!(plan(&cluster.state, &cluster.reports), None);
    }
}
