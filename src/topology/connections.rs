//! Allocation of the cluster's per-server origin connection budget to members. Pure.
//!
//! The members never exceed the budget in total, even while some join, stop or hang. Each member's [`Share`] has two
//! numbers: its current limit, and the connections that it may still hold under an earlier limit. The sum of the latter
//! is never raised above the budget. Connections are therefore reallocated in three steps: a share shrinks; the member
//! closes its excess connections and reports the epoch that it complies with ([`Connections`]); another share grows. An
//! unresponsive member keeps its share until it is removed. A new member gets its initial share in the Raft entry that
//! adds it.
//!
//! A process that restarts from a stale state could use connections that it has already released. It is therefore
//! limited to one connection until it holds a lease, by which time it has applied every epoch that it ever reported.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::ids::{Epoch, NodeId};
use crate::topology::commands::{Command, NewShare, ShareConnections};
use crate::topology::model::connections::{SPARE, Share};
use crate::topology::model::member::{MemberRecord, MemberStatus};
use crate::topology::state::State;

/// A member's report on its origin connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Connections {
    /// The epoch whose connection limit the member complies with on every server; 0 before its first lease.
    pub keeps_to: Epoch,
    /// The number of connections requested; 0 if the origin needs none.
    pub wanted: u32,
}

/// Returns the per-server connection limit of `member`, or `None` if the cluster has no shared budget yet and the
/// node's own settings apply. `has_had_lease` is whether the process has held a lease since it started.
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

/// A member's working allocation during planning.
struct Part {
    id: NodeId,
    before: Share,
    most: u32,
    held: u32,
    /// The number of connections requested; `None` if the share is fixed.
    wanted: Option<u32>,
    /// Additional connections required as the change reader or its spare.
    reserved: u32,
}

impl Part {
    /// `reported` is the latest report from the member's current incarnation.
    fn of(record: &MemberRecord, reported: Option<&Connections>, reserved: u32) -> Self {
        let share = record.share;
        let has_complied = reported.is_some_and(|reported| reported.keeps_to >= share.since);
        let is_here = match record.status {
            MemberStatus::Joining | MemberStatus::Up => true,
            // A member that went down before it got a connection needs one to come back up.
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

/// Plans the next change to the shares, if any. `reports` must come from the members' current incarnations.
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
        // Shrink shares only if there are too few free connections.
        for (part, target) in parts.iter_mut().zip(&targets) {
            if part.wanted.is_some() && part.most > *target {
                part.most = *target;
            }
        }
    }
    grow(&mut parts, &targets, free);
    command(state, &parts)
}

/// Distributes `free` connections, smallest share first.
fn grow(parts: &mut [Part], targets: &[u32], mut free: u32) {
    let mut needy: Vec<usize> = (0..parts.len()).collect();
    needy.sort_by_key(|at| parts[*at].most);
    // Give every member one connection before any gets more.
    for at_most in [1, u32::MAX] {
        for at in &needy {
            let (part, target) = (&mut parts[*at], targets[*at].min(at_most));
            // Connections that the member still holds do not come out of `free`.
            let more = part.missing(target).min(free + part.held - part.most);
            part.most += more;
            free -= part.most.saturating_sub(part.held);
            part.held = part.held.max(part.most);
        }
    }
}

/// Computes the target shares; fixed shares keep their current value. The budget is allocated in this order: one
/// connection per member, starting with those that already have one; the reservations of the change reader and its
/// spare; then max-min fair shares of the remainder.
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

/// Builds the command for the changed shares; `None` if none changed.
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

    /// A cluster whose members use their full shares.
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

        /// Reports compliance with the current epoch for all members except `silent`.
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

        /// Applies plans until the shares converge, with all members except `silent` complying. Returns the shares.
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
        // The new member gets one of the two spare connections.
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
        // Member 7 is marked down while it waits, and then resumes reporting.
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
