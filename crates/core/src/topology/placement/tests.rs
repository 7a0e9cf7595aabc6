//! Property tests of placement, with random members and random sequences of changes.
//!
//! Fairness and minimality are computed from their definitions, independently of the code under test.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::topology::model::member::{MAX_MEMBERS, MAX_WEIGHT, MemberStatus};
use crate::topology::model::partitions::{Move, moves};
use gcache_types::ids::NodeId;

const P: u128 = PARTITIONS as u128;

pub(super) fn member(id: u64, zone: &str, weight: u32) -> Member {
    Member {
        weight,
        ..Member::up(id, zone)
    }
}

fn equal_members(count: u64, zones: u64) -> Vec<Member> {
    (1..=count)
        .map(|id| member(id, &format!("zone-{}", id % zones), 1))
        .collect()
}

fn up(members: &[Member]) -> impl Iterator<Item = &Member> + Clone {
    members
        .iter()
        .filter(|member| member.status == MemberStatus::Up)
}

/// 1 to 40 shuffled members in 1 to 5 zones, with equal or random weights.
fn any_members() -> impl Strategy<Value = Vec<Member>> {
    (1..=40usize, 1..=5u64, any::<bool>()).prop_flat_map(|(count, zones, equal)| {
        let weight = if equal { 7..=7u32 } else { 1..=100 };
        let zone_and_weight = (0..zones, weight);
        (prop::collection::vec(zone_and_weight, count), any::<u64>()).prop_map(|(rows, salt)| {
            let mut members: Vec<Member> = (1..)
                .zip(rows)
                .map(|(id, (zone, weight))| member(id, &format!("zone-{zone}"), weight))
                .collect();
            members.sort_by_key(|member| rank(salt, Partition(0), member.id));
            members
        })
    })
}

#[derive(Clone, Debug)]
enum Change {
    Join { zone: u64, weight: u32 },
    Leave { member_index: usize },
    GoDown { member_index: usize },
    ComeUp { member_index: usize },
    SetWeight { member_index: usize, weight: u32 },
}

fn any_change() -> impl Strategy<Value = Change> {
    let member_index = || any::<prop::sample::Index>().prop_map(|index| index.index(1 << 20));
    prop_oneof![
        3 => (0..5u64, 1..=100u32).prop_map(|(zone, weight)| Change::Join { zone, weight }),
        2 => member_index().prop_map(|member_index| Change::Leave { member_index }),
        1 => member_index().prop_map(|member_index| Change::GoDown { member_index }),
        1 => member_index().prop_map(|member_index| Change::ComeUp { member_index }),
        2 => (member_index(), 1..=100u32).prop_map(|(member_index, weight)| Change::SetWeight { member_index, weight }),
    ]
}

fn apply(members: &mut Vec<Member>, change: &Change, id: u64) {
    let count = members.len().max(1);
    match *change {
        Change::Join { zone, weight } => {
            members.push(member(id, &format!("zone-{zone}"), weight));
        }
        _ if members.is_empty() => {}
        Change::Leave { member_index } => {
            members.swap_remove(member_index % count);
        }
        Change::GoDown { member_index } => {
            members[member_index % count].status = MemberStatus::Down
        }
        Change::ComeUp { member_index } => members[member_index % count].status = MemberStatus::Up,
        Change::SetWeight {
            member_index,
            weight,
        } => members[member_index % count].weight = weight,
    }
}

fn sum_weights<'a>(members: impl Iterator<Item = &'a Member>) -> u128 {
    members.map(|member| u128::from(member.weight)).sum()
}

/// The minimum number of moves that brings every member within one partition of its exact share.
///
/// A member keeps at most the integer part of its share, plus one if it is rounded up and already has more. The total
/// determines how many members are rounded up.
fn min_moves(members: &[Member], current: &PartitionTable) -> usize {
    let total_weight = sum_weights(up(members));
    if total_weight == 0 {
        return current
            .iter()
            .filter(|(_, assignment)| assignment.owner.is_some())
            .count();
    }
    let (mut kept, mut rounded_up, mut could_keep_one_more) = (0, PARTITIONS, 0);
    for member in up(members) {
        let exact = P * u128::from(member.weight);
        let (floor, remainder) = ((exact / total_weight) as usize, exact % total_weight);
        let held = current.owned_by(member.id);
        kept += held.min(floor);
        rounded_up -= floor;
        could_keep_one_more += usize::from(remainder > 0 && held > floor);
    }
    PARTITIONS - kept - could_keep_one_more.min(rounded_up)
}

