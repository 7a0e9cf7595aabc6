//! Decides whether a delete or expire is acknowledged, waits or fails. Pure.
//!
//! The value is dropped before the conditions are checked, so that they cover both the drop and the acknowledgement.
//! After a wait, they are checked again under the current view.
//!
//! ```text
//! drop → after_drop → Acknowledge
//!                   → WaitForReceipts → after_receipts → Acknowledge, GiveUp, or again from the drop
//!                   → WaitToAct       → after_arrival  → GiveUp, or again from the drop
//! ```

use std::time::Duration;

use super::authority::{Authority, LeaseState};
use crate::cache::{AckStatus, Role};
use crate::topology::model::group::CacheGroup;
use crate::topology::view::{PartitionRole, Role as ViewRole, Route};
use gcache_types::ids::Millis;

/// Timeout for a delete to wait for ownership to settle and for other members to apply it. An ownership change settles
/// within 1 s, or 3 s after the loss of the leader.
pub(crate) const ARRIVAL_PATIENCE: Duration = Duration::from_secs(4);

/// Timeout for a delete to wait for a lease. Longer than a normal leader election.
pub(crate) const ISOLATED_PATIENCE: Duration = Duration::from_secs(1);

/// The next step after dropping the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterDrop {
    /// Acknowledge the delete.
    Acknowledge,
    /// Wait for acknowledgments from the other holders of the key. The timeout applies to members, not to frontends.
    WaitForReceipts(Duration),
    /// Wait, with this timeout, until the member is the active owner.
    WaitToAct(Duration),
}

/// The next step after a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterWait {
    /// Acknowledge the delete.
    Acknowledge,
    /// Retry under the current view, in which the key may have another owner.
    Again,
    /// The delete is not acknowledged, for this reason.
    GiveUp(Unsettled),
}

/// Why a delete is not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsettled {
    /// The member holds no lease.
    Isolated,
    /// The member's ownership is not yet settled.
    Arriving,
    /// Another member that holds the key has not acknowledged the delete.
    Unheard,
}

/// Returns the route used to check a delete. Its `since` is the epoch that must be settled to rule out a former owner
/// or a former standby with copies of the group.
#[must_use]
pub fn effective_route(placement: &PartitionRole, group: Option<&CacheGroup>) -> Route {
    let copies_since = match group {
        // This group has no copies, and the copies of other groups do not matter.
        Some(group) if group.definition.copies == 1 => group.copies_since,
        Some(_) | None => placement.copies.since,
    };
    let route = placement.route;
    let since = route.since.max(copies_since);
    Route { since, ..route }
}

/// Returns the next step after the drop.
///
/// - `authority`: the owner's authority for the route from `effective_route`.
/// - `has_other_holders`: other members or near caches must apply the delete.
/// - `is_latest`: the view used for the drop is still current.
#[must_use]
pub fn after_drop(authority: Authority, has_other_holders: bool, is_latest: bool) -> AfterDrop {
    match authority {
        // With an outdated view, the value may have been dropped after the partition was sent to its new owner.
        Authority::Acts if is_latest && !has_other_holders => AfterDrop::Acknowledge,
        Authority::Acts => AfterDrop::WaitForReceipts(ARRIVAL_PATIENCE),
        Authority::Arrives | Authority::TakesOver => AfterDrop::WaitToAct(ARRIVAL_PATIENCE),
        // The member may have just started, or its cluster may have lost its leader.
        Authority::Isolated => AfterDrop::WaitToAct(ISOLATED_PATIENCE),
    }
}

/// Returns the next step after waiting for receipts. `is_settled` is the current result of `is_settled`, and
/// `has_timed_out` means that the timeout has expired.
///
/// If a feed has ended, its move has completed, was cancelled or is about to be. Each case ends in a commit, so a retry
/// can succeed.
#[must_use]
pub fn after_receipts(status: AckStatus, is_settled: bool, has_timed_out: bool) -> AfterWait {
    match status {
        AckStatus::Applied if is_settled => AfterWait::Acknowledge,
        AckStatus::Applied => AfterWait::Again,
        AckStatus::Waits | AckStatus::Ended(_) if has_timed_out => {
            AfterWait::GiveUp(Unsettled::Unheard)
        }
        AckStatus::Waits | AckStatus::Ended(_) => AfterWait::Again,
    }
}

/// Returns the next step after waiting to become active. `authority` is as of the end of the wait.
#[must_use]
pub fn after_arrival(authority: Authority) -> AfterWait {
    match authority {
        Authority::Acts => AfterWait::Again,
        Authority::Arrives | Authority::TakesOver => AfterWait::GiveUp(Unsettled::Arriving),
        Authority::Isolated => AfterWait::GiveUp(Unsettled::Isolated),
    }
}

