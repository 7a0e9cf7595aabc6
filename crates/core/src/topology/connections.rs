//! Allocation of the cluster's per-server origin connection budget to members. Pure.
//!
//! The members' total never exceeds the budget, even while members join, stop or hang. Each member's [`Share`] records
//! its current limit, and the number of connections that it may still hold under an earlier limit. The total held is
//! never raised above the budget. Connections are therefore reallocated in three steps: a share shrinks; the member
//! closes its excess connections and reports the epoch that it complies with ([`Connections`]); another share grows. An
//! unresponsive member keeps its share until it is removed. A new member gets its initial share in the Raft entry that
//! adds it.
//!
//! A process that restarts from a stale state could use connections that it has already released. It is therefore
//! limited to one connection until it holds a lease, by which time it has applied every epoch that it ever reported.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::topology::commands::{Command, NewShare, ShareConnections};
use crate::topology::model::connections::{SPARE, Share};
use crate::topology::model::member::{MemberRecord, MemberStatus};
use crate::topology::state::State;
use gcache_types::ids::{Epoch, NodeId};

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
    Some(if has_had_lease {
        record.share.most
    } else {
        record.share.most.min(1)
    })
}

/// A member's working allocation during planning.
struct Allocation {
    id: NodeId,
    previous: Share,
    limit: u32,
    held: u32,
    /// The number of connections requested; `None` if the share is fixed.
    requested: Option<u32>,
    /// Additional connections required as the change reader or its spare.
    reserved: u32,
}

impl Allocation {
    /// `report` is the latest report from the member's current incarnation.
    fn new(record: &MemberRecord, report: Option<&Connections>, reserved: u32) -> Self {
        let share = record.share;
        let has_complied = report.is_some_and(|report| report.keeps_to >= share.since);
        let is_eligible = match record.status {
            MemberStatus::Joining | MemberStatus::Up => true,
            // A member that went down before it was allocated a connection needs one to recover.
            MemberStatus::Down => share.most == 0 && record.replaced_by.is_none(),
            MemberStatus::Leaving => false,
        };
        let requested = report.map(|report| report.wanted);
        Self {
            id: record.id,
            previous: share,
            limit: share.most,
            held: if has_complied { share.most } else { share.held },
            requested: requested.filter(|requested| is_eligible && *requested > 0),
            reserved,
        }
    }

    fn deficit(&self, target: u32) -> u32 {
        target.saturating_sub(self.limit)
    }
}

/// Plans the next change to the shares, if any. `reports` must come from the members' current incarnations.
#[must_use]
pub(crate) fn plan(state: &State, reports: &BTreeMap<NodeId, Connections>) -> Option<Command> {
    if !state.shares_connections() {
        return None;
    }
    let budget = state.connections();
    let mut allocations: Vec<Allocation> = state
        .members()
        .map(|record| {
            let reserved = state.changes().reserved_connections(record.id);
            Allocation::new(record, reports.get(&record.id), reserved)
        })
        .collect();
    let fixed = allocations
        .iter()
        .filter(|allocation| allocation.requested.is_none());
    let fixed: u32 = fixed.map(|allocation| allocation.held).sum();
    let targets = fair_shares(&allocations, budget.saturating_sub(fixed));
    let held: u32 = allocations.iter().map(|allocation| allocation.held).sum();
    let free = budget.saturating_sub(held);
    let total_deficit: u32 = allocations
        .iter()
        .zip(&targets)
        .map(|(allocation, target)| allocation.deficit(*target))
        .sum();
    if total_deficit + SPARE > free {
        // Shrink shares only if there are too few free connections.
        for (allocation, target) in allocations.iter_mut().zip(&targets) {
            if allocation.requested.is_some() && allocation.limit > *target {
                allocation.limit = *target;
            }
        }
    }
    grow(&mut allocations, &targets, free);
    command(state, &allocations)
}