fn assert_owners_are_fair(members: &[Member], table: &PartitionTable) {
    let total_weight = sum_weights(up(members));
    let mut owned = 0;
    for member in up(members) {
        let exact = P * u128::from(member.weight);
        let held = table.owned_by(member.id);
        let deviation = (held as u128 * total_weight).abs_diff(exact);
        assert!(
            deviation < total_weight,
            "member {} owns {held}, exact share {exact}/{total_weight}",
            member.id
        );
        owned += held;
    }
    // This implies that no partition is owned by a down or removed member.
    assert_eq!(owned, if total_weight == 0 { 0 } else { PARTITIONS });
}

fn eligible_standbys<'a>(members: &'a [Member], owner: &'a Member) -> Vec<&'a Member> {
    let other_zones: Vec<_> = up(members)
        .filter(|member| member.zone != owner.zone)
        .collect();
    if other_zones.is_empty() {
        return up(members).filter(|member| member.id != owner.id).collect();
    }
    other_zones
}

fn pairs(table: &PartitionTable) -> BTreeMap<(NodeId, NodeId), usize> {
    let mut pairs = BTreeMap::new();
    for (_, assignment) in table.iter() {
        if let (Some(owner), Some(standby)) = (assignment.owner, assignment.standby) {
            *pairs.entry((owner, standby)).or_default() += 1;
        }
    }
    pairs
}

/// Asserts that every standby is eligible, and that the count for each pair of owner and standby, and each standby's
/// total, is within one partition of the exact share.
fn assert_standbys_are_fair(members: &[Member], table: &PartitionTable) {
    let pairs = pairs(table);
    let mut sums: BTreeMap<NodeId, (usize, f64)> = BTreeMap::new();
    let mut standby_partitions = 0;
    for owner in up(members) {
        let owned = table.owned_by(owner.id);
        let eligible_standbys = eligible_standbys(members, owner);
        let total_weight = sum_weights(eligible_standbys.iter().copied());
        for standby in eligible_standbys {
            let count = pairs.get(&(owner.id, standby.id)).copied().unwrap_or(0);
            let exact = owned as u128 * u128::from(standby.weight);
            let deviation = (count as u128 * total_weight).abs_diff(exact);
            let pair = (owner.id, standby.id);
            assert!(
                deviation < total_weight,
                "{pair:?} have {count}, exact share {exact}/{total_weight}"
            );
            let sum = sums.entry(standby.id).or_default();
            sum.0 += count;
            sum.1 += exact as f64 / total_weight as f64;
            standby_partitions += count;
        }
    }
    let expected = if up(members).count() > 1 {
        PARTITIONS
    } else {
        0
    };
    assert_eq!(
        standby_partitions, expected,
        "a standby is not allowed, or is missing"
    );
    for (id, (count, exact)) in sums {
        assert!(
            (count as f64 - exact).abs() < 1.000_001,
            "{id} is the standby of {count} partitions, exact share {exact}"
        );
    }
}

/// Asserts that standbys changed only as required by the counts for each pair of owner and standby.
fn assert_minimal_standby_changes(before: &PartitionTable, after: &PartitionTable) {
    let mut counts_before: BTreeMap<(NodeId, NodeId), usize> = BTreeMap::new();
    let mut unchanged = 0;
    for (partition, assignment) in after.iter() {
        let standby = before[partition].standby;
        if let (Some(owner), Some(standby)) = (assignment.owner, standby) {
            *counts_before.entry((owner, standby)).or_default() += 1;
        }
        unchanged += usize::from(standby.is_some() && standby == assignment.standby);
    }
    let counts_after = pairs(after);
    let max_unchanged =
        |(pair, count): (_, &usize)| counts_after.get(pair).copied().unwrap_or(0).min(*count);
    assert_eq!(
        unchanged,
        counts_before.iter().map(max_unchanged).sum::<usize>()
    );
}