/// Whether the member is still the key's active owner under the current view and lease, after the other members have
/// applied the delete. `group` is `None` if the group has been removed.
#[must_use]
pub fn is_settled(
    placement: &PartitionRole,
    group: Option<&CacheGroup>,
    lease: LeaseState,
    now: Millis,
) -> bool {
    let authority = lease.duty(Role::Owner, &effective_route(placement, group), now);
    placement.role == ViewRole::Owner && authority == Authority::Acts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::FeedEndReason;
    use crate::topology::fixtures::table_spec;
    use crate::topology::model::partitions::Copies;
    use gcache_types::ids::{Epoch, GroupId, Partition, Tenure};

    /// A group with `copies` copies since epoch `since`.
    fn group(copies: u8, since: u64) -> CacheGroup {
        let mut definition = table_spec("t", 60);
        definition.copies = copies;
        CacheGroup {
            copies_since: Epoch(since),
            ..CacheGroup::new(GroupId(1), "a".into(), definition)
        }
    }

    /// An owner since epoch 5, of a partition with copies since epoch 8.
    fn placement(role: ViewRole) -> PartitionRole {
        PartitionRole {
            route: Route {
                partition: Partition(7),
                owner: None,
                standby: None,
                tenure: Tenure(5),
                inherits: None,
                since: Epoch(5),
            },
            copies: Copies {
                since: Epoch(8),
                are_kept: true,
            },
            role,
        }
    }

    #[test]
    fn a_delete_waits_for_a_change_of_the_owner_and_of_the_copies_of_its_group() {
        let placement = placement(ViewRole::Owner);
        // The group's copies, the epoch of that setting, and the epoch that must be settled.
        for (copies, since, expected) in [(2, 0, 8), (2, 7, 8), (1, 0, 5), (1, 7, 7), (1, 3, 5)] {
            let group = group(copies, since);
            let actual = effective_route(&placement, Some(&group));
            assert_eq!(actual.since, Epoch(expected), "{copies} since {since}");
        }
        assert_eq!(effective_route(&placement, None).since, Epoch(8));
    }

    #[test]
    fn a_drop_is_acknowledged_at_once_by_a_sole_acting_owner_with_the_latest_view() {
        let receipts = AfterDrop::WaitForReceipts(ARRIVAL_PATIENCE);
        let arrival = AfterDrop::WaitToAct(ARRIVAL_PATIENCE);
        let isolated = AfterDrop::WaitToAct(ISOLATED_PATIENCE);
        // The duty, whether there are other holders, whether the view is current, and the next step.
        let table = [
            (Authority::Acts, false, true, AfterDrop::Acknowledge),
            (Authority::Acts, true, true, receipts),
            (Authority::Acts, false, false, receipts),
            (Authority::Acts, true, false, receipts),
            (Authority::TakesOver, false, true, arrival),
            (Authority::Arrives, false, true, arrival),
            (Authority::Isolated, false, true, isolated),
            (Authority::Isolated, true, false, isolated),
        ];
        for (duty, has_other_holders, is_latest, expected) in table {
            let actual = after_drop(duty, has_other_holders, is_latest);
            assert_eq!(actual, expected, "{duty:?} {has_other_holders} {is_latest}");
        }
    }

    #[test]
    fn a_wait_succeeds_only_if_all_holders_confirmed_and_the_conditions_still_hold() {
        let unacknowledged = AfterWait::GiveUp(Unsettled::Unheard);
        let ended = AckStatus::Ended(FeedEndReason::Broken);
        // The receipt status, whether the conditions hold, whether the wait timed out, and the next step.
        let table = [
            (AckStatus::Applied, true, false, AfterWait::Acknowledge),
            (AckStatus::Applied, true, true, AfterWait::Acknowledge),
            (AckStatus::Applied, false, false, AfterWait::Again),
            (ended, true, false, AfterWait::Again),
            (ended, true, true, unacknowledged),
            (AckStatus::Waits, true, true, unacknowledged),
        ];
        for (status, is_settled, has_timed_out, expected) in table {
            let actual = after_receipts(status, is_settled, has_timed_out);
            assert_eq!(actual, expected, "{status:?} {is_settled} {has_timed_out}");
        }
    }

    #[test]
    fn a_wait_to_act_that_times_out_reports_its_reason() {
        let table = [
            (Authority::Acts, AfterWait::Again),
            (Authority::TakesOver, AfterWait::GiveUp(Unsettled::Arriving)),
            (Authority::Arrives, AfterWait::GiveUp(Unsettled::Arriving)),
            (Authority::Isolated, AfterWait::GiveUp(Unsettled::Isolated)),
        ];
        for (duty, expected) in table {
            assert_eq!(after_arrival(duty), expected, "{duty:?}");
        }
    }

    #[test]
    fn a_delete_completes_if_the_member_has_become_the_acting_owner() {
        use ViewRole::{Neither, Owner, Standby};
        let two = group(2, 0);
        // The role, the group, the settled epoch, the time, and the expected result.
        let table = [
            (Owner, Some(&two), 8, 1_999, true),
            (Owner, Some(&two), 7, 1_999, false),
            (Owner, Some(&two), 8, 2_000, false),
            (Owner, None, 8, 1_999, true),
            (Owner, None, 7, 1_999, false),
            (Standby, Some(&two), 8, 1_999, false),
            (Neither, Some(&two), 8, 1_999, false),
        ];
        for (role, group, settled, now, expected) in table {
            let lease = LeaseState {
                until: Millis(2_000),
                settled: Epoch(settled),
            };
            let actual = is_settled(&placement(role), group, lease, Millis(now));
            assert_eq!(actual, expected, "{role:?} {settled} {now}");
        }
    }
}