/// Distributes `free` connections, smallest share first.
fn grow(allocations: &mut [Allocation], targets: &[u32], mut free: u32) {
    let mut order: Vec<usize> = (0..allocations.len()).collect();
    order.sort_by_key(|index| allocations[*index].limit);
    // Give every member one connection before any gets more.
    for cap in [1, u32::MAX] {
        for index in &order {
            let (allocation, target) = (&mut allocations[*index], targets[*index].min(cap));
            // Connections that the member still holds do not come out of `free`.
            let extra = allocation
                .deficit(target)
                .min(free + allocation.held - allocation.limit);
            allocation.limit += extra;
            free -= allocation.limit.saturating_sub(allocation.held);
            allocation.held = allocation.held.max(allocation.limit);
        }
    }
}

/// Computes the target shares; fixed shares keep their current value. The budget is allocated in this order: one
/// connection per member, starting with those that already have one; the reservations of the change reader and its
/// spare; then max-min fair shares of the remainder.
fn fair_shares(allocations: &[Allocation], available: u32) -> Vec<u32> {
    let mut targets: Vec<u32> = allocations
        .iter()
        .map(|allocation| allocation.limit)
        .collect();
    let mut claims: Vec<(u32, usize)> = allocations
        .iter()
        .enumerate()
        .filter_map(|(index, allocation)| Some((allocation.requested?, index)))
        .collect();
    claims.sort_by_key(|(_, index)| (allocations[*index].limit == 0, *index));
    let base_total = u32::try_from(claims.len())
        .unwrap_or(u32::MAX)
        .min(available);
    for (position, (_, index)) in claims.iter().enumerate() {
        let gets_connection =
            (position as u64) < u64::from(base_total) || allocations[*index].limit > 0;
        targets[*index] = u32::from(gets_connection);
    }
    let mut remaining = available - base_total;
    // Reserve for the reader first. Its reservation is larger than the spare's.
    claims.sort_by_key(|(_, index)| Reverse(allocations[*index].reserved));
    for (_, index) in &claims {
        let reserved = allocations[*index].reserved.min(remaining);
        targets[*index] += reserved;
        remaining -= reserved;
    }
    remaining = remaining.saturating_sub(SPARE);
    claims.sort_unstable();
    for (position, (requested, index)) in claims.iter().enumerate() {
        let remaining_claims = u32::try_from(claims.len() - position).unwrap_or(u32::MAX);
        let extra = (remaining / remaining_claims).min(requested - 1);
        let extra = if targets[*index] > 0 { extra } else { 0 };
        targets[*index] += extra;
        remaining -= extra;
    }
    targets
}