fn assert_tenures_follow_owners(before: &PartitionTable, after: &PartitionTable, epoch: Epoch) {
    for (partition, assignment) in after.iter() {
        let previous = before[partition];
        if previous.owner == assignment.owner {
            assert_eq!(
                (assignment.tenure, assignment.inherits),
                (previous.tenure, previous.inherits)
            );
        } else {
            assert_eq!(
                (assignment.tenure, assignment.inherits),
                (Tenure(epoch.0), None)
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn every_property_holds_after_every_change(
        mut members in any_members(),
        changes in prop::collection::vec(any_change(), 1..10),
    ) {
        let mut table = place(&members, None, Epoch(1));
        assert_owners_are_fair(&members, &table);
        assert_standbys_are_fair(&members, &table);
        for (epoch, change) in (2..).zip(&changes) {
            apply(&mut members, change, 1000 + epoch);
            let next = place(&members, Some(&table), Epoch(epoch));
            assert_owners_are_fair(&members, &next);
            assert_standbys_are_fair(&members, &next);
            prop_assert_eq!(moves(&table, &next).len(), min_moves(&members, &table));
            assert_minimal_standby_changes(&table, &next);
            assert_tenures_follow_owners(&table, &next, Epoch(epoch));
            prop_assert_eq!(&place(&members, Some(&next), Epoch(epoch + 1)), &next);
            table = next;
        }
    }

    #[test]
    fn the_order_of_the_members_does_not_matter(members in any_members(), joins in 0..3u64) {
        let sorted = |mut members: Vec<Member>| {
            members.sort_by_key(|member| member.id);
            members
        };
        let table = place(&members, None, Epoch(1));
        prop_assert_eq!(&table, &place(&sorted(members.clone()), None, Epoch(1)));
        let mut extended = members;
        extended.extend((0..joins).map(|n| member(500 - n, "zone-0", 9)));
        let next = place(&extended, Some(&table), Epoch(2));
        prop_assert_eq!(next, place(&sorted(extended), Some(&table), Epoch(2)));
    }

    #[test]
    fn a_join_to_equal_members_moves_exactly_the_joiners_share(
        count in 1..=40u64,
        zones in 1..=5u64,
        weight in 1..=100u32,
        joiner_weight in 1..=100u32,
        has_history in any::<bool>(),
    ) {
        let mut members = equal_members(count, zones);
        members.iter_mut().for_each(|member| member.weight = weight);
        let mut before = place(&members, None, Epoch(1));
        if has_history {
            let mut extended = members.clone();
            extended.extend([member(90, "zone-0", 3), member(91, "zone-1", 77)]);
            before = place(&members, Some(&place(&extended, Some(&before), Epoch(2))), Epoch(3));
        }
        members.push(member(99, "zone-0", joiner_weight));
        let after = place(&members, Some(&before), Epoch(4));
        let moved = moves(&before, &after);
        prop_assert!(moved.iter().all(|m| m.to == Some(NodeId(99))));
        prop_assert_eq!(moved.len(), after.owned_by(NodeId(99)));
    }

    #[test]
    fn a_join_to_any_members_moves_at_most_its_share_plus_less_than_one_per_member(
        mut members in any_members(),
        weight in 1..=100u32,
    ) {
        let before = place(&members, None, Epoch(1));
        let count = members.len();
        members.push(member(99, "zone-0", weight));
        let after = place(&members, Some(&before), Epoch(2));
        let moved = moves(&before, &after);
        let to_others: Vec<&Move> = moved.iter().filter(|m| m.to != Some(NodeId(99))).collect();
        prop_assert!(to_others.len() < count, "{} of {count}", to_others.len());
        prop_assert!(moved.iter().all(|m| m.from != Some(NodeId(99))));
    }

    #[test]
    fn a_leave_from_equal_members_moves_exactly_the_leavers_partitions(
        count in 2..=40u64,
        zones in 1..=5u64,
        leaver in any::<prop::sample::Index>(),
    ) {
        let mut members = equal_members(count, zones);
        let before = place(&members, None, Epoch(1));
        let leaver = members.remove(leaver.index(members.len())).id;
        let after = place(&members, Some(&before), Epoch(2));
        let moved = moves(&before, &after);
        prop_assert!(moved.iter().all(|m| m.from == Some(leaver)));
        prop_assert_eq!(moved.len(), before.owned_by(leaver));
    }

    #[test]
    fn a_change_of_one_weight_among_equals_moves_exactly_the_difference(
        count in 2..=40u64,
        weight in 1..=100u32,
    ) {
        let mut members = equal_members(count, 3);
        members.iter_mut().for_each(|member| member.weight = 50);
        let before = place(&members, None, Epoch(1));
        members[0].weight = weight;
        let after = place(&members, Some(&before), Epoch(2));
        let changed = members[0].id;
        let difference = after.owned_by(changed).abs_diff(before.owned_by(changed));
        let moved = moves(&before, &after);
        prop_assert_eq!(moved.len(), difference);
        prop_assert!(moved.iter().all(|m| [m.from, m.to].contains(&Some(changed))));
    }
}

#[test]
fn with_3_to_12_equal_members_the_worst_is_within_one_and_a_half_percent() {
    for count in 3..=12 {
        let members = equal_members(count, 3);
        let table = place(&members, None, Epoch(1));
        for member in &members {
            let owned = table.owned_by(member.id) as u64;
            let deviation_per_mille = (owned * count).abs_diff(4096) * 1000 / 4096;
            assert!(
                deviation_per_mille <= 15,
                "{owned} of {count} members' partitions"
            );
        }
    }
}

#[test]
fn without_a_member_that_is_up_nothing_is_assigned() {
    let mut members = equal_members(2, 2);
    let before = place(&members, None, Epoch(1));
    members
        .iter_mut()
        .for_each(|member| member.status = MemberStatus::Down);
    let unowned = Assignment {
        tenure: Tenure(2),
        since: Epoch(2),
        ..Assignment::default()
    };
    assert_eq!(
        place(&members, Some(&before), Epoch(2)),
        PartitionTable::from_fn(|_| unowned)
    );
    assert_eq!(
        place(&[], None, Epoch(2)),
        PartitionTable::from_fn(|_| unowned)
    );
}

#[test]
fn a_dead_owners_partitions_go_to_their_standbys_where_quotas_allow() {
    // In a single zone, each survivor's standby share equals its quota increase, apart from rounding.
    let mut members = equal_members(12, 1);
    let before = place(&members, None, Epoch(1));
    members[4].status = MemberStatus::Down;
    let after = place(&members, Some(&before), Epoch(2));
    let moved = moves(&before, &after);
    let to_standby = moved
        .iter()
        .filter(|m| before[m.partition].standby == m.to)
        .count();
    assert!(
        moved.len() - to_standby <= 11,
        "{to_standby} of {}",
        moved.len()
    );
}

#[test]
fn moved_partitions_are_spread_over_the_ring() {
    let before = place(&equal_members(3, 3), None, Epoch(1));
    let after = place(&equal_members(4, 3), Some(&before), Epoch(2));
    let moved = moves(&before, &after);
    assert_eq!(moved.len(), 1024);
    // 64 are expected in each sixteenth, with a standard deviation of 7.
    for sixteenth in 0..16 {
        let count = moved
            .iter()
            .filter(|m| m.partition.0 / 256 == sixteenth)
            .count();
        assert!(
            (36..=92).contains(&count),
            "{count} in sixteenth {sixteenth}"
        );
    }
}

#[test]
fn the_largest_topology_with_extreme_weights_is_placed() {
    let weight = |id| if id % 2 == 0 { MAX_WEIGHT } else { 1 };
    let members: Vec<Member> = (1..=MAX_MEMBERS as u64)
        .map(|id| member(id, &format!("zone-{}", id % 5), weight(id)))
        .collect();
    let table = place(&members, None, Epoch(1));
    assert_owners_are_fair(&members, &table);
    assert_standbys_are_fair(&members, &table);
}

#[test]
#[should_panic(expected = "a member id occurs twice")]
fn an_id_that_occurs_twice_is_a_bug() {
    let _ = place(&[member(1, "a", 1), member(1, "b", 1)], None, Epoch(1));
}

/// Counts the avoidable standby changes. Each pair of owner and standby can keep at most its exact share, rounded up.
fn avoidable_standby_changes(
    members: &[Member],
    before: &PartitionTable,
    after: &PartitionTable,
) -> usize {
    let mut max_unchanged = 0;
    for owner in members {
        let eligible_standbys = eligible_standbys(members, owner);
        let total_weight = sum_weights(eligible_standbys.iter().copied());
        for standby in eligible_standbys {
            let exact = after.owned_by(owner.id) as u128 * u128::from(standby.weight);
            let was_standby = |(partition, assignment): &(Partition, &Assignment)| {
                assignment.owner == Some(owner.id) && before[*partition].standby == Some(standby.id)
            };
            max_unchanged += after
                .iter()
                .filter(was_standby)
                .count()
                .min(exact.div_ceil(total_weight) as usize);
        }
    }
    let unchanged = after
        .iter()
        .filter(|(p, a)| before[*p].standby == a.standby)
        .count();
    max_unchanged - unchanged
}

#[test]
fn standbys_rarely_change_unnecessarily() {
    // About a hundred pairs can be rounded either way. Ignoring the current standbys would cause 14 avoidable changes
    // among the 4096 partitions.
    let weighted = |count, second| {
        let mut members = equal_members(count, 3);
        members.iter_mut().for_each(|member| member.weight = 100);
        members[1].weight = second;
        members
    };
    let first = place(&weighted(12, 137), None, Epoch(1));
    let before = place(&weighted(12, 100), Some(&first), Epoch(1));
    for after in [
        weighted(13, 100),
        weighted(11, 100),
        weighted(12, 101),
        weighted(12, 90),
    ] {
        let table = place(&after, Some(&before), Epoch(2));
        let avoidable = avoidable_standby_changes(&after, &before, &table);
        assert!(avoidable <= 8, "{avoidable} of {} members", after.len());
    }
}