/// Builds the command for the changed shares; `None` if none changed.
fn command(state: &State, allocations: &[Allocation]) -> Option<Command> {
    let is_changed = |allocation: &&Allocation| {
        (allocation.previous.most, allocation.previous.held) != (allocation.limit, allocation.held)
    };
    let changed = allocations.iter().filter(is_changed);
    let shares: Vec<NewShare> = changed
        .map(|allocation| NewShare {
            id: allocation.id,
            most: allocation.limit,
            held: allocation.held,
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
    use crate::topology::commands::SetStatus;
    use crate::topology::fixtures::named;
    use gcache_types::ids::{ClusterId, Incarnation};

    /// A cluster whose members use their full shares.
    struct Cluster {
        state: State,
        reports: BTreeMap<NodeId, Connections>,
        requested: u32,
    }

    impl Cluster {
        fn new(members: u64, budget: u32, requested: u32) -> Self {
            let mut cluster = Self {
                state: State::founded(ClusterId(1), named("n1")),
                reports: BTreeMap::new(),
                requested,
            };
            cluster.apply(&Command::SetConnections(budget));
            for id in 2..=members {
                cluster.join(id);
            }
            cluster
        }

        fn apply(&mut self, command: &Command) {
            self.state.apply(command).expect("the command is valid");
        }

        fn join(&mut self, id: u64) {
            self.apply(&Command::Join(named(&format!("n{id}"))));
        }

        /// Reports compliance with the current epoch for all members except `unresponsive`.
        fn comply(&mut self, unresponsive: &[u64]) {
            let epoch = self.state.epoch();
            for member in self.state.members() {
                if !unresponsive.contains(&member.id.0) {
                    let report = Connections {
                        keeps_to: epoch,
                        wanted: self.requested,
                    };
                    self.reports.insert(member.id, report);
                }
            }
        }

        /// Applies plans until the shares converge, with all members except `unresponsive` complying. Returns the
        /// shares.
        fn converge(&mut self, unresponsive: &[u64]) -> Vec<u32> {
            for _ in 0..9 {
                self.comply(unresponsive);
                let Some(command) = plan(&self.state, &self.reports) else {
                    return self.shares();
                };
                let before = self.held();
                self.apply(&command);
                assert!(self.held() <= before.max(self.state.connections()));
            }
            panic!("the shares do not converge: {:?}", self.shares());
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
    fn each_member_gets_its_requested_connections_or_an_equal_share() {
        for (members, budget, requested, expected) in [
            (1, 80, 8, vec![8]),
            (3, 80, 8, vec![8, 8, 8]),
            (3, 80, 50, vec![26, 26, 26]),
            (3, 5, 50, vec![1, 1, 1]),
            (4, 60, 16, vec![14, 14, 15, 15]),
            (12, 60, 8, vec![4, 4, 5, 5, 5, 5, 5, 5, 5, 5, 5, 5]),
        ] {
            let mut cluster = Cluster::new(members, budget, requested);
            assert_eq!(
                cluster.converge(&[]),
                expected,
                "{members} {budget} {requested}"
            );
        }
    }

    #[test]
    fn no_share_grows_before_the_others_have_shrunk() {
        let mut cluster = Cluster::new(2, 20, 30);
        assert_eq!(cluster.converge(&[]), [9, 9]);
        cluster.join(3);
        // The new member gets one of the two spare connections.
        assert_eq!(cluster.shares(), [9, 9, 1]);
        assert_eq!(
            cluster.converge(&[1]),
            [6, 6, 5],
            "member 1's connections are not reallocated"
        );
        assert_eq!(cluster.held(), 20);
        assert_eq!(cluster.converge(&[]), [6, 6, 6]);
    }

    #[test]
    fn a_silent_members_connections_are_freed_only_by_its_removal() {
        let mut cluster = Cluster::new(3, 32, 30);
        assert_eq!(cluster.converge(&[]), [10, 10, 10]);
        let down = Command::SetStatus(SetStatus {
            id: NodeId(3),
            status: MemberStatus::Down,
            incarnation: Incarnation(1),
        });
        cluster.apply(&down);
        assert_eq!(cluster.converge(&[3]), [10, 10, 10]);
        cluster.apply(&Command::RemoveMember(NodeId(3)));
        assert_eq!(cluster.converge(&[]), [15, 15]);
    }

    #[test]
    fn a_smaller_budget_shrinks_all_shares_and_members_without_one_wait() {
        let mut cluster = Cluster::new(4, 50, 30);
        assert_eq!(cluster.converge(&[]), [12, 12, 12, 12]);
        cluster.apply(&Command::SetConnections(6));
        assert_eq!(cluster.converge(&[]), [1, 1, 1, 1]);
        for id in 5..=7 {
            cluster.join(id);
        }
        assert_eq!(cluster.converge(&[]), [1, 1, 1, 1, 1, 1, 0]);
        // Member 7 is marked down while it waits, and then resumes reporting.
        cluster.apply(&Command::SetStatus(SetStatus {
            id: NodeId(7),
            status: MemberStatus::Down,
            incarnation: Incarnation(1),
        }));
        cluster.apply(&Command::SetConnections(9));
        assert_eq!(cluster.converge(&[]), [1; 7]);
    }

    #[test]
    fn a_process_has_one_connection_until_it_holds_a_lease() {
        let mut cluster = Cluster::new(2, 80, 30);
        let allowed = |cluster: &Cluster, id, has_had_lease| {
            allowed(&cluster.state, NodeId(id), has_had_lease)
        };
        assert_eq!(allowed(&cluster, 1, false), Some(1));
        assert_eq!(allowed(&cluster, 1, true), Some(8));
        assert_eq!(allowed(&cluster, 3, true), Some(0), "node 3 has not joined");
        cluster.state.set_version(4);
        assert_eq!(allowed(&cluster, 1, true), None);
        assert_eq!(plan(&cluster.state, &cluster.reports), None);
    }
}
